package rest

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/transport/pki"
)

func newCertificate(t *testing.T) tls.Certificate {
	t.Helper()
	cert, key, err := newCA(t).IssuePostgres(pki.PostgresCert{NodeID: "n", Hosts: []string{"127.0.0.1"}}, time.Now())
	require.NoError(t, err)
	pair, err := tls.X509KeyPair(cert, key)
	require.NoError(t, err)
	return pair
}

// TestHTTPAndHTTPSOnOnePort checks that one port serves both health checks over plain HTTP and authenticated requests
// over HTTPS. A credential that arrives over plain HTTP is refused.
func TestHTTPAndHTTPSOnOnePort(t *testing.T) {
	for _, tc := range []struct {
		name         string
		httpsOnly    bool // api.tls: on
		secure       bool
		request      string
		want         string
		wantText     string
		wantCommands int // the number of submitted commands
	}{
		{"a health check", false, false, "GET /primary HTTP/1.1\r\nHost: x\r\n", "200", "", 0},
		{"a health check over HTTPS", false, true, "GET /primary HTTP/1.1\r\nHost: x\r\n", "200", "", 0},
		{"HAProxy's check without a Host header", false, false, "OPTIONS /primary HTTP/1.1\r\n", "200", "", 0},
		{"HAProxy's check over HTTPS", true, true, "OPTIONS /primary HTTP/1.1\r\n", "200", "", 0},
		{
			"a plain HTTP health check when HTTPS is required",
			true, false, "GET /primary HTTP/1.1\r\nHost: x\r\n", "400", "only HTTPS", 0,
		},
		{
			"a write",
			false, true, "DELETE /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\n", "200",
			"deleted", 1,
		},
		{
			"a write over plain HTTP",
			false, false, "DELETE /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\n", "403",
			"only over HTTPS", 0,
		},
		{
			"an authenticated read over plain HTTP",
			false, false, "GET /config HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\n", "403",
			"only over HTTPS", 0,
		},
		{"no credential", false, true, "DELETE /switchover HTTP/1.1\r\nHost: x\r\n", "401", "", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, w := newTestServer(Access{Writes: true, TLSOnly: tc.httpsOnly})
			scheduleOperation(fsm.Switchover)(w)
			s.cfg.TLS = &tls.Config{Certificates: []tls.Certificate{newCertificate(t)}, MinVersion: tls.VersionTLS12}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			go func() { _ = s.Serve(l) }()
			defer func() { _ = s.Close() }()
			c, err := net.Dial("tcp", l.Addr().String())
			require.NoError(t, err)
			if tc.secure {
				c = tls.Client(c, &tls.Config{InsecureSkipVerify: true}) //nolint:gosec // a test of the server
			}
			defer func() { _ = c.Close() }()
			_, err = io.WriteString(c, tc.request+"Connection: close\r\n\r\n")
			require.NoError(t, err)
			answer, err := io.ReadAll(c)
			_, rest, _ := strings.Cut(string(answer), " ")
			require.NoError(t, err, "%s", answer)
			require.True(t, strings.HasPrefix(rest, tc.want), "%s", answer)
			require.Contains(t, rest, tc.wantText, "%s", answer)
			require.Len(t, w.commands, tc.wantCommands, "%s", answer)
		})
	}
}

// TestSlowResponseOutlastsReadTimeout checks that a request is answered even if handling it takes longer than the
// server's read timeout.
func TestSlowResponseOutlastsReadTimeout(t *testing.T) {
	pair := newCertificate(t)
	synctest.Test(t, func(t *testing.T) {
		s, w := newTestServer(Access{Writes: true})
		w.hangs = true
		s.cfg.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
		p := &pipeListener{accept: make(chan net.Conn), closed: make(chan struct{})}
		go func() { _ = s.Serve(p) }()
		defer func() { _ = s.Close() }()
		client, server := net.Pipe()
		p.accept <- server
		c := tls.Client(client, &tls.Config{InsecureSkipVerify: true}) //nolint:gosec // a test of the server
		defer func() { _ = client.Close() }()
		const body = `{"leader":"coord-1"}`
		_, err := io.WriteString(c,
			"POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\nAuthorization: "+basicAdmin+"\r\n\r\n"+body)
		require.NoError(t, err)
		began := time.Now()
		res, err := http.ReadResponse(bufio.NewReader(c), nil)
		require.NoError(t, err)
		defer func() { _ = res.Body.Close() }()
		if took := time.Since(began); res.StatusCode != http.StatusServiceUnavailable || took < switchoverTimeout {
			t.Errorf("%s after %s", res.Status, took)
		}
	})
}

// TestWriteCompletesAfterClientDisconnects checks that all changes in a request are applied even if the client has
// disconnected.
func TestWriteCompletesAfterClientDisconnects(t *testing.T) {
	s, w := newTestServer(Access{Writes: true})
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	r := httptest.NewRequestWithContext(cancelled, "PATCH", "/config", strings.NewReader(`{"pause":true,"ttl":30}`))
	r.TLS = &tls.ConnectionState{}
	r.Header.Set("Authorization", basicAdmin)
	s.Handler().ServeHTTP(httptest.NewRecorder(), r)
	if len(w.commands) != 2 { // The history entry, and the change.
		t.Errorf("want 2 submitted commands, got %v", w.commands)
	}
}

// pipeListener is a net.Listener whose connections come from net.Pipe, so that it works under testing/synctest.
type pipeListener struct {
	accept chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.accept:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipeListener) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func (p *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// TestIdleClientsAreDropped checks that the server closes a stalled client's connection after the default timeouts, and
// no sooner.
func TestIdleClientsAreDropped(t *testing.T) {
	drain := func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }
	for _, tc := range []struct {
		name, text string
		then       func(net.Conn) // returns when the connection ends
		want       time.Duration
	}{
		{"no data is sent", "", drain, 5 * time.Second},
		{"half a header", "GET /cluster HTTP/1.1\r\nHost:", drain, 5 * time.Second},
		{
			"half a body",
			"POST /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\nContent-Length: 100\r\n\r\n{",
			drain, 10 * time.Second,
		},
		{"the answer is not read", "GET /cluster HTTP/1.1\r\nHost: x\r\n\r\n", func(c net.Conn) {
			_, _ = c.Write([]byte("GET")) // This blocks, because the server is not reading the next request yet.
		}, 10 * time.Second},
		{"no next request", "GET /liveness HTTP/1.1\r\nHost: x\r\n\r\n", drain, time.Minute},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, w := newTestServer(Access{Writes: true})
				p := &pipeListener{accept: make(chan net.Conn), closed: make(chan struct{})}
				go func() { _ = s.Serve(p) }()
				defer func() { _ = s.Close() }()
				client, server := net.Pipe()
				defer func() { _ = client.Close() }()
				time.AfterFunc(5*time.Minute, func() { _ = client.Close() })
				p.accept <- server
				began := time.Now()
				_, err := client.Write([]byte(tc.text))
				require.NoError(t, err)
				tc.then(client)
				// net/http closes up to half a second after its last write.
				if took := time.Since(began); took < tc.want || took > tc.want+time.Second {
					t.Errorf("the connection ended after %s, want %s", took, tc.want)
				}
				if len(w.commands) > 0 {
					t.Errorf("unexpected commands: %v", w.commands)
				}
			})
		})
	}
}
