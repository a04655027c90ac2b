package dnscache

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCacheSurvivesADNSOutage(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, port, _ := net.SplitHostPort(server.Addr().String())
	for name, c := range map[string]struct {
		fail     func() error
		connects bool
	}{
		"refused": {func() error { return &net.DNSError{Err: "connection refused", IsTemporary: true} }, true},
		"silent":  {func() error { <-t.Context().Done(); return t.Context().Err() }, true},
		"removed": {func() error { return &net.DNSError{Err: "no such host", IsNotFound: true} }, false},
	} {
		r := Cache{lookUpHost: func(context.Context, string) ([]string, error) { return []string{"127.0.0.1"}, nil }}
		<-r.refresh(ctx, "db1")
		r.lookUpHost = func(context.Context, string) ([]string, error) { return nil, c.fail() }
		if name != "silent" {
			<-r.refresh(ctx, "db1")
		}
		conn, err := r.Dial(ctx, net.Dialer{}, net.JoinHostPort("db1", port))
		if (err == nil) != c.connects {
			t.Errorf("%s: %v", name, err)
		}
		if err == nil {
			conn.Close()
		}
	}
}
