package container

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestGatewaySkipsAHostThatHangs(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer node.Close()
	host, port, _ := net.SplitHostPort(node.Listener.Addr().String())
	hung, err := net.Listen("tcp", "127.0.0.2:"+port) // The kernel accepts connections, but nothing answers them.
	must(t, err)
	defer hung.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	g := &gateway{hosts: []string{"127.0.0.2", "127.0.0.3", host}, probePort: port, log: discardLog}
	go g.serve(t.Context(), l, port)
	if must(t, checkURL(t.Context(), "http://"+l.Addr().String())); g.preferred.Load() != 2 {
		t.Error("the next connection would try the dead hosts first")
	}
}
