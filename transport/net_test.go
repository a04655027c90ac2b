package transport

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/test/harness/transporttest"
)

// TestTCPFromOwnAddress makes an RPC over real sockets, and checks that the dialer uses the configured source address.
func TestTCPFromOwnAddress(t *testing.T) {
	ca := newCA(t, clusterA)
	m := listen(t, TCP{}, "127.0.0.1:0", ServerConfig{Identity: identity(t, ca, nodeS, 1)})
	l := m.Listener(KindRPC)
	from := make(chan string, 1)
	s := NewRPCServer(nil)
	Register(s, "where", func(_ context.Context, p Peer, _ struct{}) (string, error) { return p.NodeID, nil })
	go func() { _ = s.Serve(recordingListener{l, from}) }()
	t.Cleanup(func() { s.Close() })
	client := NewClient(&Dialer{Network: TCP{Source: net.IPv4(127, 0, 7, 9)}, Identity: identity(t, ca, nodeC, 1)})
	t.Cleanup(client.Close)
	var got string
	err := client.Call(ctxFor(t, 20*time.Second), m.Addr().String(), nodeS, "where", struct{}{}, &got)
	require.NoError(t, err)
	require.Equal(t, nodeC, got)
	if host, _, _ := net.SplitHostPort(<-from); host != "127.0.7.9" {
		t.Fatalf("the server saw %s", host)
	}
}

type recordingListener struct {
	net.Listener
	from chan string
}

func (r recordingListener) Accept() (net.Conn, error) {
	c, err := r.Listener.Accept()
	if err == nil {
		r.from <- c.RemoteAddr().String()
	}
	return c, err
}

func TestTCPSocketsNoticeDeadPeers(t *testing.T) {
	l, err := TCP{}.Listen("127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	c, err := TCP{}.Dial(ctxFor(t, 10*time.Second), l.Addr().String())
	require.NoError(t, err)
	defer c.Close()
	// The listener reports a silent connection only after a second.
	_, err = c.Write([]byte{0})
	require.NoError(t, err)
	s, err := l.Accept()
	require.NoError(t, err)
	defer s.Close()
	for name, conn := range map[string]net.Conn{"dialled": c, "accepted": s} {
		raw, err := conn.(*net.TCPConn).SyscallConn()
		require.NoError(t, err)
		get := func(level, opt int) (v int) {
			var serr error
			err := raw.Control(func(fd uintptr) { v, serr = syscall.GetsockoptInt(int(fd), level, opt) })
			require.NoError(t, err)
			require.NoError(t, serr)
			return v
		}
		if got := get(syscall.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); got != int(unackedTimeout.Milliseconds()) {
			t.Errorf("%s: user timeout %d ms", name, got)
		}
		if get(syscall.SOL_SOCKET, syscall.SO_KEEPALIVE) == 0 || get(syscall.IPPROTO_TCP, syscall.TCP_KEEPIDLE) != 5 {
			t.Errorf("%s: keepalive is not set", name)
		}
	}
}

func TestTCPListenErrorNamesTheRemedy(t *testing.T) {
	l, err := TCP{}.Listen("127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	ca := newCA(t, clusterA)
	_, err = Listen(TCP{}, l.Addr().String(), ServerConfig{Identity: identity(t, ca, nodeS, 1)})
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	require.ErrorContains(t, err, l.Addr().String())
	require.ErrorContains(t, err, "check that the port is free")
}

func TestSourceOfTheSameFamily(t *testing.T) {
	v4, v6 := net.ParseIP("10.0.0.1"), net.ParseIP("fd00::1")
	for _, tc := range []struct {
		source net.IP
		to     string
		want   bool
	}{
		{v4, "10.0.0.2:7400", true},
		{v4, "[fd00::2]:7400", false},
		{v6, "10.0.0.2:7400", false},
		{v6, "[fd00::2]:7400", true},
		{v6, "db2.example:7400", true},
		{v4, "[::ffff:10.0.0.2]:7400", true},
	} {
		if got := isSameIPFamily(tc.source, tc.to); got != tc.want {
			t.Errorf("from %s to %s: %t", tc.source, tc.to, got)
		}
	}
}

func TestTLSOverFakeNet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := transporttest.NewFakeNet()
		n.SetDefaultDelay(time.Millisecond, time.Millisecond)
		c, s := connectPair(t, n)
		id := identity(t, newCA(t, clusterA), "node2", 1)
		srv := tls.Server(s, &tls.Config{Certificates: []tls.Certificate{id.cur.Load().leaf}})
		var wg sync.WaitGroup
		defer wg.Wait() // The synctest clock stops when the test returns.
		wg.Go(func() { echoOnce(srv) })
		tc := tls.Client(c, &tls.Config{InsecureSkipVerify: true})
		defer tc.Close()
		// Finish the handshake before two goroutines use the connection. Otherwise one would wait for a mutex that the
		// other holds, which stops the synctest clock.
		require.NoError(t, tc.Handshake())
		big := strings.Repeat("0123456789", 50_000) // This is many times the simulated buffer size.
		go func() { _, _ = tc.Write([]byte(big)) }()
		wantRead(t, tc, big)
	})
}

func echoOnce(c net.Conn) {
	defer c.Close()
	_, _ = io.Copy(c, c)
}

func TestHTTPOverFakeNet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := transporttest.NewFakeNet()
		l, err := n.Host("n2").Listen(":80")
		require.NoError(t, err)
		echoBody := func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) }
		srv := &http.Server{Handler: http.HandlerFunc(echoBody)}
		defer srv.Close()
		go func() { _ = srv.Serve(l) }()
		h1 := n.Host("n1")
		tr := &http.Transport{
			DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) { return h1.Dial(ctx, addr) },
		}
		defer tr.CloseIdleConnections()
		client := &http.Client{Transport: tr, Timeout: 5 * time.Second}
		post := func() (string, error) {
			res, err := client.Post("http://n2:80/", "text/plain", strings.NewReader("body"))
			if err != nil {
				return "", err
			}
			defer res.Body.Close()
			b, err := io.ReadAll(res.Body)
			return string(b), err
		}
		got, err := post()
		require.Equal(t, "body", got)
		require.NoError(t, err)
		n.Isolate("n2")
		start := time.Now()
		if _, err := post(); err == nil || time.Since(start) != 5*time.Second {
			t.Fatalf("%v after %v, want a timeout after 5s", err, time.Since(start))
		}
		n.HealAll()
		got, err = post()
		require.Equal(t, "body", got, "after healing")
		require.NoError(t, err, "after healing")
	})
}
