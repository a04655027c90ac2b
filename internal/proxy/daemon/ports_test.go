package daemon

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy"
)

func TestRefusingPortStaysReserved(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.77:0")
	require.NoError(t, err)
	_ = free.Close()
	l := proxy.Listener{Kind: proxy.Primary, Addr: free.Addr().String()}
	port, err := l.OpenPort()
	require.NoError(t, err)
	defer port.Close()
	s := &Supervisor{config: Config{Listeners: []proxy.Listener{l}}, ports: []*os.File{port}}
	wasListening := true
	for step, listens := range []bool{true, false, false, true, false, true} {
		changed, err := s.SetListening(l.Kind, listens)
		require.NoError(t, err, "step %d", step)
		require.Equal(t, listens != wasListening, changed, "step %d", step)
		wasListening = listens
		conn, err := net.Dial("tcp", l.Addr)
		if err == nil {
			_ = conn.Close()
		}
		if listens && err != nil || !listens && !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("step %d: connecting gives %v", step, err)
		}
		_, err = net.Listen("tcp", l.Addr)
		require.ErrorIs(t, err, syscall.EADDRINUSE, "step %d", step)
	}
}
