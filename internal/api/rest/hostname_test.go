package rest

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/viewtest"
)

// TestForeignHostHeaderIsRejected checks that a request for a foreign host name is refused, which prevents DNS
// rebinding, and that all of the node's own names and addresses are accepted.
func TestForeignHostHeaderIsRejected(t *testing.T) {
	s := newServerWithMetrics(viewtest.Status(viewtest.Coord1))
	s.cfg.Access.Names = []string{"coord-1", "DB.example.com.", "2001:DB8::7"}
	h := s.Handler()
	for _, tc := range []struct {
		localAddr string
		hosts     []string
		want      int
	}{
		{"10.0.0.1", []string{
			"", "10.0.0.1", "10.0.0.1:8008", "10.0.0.1:80", "[::ffff:10.0.0.1]:8008", "coord-1", "COORD-1:8008",
			"coord-1.", "coord-1.:8008", "db.example.com", "[2001:db8::7]", "[2001:db8:0::7]:8008",
		}, http.StatusOK},
		{"10.0.0.1", []string{
			"evil.example", "evil.example:8008", "coord-1.evil.example", "xcoord-1", "10.0.0.2", "127.0.0.1",
			"localhost", "[::1]:8008", "2001:db8::8", "10.0.0.1.evil.example", "coord-1..", "[coord-2]",
		}, http.StatusMisdirectedRequest},
		{
			"127.0.0.1",
			[]string{"localhost", "LOCALHOST.:8008", "127.0.0.1:8008", "127.0.1.1", "[::1]:8008", "coord-1"},
			http.StatusOK,
		},
		{"127.0.0.1", []string{"evil.example", "localhost.evil.example", "10.0.0.1"}, http.StatusMisdirectedRequest},
		{"fe80::1%eth0", []string{"[fe80::1%25eth0]:8008", "[fe80::1]"}, http.StatusOK},
		{"::1", []string{"localhost:8008", "127.0.0.1", "[::1]"}, http.StatusOK},
	} {
		addr, zone, _ := strings.Cut(tc.localAddr, "%")
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey,
			&net.TCPAddr{IP: net.ParseIP(addr), Zone: zone, Port: 8008})
		for _, host := range tc.hosts {
			for _, path := range []string{"/primary", "/metrics"} {
				r, w := httptest.NewRequestWithContext(ctx, http.MethodGet, path, nil), httptest.NewRecorder()
				r.Host = host
				h.ServeHTTP(w, r)
				if w.Code != tc.want {
					t.Errorf("%s of %q at %s: %d, want %d", path, host, tc.localAddr, w.Code, tc.want)
				}
				if w.Code == http.StatusMisdirectedRequest && !strings.Contains(w.Body.String(), "api.names") {
					t.Errorf("the refusal does not say what to do: %s", w.Body)
				}
			}
		}
	}
}

// TestHostHeaderInRawRequests checks the Host validation with requests as load balancers send them, and with requests
// that name two different hosts.
func TestHostHeaderInRawRequests(t *testing.T) {
	s := newServerWithMetrics(viewtest.Status(viewtest.Coord1))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })
	for request, want := range map[string]int{
		"OPTIONS / HTTP/1.0\r\n\r\n":                                                 200,
		"GET /primary HTTP/1.0\r\n\r\n":                                              200,
		"GET /primary HTTP/1.0\r\nHost: evil.example\r\n\r\n":                        421,
		"GET /primary HTTP/1.1\r\nHost:\r\n\r\n":                                     200,
		"GET /primary HTTP/1.1\r\nHost: " + l.Addr().String() + "\r\n\r\n":           200,
		"GET /primary HTTP/1.1\r\n\r\n":                                              200,
		"GET /replica HTTP/1.1\r\nUser-Agent: x\r\nX-Host: y\r\n\r\n":                503,
		"GET /primary HTTP/1.1\n\n":                                                  200,
		"GET /primary HTTP/1.1\r\nhost: evil.example\r\n\r\n":                        421,
		"GET /primary HTTP/1.1\r\n\r\nHost: evil.example\r\n\r\n":                    200,
		"OPTIONS * HTTP/1.0\r\n\r\n":                                                 200,
		"OPTIONS * HTTP/1.1\r\nHost: localhost\r\n\r\n":                              200,
		"GET /primary HTTP/1.1\r\nHost: localhost\r\nHost: evil.example\r\n\r\n":     400,
		"GET http://evil.example/primary HTTP/1.1\r\nHost: localhost\r\n\r\n":        421,
		"GET http://localhost:8008/primary HTTP/1.1\r\nHost: localhost:8008\r\n\r\n": 200,
		"GET /primary HTTP/1.1\r\nHost: evil.example\r\nX-Host: localhost\r\n\r\n":   421,
		"GET /primary HTTP/1.1\r\nHost: evil.example, localhost\r\n\r\n":             400,
		"GET /primary HTTP/1.1\r\nHost: localhost@evil.example\r\n\r\n":              400,
		"GET //evil.example/primary HTTP/1.1\r\nHost: evil.example:8008\r\n\r\n":     421,
		"GET /primary HTTP/1.1\r\nHost: evil.example\r\nForwarded: host=x\r\n\r\n":   421,
		"GET /primary HTTP/1.1\r\nHost: e\r\nX-Forwarded-Host: localhost\r\n\r\n":    421,
		"CONNECT evil.example:80 HTTP/1.1\r\nHost: localhost\r\n\r\n":                421,
		// The host in an absolute URL overrides the Host header. Browsers never send such a URL.
		"GET http://localhost/primary HTTP/1.1\r\nHost: localhost.evil.example\r\n\r\n": 200,
	} {
		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		_, err = c.Write([]byte(request))
		require.NoError(t, err)
		res, err := http.ReadResponse(bufio.NewReader(c), nil)
		require.NoError(t, err, request)
		_ = res.Body.Close()
		if res.StatusCode != want {
			t.Errorf("%q: %d, want %d", request, res.StatusCode, want)
		}
		_ = c.Close()
	}
}
