package rest

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestLimitListener checks that an address with too many connections loses its oldest connection, and that other
// addresses lose none.
func TestLimitListener(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l := limitConnections(tcp)
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			})
		}
	})
	dial := func(from string) net.Conn {
		t.Helper()
		dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
		c, err := dialer.DialContext(t.Context(), "tcp", tcp.Addr().String())
		require.NoError(t, err)
		_ = c.SetDeadline(time.Now().Add(time.Minute))
		return c
	}
	answers := func(c net.Conn) bool {
		_, _ = c.Write([]byte("x"))
		_, err := io.ReadFull(c, make([]byte, 1))
		return err == nil
	}
	conns := []net.Conn{dial("127.0.0.2")}
	for range maxConnsPerSource + 1 {
		conns = append(conns, dial("127.0.0.1"))
	}
	require.True(t, answers(conns[len(conns)-1]),
		"only the oldest connection of the address over the limit should have been closed")
	require.False(t, answers(conns[1]))
	require.True(t, answers(conns[2]))
	require.True(t, answers(conns[0]))
	for _, c := range conns {
		_ = c.Close()
	}
	_ = tcp.Close()
	serving.Wait()
	if l.CountOpen() != 0 {
		t.Errorf("%d closed connections are still counted", l.CountOpen())
	}
}
