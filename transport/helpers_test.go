package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

const (
	clusterA = "0aaaaaaa-0000-4000-8000-000000000001"
	clusterB = "0bbbbbbb-0000-4000-8000-000000000002"
)

func newCA(t testing.TB, cluster string) *pki.CA {
	t.Helper()
	ca, err := pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	return ca
}

// identity returns the identity of a node whose certificate is signed by ca, and which trusts ca.
func identity(t testing.TB, ca *pki.CA, node string, inc uint64) *NodeTLS {
	t.Helper()
	id, err := NewNodeTLS(certOf(t, ca, node, time.Now(), inc))
	require.NoError(t, err)
	return id
}

func certOf(t testing.TB, ca *pki.CA, node string, now time.Time, inc uint64) (cert, key, caPEM []byte, i uint64) {
	t.Helper()
	key, csr, err := pki.NewKeyAndCSR()
	require.NoError(t, err)
	cert, err = ca.SignCSR(csr, node, "name-"+node, now)
	require.NoError(t, err)
	return cert, key, ca.CertPEM(), inc
}

// logs collects log output. Tests may read it while it is written.
type logs struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logs) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(b)
}

func (l *logs) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

func (l *logs) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// echo accepts connections on l and sends all received data back.
func echo(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			_, _ = io.Copy(c, c)
		}()
	}
}

// ping checks that a connection to an echo server works.
func ping(t testing.TB, c net.Conn) {
	t.Helper()
	require.NoError(t, pingErr(c))
}

func pingErr(c net.Conn) error {
	if _, err := c.Write([]byte("ping")); err != nil {
		return err
	}
	_, err := io.ReadFull(c, make([]byte, 4))
	return err
}

func ctxFor(t testing.TB, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func listen(t testing.TB, n Network, addr string, cfg ServerConfig) *Mux {
	t.Helper()
	m, err := Listen(n, addr, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { m.Close() })
	return m
}

// onlyToken returns a function for ServerConfig.Tokens that accepts only the given token.
func onlyToken(t pki.Token) func() []string {
	return func() []string { return []string{pki.HashSecret(t.Secret)} }
}

func connState(certs ...*x509.Certificate) tls.ConnectionState {
	return tls.ConnectionState{PeerCertificates: certs}
}

// connectPair connects n1 to n2 and returns both ends.
func connectPair(t *testing.T, n *transporttest.FakeNet) (client, server net.Conn) {
	t.Helper()
	l, err := n.Host("n2:1").Listen("n2:1")
	require.NoError(t, err)
	defer l.Close()
	client, err = n.Host("n1").Dial(t.Context(), "n2:1")
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	return client, server
}

func mustWrite(t *testing.T, c net.Conn, s string) {
	t.Helper()
	_, err := c.Write([]byte(s))
	require.NoError(t, err)
}

func wantRead(t *testing.T, c net.Conn, want string) {
	t.Helper()
	b := make([]byte, len(want))
	_, err := io.ReadFull(c, b)
	require.NoError(t, err)
	require.Equal(t, want, string(b))
}

func certificateOf(ca *pki.CA) *x509.Certificate {
	certs, _ := pki.ParseCertificates(ca.CertPEM())
	return certs[0]
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}
