package rest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

const goodToken = "a-token-of-twenty-characters"

// fakeNode implements admin.Node. It applies commands to its own state, and completes operations immediately.
type fakeNode struct {
	st           view.Status
	commands     []fsm.Command
	localActions int // counts restarts of a standby, clones and reloads
	refusal      string
	newPrimary   fsm.NodeID // if set, this node becomes primary instead of the candidate
	abortReason  string     // if set, operations are aborted with this reason
	hangs        bool       // if set, operations never finish
	unlogged     []unlogged.Table

	others        map[fsm.NodeID]view.Status // replaces the healthy status of other nodes
	repositoryErr error
	checkedBy     atomic.Pointer[fsm.Author] // the author of the last check of a backup tool
	validate      func(context.Context, fsm.Node, fsm.Parameters) ([]settings.Change, error)
}

func (w *fakeNode) Status(context.Context) view.Status { return w.st }

func (w *fakeNode) Snapshot(context.Context) (*fsm.State, error) { return w.st.State, nil }

func (w *fakeNode) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if ctx.Err() != nil {
		return fsm.Result{}, ctx.Err()
	}
	w.commands = append(w.commands, c)
	if w.refusal != "" {
		return fsm.Result{Reason: w.refusal}, nil
	}
	b, err := fsm.Encode(c, "", viewtest.Now)
	if err != nil {
		return fsm.Result{}, err
	}
	next, res := fsm.Apply(w.st.State, w.st.State.Index+1, b)
	w.st.State = next
	if !res.OK || w.hangs {
		return res, nil
	}
	for id, g := range next.Groups {
		if g.Op != nil {
			next.Groups[id] = w.finishOperation(g)
		}
	}
	return res, nil
}

// finishOperation returns g as it would be after the Raft leader and the agents have completed its operation.
func (w *fakeNode) finishOperation(g fsm.Group) fsm.Group {
	op := *g.Op
	g.Op, g.LastOp = nil, &op
	op.Ending = fsm.EndingOf(fsm.Quote(w.abortReason))
	if op.Succeeded() {
		g.Lease.Holder = cmp.Or(w.newPrimary, op.To, viewtest.Coord2)
		g.Epoch.N++
		g.Lease.Epoch, g.Sync.Confirmed = g.Epoch, g.Epoch
	}
	return g
}

func validateParameters(_ context.Context, n fsm.Node, p fsm.Parameters) (out []settings.Change, err error) {
	if n.IsArbiter() {
		return nil, &transport.Error{Message: "it has no PostgreSQL"}
	}
	if v, ok := p.Values["no_such"]; ok && n.ID == viewtest.Coord2 {
		out = append(out, settings.Change{Name: "no_such", New: v, Refused: "PostgreSQL 15 has no such parameter"})
	}
	return out, nil
}

func (w *fakeNode) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) (err error) {
	switch m.Name {
	case admin.CheckPermission.Name, admin.CheckDataDir.Name:
	case admin.CheckCommand.Name:
		c, _ := req.(fsm.Envelope).Command()
		if put, ok := c.(fsm.SlotPut); ok && put.Slot.Plugin == "no_such_plugin" {
			return rpc.Refusef("output plugin no_such_plugin is not installed")
		}
	case admin.Status.Name:
		st := viewtest.Status(to.ID)
		if own, ok := w.others[to.ID]; ok {
			st = own
		} else if to.ID == w.st.Node {
			st = w.st
		}
		*resp.(*view.Status) = st
	case admin.CheckRepository.Name:
		w.checkedBy.Store(new(req.(admin.RepositoryCheck).By))
		err = w.repositoryErr
	case admin.UnloggedTables.Name:
		*resp.(*[]unlogged.Table) = w.unlogged
	case admin.ValidateParameters.Name:
		validate := validateParameters
		if w.validate != nil {
			validate = w.validate
		}
		*resp.(*[]settings.Change), err = validate(ctx, to, req.(fsm.Parameters))
	case admin.RestartStandby.Name:
		restarted := *w.st.Self
		restarted.Postmaster++
		w.st.Self = &restarted
		w.localActions++
	case agent.Reinit.Name, admin.Reload.Name:
		w.localActions++
	default:
		panic("unexpected call " + m.Name)
	}
	return err
}

func testCredentials() (Credentials, error) { return Credentials{goodToken, "admin", "s3cret"}, nil }

func newTestServer(a Access) (*Server, *fakeNode) {
	return newServerWithCredentials(a, testCredentials)
}

func newServerWithCredentials(a Access, c func() (Credentials, error)) (*Server, *fakeNode) {
	w := &fakeNode{st: viewtest.Status(viewtest.Coord1)}
	a.Credentials, a.Names = c, testHostNames
	return New(Config{Source: w, Log: slog.New(slog.DiscardHandler), Access: a}), w
}

// sendRequest serves an HTTPS request from the given client address. The header list alternates names and values.
func sendRequest(t *testing.T, s *Server, from, method, path, text string,
	header ...string,
) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), method, path, strings.NewReader(text))
	r.RemoteAddr, r.TLS = from+":5000", &tls.ConnectionState{}
	for i := 0; i+1 < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, r)
	return w
}

const basicAdmin, basicWrong = "Basic YWRtaW46czNjcmV0", "Basic YWRtaW46d3Jvbmc="

func TestWriteAuthorization(t *testing.T) {
	for _, tc := range []struct {
		name   string
		access Access
		header []string
		want   int
	}{
		{
			"writes are off by default",
			Access{},
			[]string{"Authorization", "Bearer " + goodToken},
			http.StatusMethodNotAllowed,
		},
		{"no credential", Access{Writes: true}, nil, http.StatusUnauthorized},
		{"bearer token", Access{Writes: true}, []string{"Authorization", "Bearer " + goodToken}, http.StatusOK},
		{
			"another token",
			Access{Writes: true},
			[]string{"Authorization", "Bearer " + goodToken + "x"},
			http.StatusUnauthorized,
		},
		{"an empty token", Access{Writes: true}, []string{"Authorization", "Bearer "}, http.StatusUnauthorized},
		{"Patroni's basic authentication", Access{Writes: true}, []string{"Authorization", basicAdmin}, http.StatusOK},
		{"a wrong password", Access{Writes: true}, []string{"Authorization", basicWrong}, http.StatusUnauthorized},
		{
			"an address that is not listed",
			Access{Writes: true, Allow: mustParseAllow("10.0.0.0/8")},
			[]string{"Authorization", basicAdmin},
			http.StatusForbidden,
		},
		{
			"an address that is listed",
			Access{Writes: true, Allow: mustParseAllow("192.0.2.0/24")},
			[]string{"Authorization", basicAdmin},
			http.StatusOK,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, w := newTestServer(tc.access)
			got := sendRequest(t, s, "192.0.2.1", "POST", "/switchover", `{"leader":"coord-1","candidate":"coord-2"}`,
				tc.header...)
			if got.Code != tc.want {
				t.Fatalf("%d, want %d: %s", got.Code, tc.want, got.Body)
			}
			if (len(w.commands) == 1) != (tc.want == http.StatusOK) {
				t.Fatalf("submitted commands: %v", w.commands)
			}
		})
	}
	t.Run("no credential is configured", func(t *testing.T) {
		s, w := newServerWithCredentials(Access{Writes: true},
			func() (Credentials, error) { return Credentials{}, nil })
		for _, h := range []string{"", "Bearer ", "Basic Og=="} {
			got := sendRequest(t, s, "192.0.2.1", "POST", "/reload", "", "Authorization", h)
			if got.Code != http.StatusUnauthorized || len(w.commands) > 0 {
				t.Fatalf("%q: %d", h, got.Code)
			}
		}
	})
}

func mustParseAllow(list ...string) []netip.Prefix {
	out, err := ParseAllow(list)
	if err != nil {
		panic(err)
	}
	return out
}

func TestClosedReads(t *testing.T) {
	s, _ := newTestServer(Access{ReadsClosed: true})
	for path, want := range map[string]int{
		"/primary": 200, "/replica": 503, "/liveness": 200, "/cluster": 401, "/patroni": 401, "/history": 401,
		"/config": 401,
	} {
		if got := sendRequest(t, s, "192.0.2.1", "GET", path, ""); got.Code != want ||
			want < 400 && got.Body.Len() > 0 {
			t.Errorf("%s: %d with %d bytes, want %d", path, got.Code, got.Body.Len(), want)
		}
	}
	if got := sendRequest(t, s, "192.0.2.1", "GET", "/cluster", "", "Authorization",
		"Bearer "+goodToken); got.Code != 200 {
		t.Errorf("with the token: %d", got.Code)
	}
}

func TestRateLimits(t *testing.T) {
	now := time.Now()
	s, _ := newTestServer(Access{Writes: true, Rate: 10})
	s.now = func() time.Time { return now }
	count := func(from string, n int, header ...string) (ok int) {
		for range n {
			if got := sendRequest(t, s, from, "GET", "/cluster", "", header...); got.Code == 200 {
				ok++
			}
		}
		return ok
	}
	if n := count("192.0.2.1", 30); n != 20 {
		t.Errorf("%d of 30 simultaneous requests were answered, want 20", n)
	}
	if n := count("192.0.2.2", 5); n != 5 {
		t.Errorf("another address got %d answers", n)
	}
	now = now.Add(time.Second)
	if n := count("192.0.2.1", 30); n != 10 {
		t.Errorf("%d answers a second later, want 10", n)
	}
	s, _ = newTestServer(Access{Writes: true})
	s.now = func() time.Time { return now }
	for range failedLoginsPerMinute {
		sendRequest(t, s, "192.0.2.1", "POST", "/reload", "", "Authorization", basicWrong)
	}
	reloadFrom := func(from string) *httptest.ResponseRecorder {
		return sendRequest(t, s, from, "POST", "/reload", "", "Authorization", basicAdmin)
	}
	if got := reloadFrom("192.0.2.1"); got.Code != http.StatusTooManyRequests {
		t.Errorf("after %d wrong passwords: %d", failedLoginsPerMinute, got.Code)
	}
	if got := reloadFrom("192.0.2.2"); got.Code != http.StatusAccepted {
		t.Errorf("another address at the same time: %d", got.Code)
	}
	now = now.Add(time.Minute)
	if got := reloadFrom("192.0.2.1"); got.Code != http.StatusAccepted {
		t.Errorf("a minute later: %d", got.Code)
	}
}

// TestClientCertificates checks on a real TLS listener that only a valid client certificate from the configured CA
// opens closed reads, and that secrets and changes need both that certificate and the password.
func TestClientCertificates(t *testing.T) {
	ca, foreign := newCA(t), newCA(t)
	other, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000002", time.Now())
	require.NoError(t, err)
	node := "n"
	pair := func(ca *pki.CA, role string, now time.Time) tls.Certificate {
		cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: node, Role: role, Hosts: []string{"127.0.0.1"}},
			now)
		require.NoError(t, err)
		p, err := tls.X509KeyPair(cert, key)
		require.NoError(t, err)
		return p
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca.CertPEM())
	s, _ := newTestServer(Access{
		Writes: true, ReadsClosed: true,
		CheckChain: func(chain []*x509.Certificate) error {
			if pki.NodeIDOf(chain[0]) == "gone" {
				return errors.New("revoked")
			}
			return nil
		},
	})
	s.cfg.TLS = &tls.Config{
		Certificates: []tls.Certificate{pair(ca, "", time.Now())}, ClientCAs: pool,
		ClientAuth: tls.VerifyClientCertIfGiven, MinVersion: tls.VersionTLS12,
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })
	year := 400 * 24 * time.Hour
	node = "gone"
	removed := pair(ca, "ops", time.Now())
	node = "n"
	for _, tc := range []struct {
		name string
		cert *tls.Certificate
		want int // 0 if the handshake must fail
	}{
		{"no certificate", nil, 403},
		{"signed by the trusted CA", new(pair(ca, "ops", time.Now())), 200},
		{"signed by an untrusted CA", new(pair(foreign, "ops", time.Now())), 0},
		{"from another cluster", new(pair(other, "ops", time.Now())), 0},
		{"from a removed node", &removed, 403},
		{"expired", new(pair(ca, "ops", time.Now().Add(-year))), 0},
		{"a server certificate", new(pair(ca, "", time.Now())), 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cfg := &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
			if tc.cert != nil {
				cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return tc.cert, nil
				}
			}
			client := &http.Client{
				Transport: &http.Transport{TLSClientConfig: cfg, DisableKeepAlives: true},
				Timeout:   5 * time.Second,
			}
			send := func(method, path, authorization string) (code int, body string) {
				req, _ := http.NewRequestWithContext(t.Context(), method, "https://"+l.Addr().String()+path, nil)
				if authorization != "" {
					req.Header.Set("Authorization", authorization)
				}
				res, err := client.Do(req)
				if err != nil {
					return 0, err.Error()
				}
				defer res.Body.Close()
				text, _ := io.ReadAll(res.Body)
				return res.StatusCode, string(text)
			}
			code, body := send("GET", "/cluster", "")
			require.Equal(t, tc.want, code, body)
			require.NotContains(t, body, `"host"`)
			code, body = send("GET", "/config", basicAdmin)
			require.Equal(t, tc.want, code, body)
			for path, method := range map[string]string{"/config": "GET", "/history": "GET", "/reload": "POST"} {
				code, body = send(method, path, "")
				require.Contains(t, []int{0, 401, 403}, code, "%s without the password: %s", path, body)
			}
		})
	}
}

func newCA(t *testing.T) *pki.CA {
	t.Helper()
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	return ca
}

// TestMalformedRequestsAreRejected checks that the server closes the connection of a client that sends invalid HTTP, an
// oversized header or an incomplete request.
func TestMalformedRequestsAreRejected(t *testing.T) {
	s, _ := newTestServer(Access{Writes: true})
	s.http.ReadHeaderTimeout, s.http.ReadTimeout = 200*time.Millisecond, 200*time.Millisecond
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })
	for name, text := range map[string]string{
		"random bytes":  "\x00\x16\x03\x01\xff\xfe\r\n\r\n",
		"long header":   "GET / HTTP/1.1\r\nHost: x\r\nX: " + strings.Repeat("x", 64<<10) + "\r\n\r\n",
		"half a header": "GET / HTTP/1.1\r\nHost:",
		"half a body": "POST /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin +
			"\r\nContent-Length: 100\r\n\r\n{",
		"no data": "",
		"smuggled request": "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n" +
			"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET / HTTP/1.1\r\n\r\n",
		"invalid version": "GET / HTTP/9.9\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			c, err := net.Dial("tcp", l.Addr().String())
			require.NoError(t, err)
			defer func() { _ = c.Close() }()
			_ = c.SetDeadline(time.Now().Add(20 * time.Second))
			_, _ = c.Write([]byte(text))
			answer, err := io.ReadAll(c)
			if err, ok := errors.AsType[net.Error](err); ok && err.Timeout() {
				t.Error("the server did not close the connection")
			}
			if bytes.Contains(answer, []byte(" 200 ")) || bytes.Contains(answer, []byte(" 202 ")) {
				t.Errorf("the server accepted the request: %.80q", answer)
			}
		})
	}
}

func FuzzRESTBodies(f *testing.F) {
	for _, b := range []string{
		`{"leader":"coord-1"}`, `{"ttl":6}`, `{"scheduled_at":"x"}`, `[`, "{}{}", `{"group":-1}`,
	} {
		f.Add("POST", "/switchover", []byte(b))
		f.Add("PATCH", "/config", []byte(b))
		f.Add("PUT", "/config", []byte(b))
		f.Add("POST", "/restart", []byte(b))
	}
	s, _ := newTestServer(Access{Writes: true})
	h := s.Handler()
	f.Fuzz(func(t *testing.T, method, path string, b []byte) {
		r, err := http.NewRequestWithContext(t.Context(), method, "http://x/", bytes.NewReader(b))
		if err != nil {
			return
		}
		r.URL.Path, r.RemoteAddr = path, "192.0.2.1:1"
		r.Header.Set("Authorization", basicAdmin)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if w.Code == http.StatusInternalServerError {
			t.Fatalf("%s %s: %s", method, path, w.Body)
		}
	})
}
