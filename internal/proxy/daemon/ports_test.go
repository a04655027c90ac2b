package daemon

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"matriarch/internal/proxy"
)

func TestRefusingPortStaysReserved(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.77:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = free.Close()
	l := proxy.Listener{Kind: proxy.Primary, Addr: free.Addr().String()}
	port, err := l.OpenPort()
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	s := &Supervisor{config: Config{Listeners: []proxy.Listener{l}}, ports: []*os.File{port}}
	wasListening := true
	for step, listens := range []bool{true, false, false, true, false, true} {
		if changed, err := s.SetListening(l.Kind, listens); err != nil || changed != (listens != wasListening) {
			t.Fatalf("step %d: changed %t, error %v", step, changed, err)
		}
		wasListening = listens
		conn, err := net.Dial("tcp", l.Addr)
		if err == nil {
			_ = conn.Close()
		}
		if listens && err != nil || !listens && !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("step %d: connecting gives %v", step, err)
		}
		if _, err := net.Listen("tcp", l.Addr); !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatalf("step %d: another program can take the port: %v", step, err)
		}
	}
}
