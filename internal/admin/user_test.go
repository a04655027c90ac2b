package admin_test

import (
	"context"
	"encoding/json"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/identity"
	"matriarch/internal/view/viewtest"
	"matriarch/rpc"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// TestUserNeedsOneNode: whatever node a user's call is for, it goes to the one that answers. The addresses of the others lead nowhere.
func TestUserNeedsOneNode(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	tls, err := identity.Dir(host(t, ca, viewtest.Coord2).StateDir).TLS()
	if err != nil {
		t.Fatal(err)
	}
	mux, err := transport.Listen(transport.TCP{}, "127.0.0.1:0", transport.ServerConfig{Identity: tls, Allow: func(transport.Kind, transport.Peer) error { return nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer mux.Close()
	var mu sync.Mutex
	var got []string
	relay := transport.NewRelayServer(nil, func(_ context.Context, _ transport.Peer, node, call string, _ json.RawMessage) (json.RawMessage, error) {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, call+" "+node)
		switch {
		case call != admin.Status.Name:
			return json.Marshal(fsm.Result{OK: true})
		case node == "":
			return json.Marshal(viewtest.Status(viewtest.Coord2))
		}
		return json.Marshal(viewtest.Status(fsm.NodeID(node)))
	})
	defer relay.Close()
	go func() { _ = relay.Serve(mux.Listener(transport.KindUser)) }()

	hung, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	key, _, err := transport.NewUserKey()
	if err != nil {
		t.Fatal(err)
	}
	c := admin.NewUserClient(&transport.UserDialer{Network: transport.TCP{}, ClusterID: clusterID, Key: key, CAs: ca.CertPEM()}, []string{hung.Addr().String(), mux.Addr().String()})
	defer c.Close()
	st, err := c.Cluster(t.Context())
	if err != nil || st.Name != "coord-1" {
		t.Fatalf("the leader's status comes from %q: %v", st.Name, err)
	}
	if _, err := admin.RestartStandby.Send(t.Context(), c, st.State.Nodes[viewtest.Work1], rpc.None{}); err != nil {
		t.Error(err)
	}
	if res, err := c.Submit(t.Context(), fsm.TokenDrop{}); err != nil || !res.OK {
		t.Error(res, err)
	}
	mu.Lock()
	defer mu.Unlock()
	if want := []string{"status ", "status id-coord-1", "restart_standby id-work1-1", "status ", "admin "}; !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}
