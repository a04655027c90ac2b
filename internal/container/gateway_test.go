package container

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestGatewaySkipsAHostThatIsDown(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer node.Close()
	host, port, _ := net.SplitHostPort(node.Listener.Addr().String())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	g := &gateway{hosts: []string{"127.0.0.2", host}, log: discardLog}
	go g.serve(t.Context(), l, port)
	if must(t, getLocalURL(t.Context(), "http://"+l.Addr().String())); g.preferred.Load() != 1 {
		t.Error("the next connection would try the dead host first")
	}
}
