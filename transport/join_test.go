package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

type joinFixture struct {
	net   *transporttest.FakeNet
	ca    *pki.CA
	token pki.Token
	logs  logs

	mu    sync.Mutex
	known []string // hashes of tokens
}

type admitFunc func(context.Context, JoinRequest) (JoinResponse, error)

// withJoinServers runs body in a synctest bubble, with one join server for each address.
func withJoinServers(t *testing.T, admit map[string]admitFunc, body func(t *testing.T, b *joinFixture)) {
	synctest.Test(t, func(t *testing.T) {
		b := &joinFixture{net: transporttest.NewFakeNet(), ca: newCA(t, clusterA)}
		b.token = b.addToken(pki.NewToken(clusterA, b.ca.Fingerprint(), time.Now().Add(time.Hour), ""))
		for addr, fn := range admit {
			m, err := Listen(b.net.Host(addr), addr, ServerConfig{
				Identity: identity(t, b.ca, "node-"+hostOf(addr), 1), Log: b.logs.logger(),
				Tokens: b.hashes,
			})
			require.NoError(t, err)
			s := NewJoinServer(b.logs.logger(), fn)
			s.HandleJoinChecks(func(r JoinRequest) error { _, err := fn(t.Context(), r); return err })
			go func() { _ = s.Serve(m.Listener(KindJoin)) }()
			defer m.Close()
			defer s.Close()
		}
		body(t, b)
		time.Sleep(time.Minute)
	})
}

// addToken makes the servers accept a token, and returns the token.
func (b *joinFixture) addToken(t pki.Token) pki.Token {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.known = append(b.known, pki.HashSecret(t.Secret))
	return t
}

func (b *joinFixture) hashes() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.known)
}

func (b *joinFixture) join(t *testing.T, addr string, token pki.Token, req JoinRequest) (JoinResponse, error) {
	return Join(t.Context(), b.net.Host("new"), addr, token, req)
}

func TestJoinGivesAWorkingIdentity(t *testing.T) {
	var got JoinRequest
	var ca *pki.CA
	admit := func(_ context.Context, r JoinRequest) (JoinResponse, error) {
		got = r
		cert, err := ca.SignCSR(r.CSR, r.NodeID, r.Name, time.Now())
		return JoinResponse{
			ClusterID: clusterA, Incarnation: 3, CertPEM: cert, CAPEM: ca.CertPEM(),
			Secrets:  map[string]string{"replication": "s3"},
			Peers:    []PeerAddr{{"node-n1", "one", "n1:7400"}},
			Settings: []byte(`{"ttl":"5s"}`),
		}, err
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		ca = b.ca
		key, csr, err := pki.NewKeyAndCSR()
		require.NoError(t, err)
		req := JoinRequest{
			NodeID: nodeC, Name: "pg2", CSR: csr, Group: 1,
			Addresses: Addresses{Peer: "new:7400", PG: "new:5432", API: "new:8008"},
			Tags:      []byte(`{"nosync":true}`), Version: "1.0", Now: time.Now(), PGVersion: 15, SystemID: "7",
		}
		res, err := b.join(t, "n1:7400", b.token, req)
		require.NoError(t, err)
		want := req
		want.TokenID, want.Secret, want.Protocol, want.From = b.token.ID, b.token.Secret, JoinProtocol, got.From
		if d := cmp.Diff(want, got); d != "" || hostOf(got.From) != "new" {
			t.Fatalf("server saw %s from %s", d, got.From)
		}
		id, err := NewNodeTLS(res.CertPEM, key, res.CAPEM, res.Incarnation)
		require.NoError(t, err)
		if d := cmp.Diff(Peer{ClusterID: clusterA, NodeID: nodeC}, id.Self()); d != "" {
			t.Fatal(d)
		}
		require.Equal(t, `{"ttl":"5s"}`, string(res.Settings), res)
		require.Equal(t, "s3", res.Secrets["replication"])
		require.Len(t, res.Peers, 1)
		for _, s := range []string{
			fmt.Sprint(got), fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", res),
			fmt.Sprintf("%#v", b.token), b.token.String(),
		} {
			if strings.Contains(s, b.token.Secret) || strings.Contains(s, "s3") {
				t.Fatalf("printing shows a secret: %s", s)
			}
		}
	})
}

func TestJoinPinsTheCA(t *testing.T) {
	called := false
	admit := func(context.Context, JoinRequest) (JoinResponse, error) {
		called = true
		return JoinResponse{}, nil
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		other := newCA(t, clusterA)
		otherCAToken := b.addToken(pki.NewToken(clusterA, other.Fingerprint(), time.Time{}, ""))
		_, err := b.join(t, "n1:7400", otherCAToken, JoinRequest{})
		require.ErrorIs(t, err, ErrFingerprint)
		require.ErrorContains(t, err, b.ca.Fingerprint())
		require.ErrorContains(t, err, other.Fingerprint())
		otherClusterToken := b.addToken(pki.NewToken(clusterB, b.ca.Fingerprint(), time.Time{}, ""))
		_, err = b.join(t, "n1:7400", otherClusterToken, JoinRequest{})
		require.ErrorIs(t, err, ErrForeignCluster, "token of another cluster")
		expiredToken := pki.NewToken(clusterA, b.ca.Fingerprint(), time.Now().Add(-time.Second), "")
		_, err = b.join(t, "n1:7400", expiredToken, JoinRequest{})
		require.ErrorIs(t, err, pki.ErrTokenExpired, "expired token")
		if called {
			t.Fatal("a request with its secret was sent")
		}
		_, err = b.join(t, "n1:7400", b.token, JoinRequest{})
		require.Error(t, err, "an answer without a CA was accepted")
		require.True(t, called)
	})
}

func TestJoinChecksTheAnswer(t *testing.T) {
	var answer JoinResponse
	admit := func(context.Context, JoinRequest) (JoinResponse, error) { return answer, nil }
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		answer = JoinResponse{ClusterID: clusterA, CAPEM: newCA(t, clusterA).CertPEM()}
		_, err := b.join(t, "n1:7400", b.token, JoinRequest{})
		require.ErrorIs(t, err, ErrFingerprint, "another CA")
		answer = JoinResponse{ClusterID: clusterB, CAPEM: b.ca.CertPEM()}
		_, err = b.join(t, "n1:7400", b.token, JoinRequest{})
		require.ErrorIs(t, err, ErrFingerprint, "another cluster")
	})
}

// TestJoinRefusesABorrowedCA checks that a server is refused if it presents the right CA certificate together with a
// leaf certificate that this CA has not signed.
func TestJoinRefusesABorrowedCA(t *testing.T) {
	ca, evil := newCA(t, clusterA), newCA(t, clusterA)
	tok := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
	leaf := identity(t, evil, nodeS, 1).cur.Load().leaf.Leaf
	cs := connState(leaf, certificateOf(ca))
	require.ErrorIs(t, verifyJoinServer(tok, cs), ErrUntrusted)
	err := verifyJoinServer(tok, connState(certificateOf(ca)))
	if !errors.Is(err, ErrUntrusted) && !errors.Is(err, ErrForeignCluster) {
		t.Fatalf("the CA itself as a node: %v", err)
	}
	require.ErrorIs(t, verifyJoinServer(tok, connState()), ErrFingerprint, "no certificate")
	good := identity(t, ca, nodeS, 1).cur.Load().leaf.Leaf
	require.NoError(t, verifyJoinServer(tok, connState(good, certificateOf(ca))), "the honest server")
}

func TestJoinFollowsTheLeader(t *testing.T) {
	redirect := func(to string) admitFunc {
		return func(context.Context, JoinRequest) (JoinResponse, error) {
			return JoinResponse{}, &Error{Code: CodeNotLeader, Message: "not the leader", Leader: to}
		}
	}
	var ca *pki.CA
	ok := func(context.Context, JoinRequest) (JoinResponse, error) {
		return JoinResponse{ClusterID: clusterA, CAPEM: ca.CertPEM()}, nil
	}
	var isElected atomic.Bool
	electing := func(ctx context.Context, r JoinRequest) (JoinResponse, error) {
		if isElected.Swap(true) {
			return redirect("n3:7400")(ctx, r)
		}
		return redirect("")(ctx, r)
	}
	servers := map[string]admitFunc{
		"n1:7400": redirect("n2:7400"), "n2:7400": electing, "n3:7400": ok,
		"n4:7400": redirect("n5:7400"), "n5:7400": redirect("n4:7400"), "n6:7400": redirect(""),
	}
	withJoinServers(t, servers, func(t *testing.T, b *joinFixture) {
		ca = b.ca
		_, err := b.join(t, "n1:7400", b.token, JoinRequest{})
		require.NoError(t, err, "two hops and an election")
		for _, addr := range []string{"n4:7400", "n6:7400"} {
			if _, err := b.join(t, addr, b.token, JoinRequest{}); codeOf(err) != CodeNotLeader {
				t.Fatalf("a redirection loop, or no known leader: %v", err)
			}
		}
	})
}

func TestJoinRefusalsReachTheHost(t *testing.T) {
	refuse := func(context.Context, JoinRequest) (JoinResponse, error) {
		return JoinResponse{}, &Error{
			Code: CodeRefused, Message: "name pg1 is taken", Hint: "choose another with --name",
		}
	}
	broken := func(context.Context, JoinRequest) (JoinResponse, error) {
		return JoinResponse{}, errors.New("secret path /x")
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": refuse, "n2:7400": broken}, func(t *testing.T, b *joinFixture) {
		_, err := b.join(t, "n1:7400", b.token, JoinRequest{})
		require.Equal(t, CodeRefused, codeOf(err))
		require.ErrorContains(t, err, "name pg1 is taken: choose another with --name")
		_, err = b.join(t, "n2:7400", b.token, JoinRequest{})
		if codeOf(err) != CodeInternal || strings.Contains(err.Error(), "/x") {
			t.Fatalf("an unauthenticated client sees internal details: %v", err)
		}
		if !strings.Contains(b.logs.String(), "secret path /x") {
			t.Fatal("the log does not say what failed")
		}
		_, err = b.join(t, "n1:7400", b.token, JoinRequest{Version: strings.Repeat("x", maxJoinRequest)})
		if codeOf(err) != CodeTooLarge {
			t.Fatalf("oversized request: %v", err)
		}
		if strings.Contains(b.logs.String(), b.token.Secret) {
			t.Fatal("the log shows the secret")
		}
	})
}

// TestJoinConnectionReachesNoRPC checks that a joining host, which has no certificate, cannot call an RPC.
func TestJoinConnectionReachesNoRPC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		tok := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), "n1:7400",
			ServerConfig{Identity: identity(t, ca, nodeS, 1), Tokens: onlyToken(tok)})
		s := NewRPCServer(nil)
		Register(s, "x", func(context.Context, Peer, struct{}) (struct{}, error) {
			t.Error("the handler ran for an unauthenticated client")
			return struct{}{}, nil
		})
		go func() { _ = s.Serve(m.Listener(KindJoin)) }() // The wrong listener is deliberate.
		defer s.Close()
		c, err := dialJoin(t.Context(), n.Host("n2"), "n1:7400", tok)
		require.NoError(t, err)
		defer c.Close()
		if _, ok := PeerOf(c); ok {
			t.Fatal("a join connection claims to know its peer")
		}
		_, _ = c.Write([]byte("POST /rpc/x HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"))
		wantRead(t, c, "HTTP/1.1 409")
	})
}

func TestJoinConnectionsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		tok := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), "n1:7400",
			ServerConfig{Identity: identity(t, ca, nodeS, 1), Tokens: onlyToken(tok)})
		l := m.Listener(KindJoin)
		go echo(l)
		var open []net.Conn
		for range maxJoins {
			c, err := dialJoin(t.Context(), n.Host("n2"), "n1:7400", tok)
			require.NoError(t, err)
			open = append(open, c)
		}
		_, err := dialJoin(t.Context(), n.Host("n2"), "n1:7400", tok)
		require.ErrorIs(t, err, ErrRefused, "one too many")
		require.ErrorContains(t, err, "too many", "one too many")
		open[0].Close()
		synctest.Wait()
		c, err := dialJoin(t.Context(), n.Host("n2"), "n1:7400", tok)
		require.NoError(t, err, "after a connection was closed")
		for _, c := range append(open, c) {
			c.Close()
		}
	})
}

// TestJoinClosesIdleAndMalformedConnections checks that a join connection is closed in time if the client sends
// nothing, an incomplete request or garbage. The handler must not be called.
func TestJoinClosesIdleAndMalformedConnections(t *testing.T) {
	admit := func(context.Context, JoinRequest) (JoinResponse, error) {
		t.Error("invalid input was accepted as a join request")
		return JoinResponse{}, nil
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		const post = "POST /join HTTP/1.1\r\nHost: x\r\n"
		for name, c := range map[string]struct {
			request, answer string
			within          time.Duration
		}{
			"nothing":       {"", "", headerTimeout},
			"half a header": {"POST /join HTTP/1.1\r\nHost:", "", headerTimeout},
			"half a body":   {post + "Content-Length: 100\r\n\r\n{", "HTTP/1.1 400", bodyTimeout},
			"unknown path":  {"GET /x HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n", "HTTP/1.1 404", bodyTimeout},
			"random bytes":  {"\x00\xff\x16\x03\r\n\r\n", "HTTP/1.1 400", 0},
			"long header": {
				"POST /join HTTP/1.1\r\nX: " + strings.Repeat("x", 64<<10), "HTTP/1.1 431", headerTimeout,
			},
			"not an object": {post + "Content-Length: 2\r\n\r\n[]", "HTTP/1.1 400", headerTimeout},
			"other version": {post + "Content-Length: 14\r\n\r\n{\"protocol\":9}", "HTTP/1.1 409", headerTimeout},
		} {
			conn, err := dialJoin(t.Context(), b.net.Host("outsider"), "n1:7400", b.token)
			require.NoError(t, err)
			began := time.Now()
			_, _ = conn.Write([]byte(c.request))
			answer, _ := io.ReadAll(conn)
			if took := time.Since(began); took > c.within+time.Second {
				t.Errorf("%s: the connection stayed open for %s", name, took)
			}
			if !strings.HasPrefix(string(answer), c.answer) || c.answer == "" && len(answer) > 0 {
				t.Errorf("%s: answered by %.60q, want %q", name, answer, c.answer)
			}
			conn.Close()
		}
	})
}

func TestJoinRefusesExpiredServerCertificate(t *testing.T) {
	now := time.Now()
	ca := newCA(t, clusterA)
	cert, key, caPEM, _ := certOf(t, ca, nodeS, now.Add(-2*pki.NodeLifetime), 1)
	id, err := NewNodeTLS(cert, key, caPEM, 1)
	require.NoError(t, err)
	m := id.cur.Load()
	token := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
	err = verifyJoinServer(token, connState(m.leaf.Leaf, certificateOf(ca)))
	var invalid x509.CertificateInvalidError
	require.ErrorIs(t, err, ErrUntrusted)
	require.True(t, errors.As(err, &invalid))
	require.Equal(t, x509.Expired, invalid.Reason)
}

func TestJoinAtThePortOfTheAPI(t *testing.T) {
	refuse := func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, errors.New("no certificate") }
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{GetConfigForClient: refuse})
	require.NoError(t, err)
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			_, _ = io.ReadAll(c)
			c.Close()
		}
	}()
	_, err = dialJoin(t.Context(), TCP{}, l.Addr().String(), pki.Token{ClusterID: clusterA})
	require.ErrorIs(t, err, ErrRefused)
	require.ErrorContains(t, err, "peer port")
}

func TestJoinDistinguishesRefusalFromUnknownOutcome(t *testing.T) {
	admit := func(_ context.Context, r JoinRequest) (JoinResponse, error) {
		return JoinResponse{}, &Error{Code: r.Name, Message: "no"}
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		for _, tc := range []struct {
			addr, code               string
			isNotAdmitted, isRefused bool
		}{
			{"n1:7400", CodeRefused, true, true},
			{"n1:7400", CodeTimeout, false, false},
			{"n1:7400", CodeNotFound, false, false},
			{"n9:7400", "", true, false},
		} {
			req := JoinRequest{Name: tc.code}
			if _, err := b.join(t, tc.addr, b.token, req); ProvesNodeNotAdded(err) != tc.isNotAdmitted {
				t.Errorf("%+v: Join returned %v", tc, err)
			}
			if err := CheckJoin(t.Context(), b.net.Host("new"), tc.addr, b.token, req); (err != nil) != tc.isRefused {
				t.Errorf("%+v: CheckJoin returned %v", tc, err)
			}
		}
	})
}
