package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/config"
	"matriarch/internal/leader"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// fakeNode implements admin.Node with a fixed status.
type fakeNode struct {
	rpc.Sender

	st              view.Status
	firstStatuses   chan view.Status // returned before st
	submitted       chan fsm.Command
	refuseErr       error // if set, every call fails with this error
	appliesCommands bool  // if set, commands are applied to the state instead of recorded
}

func (n *fakeNode) Status(context.Context) view.Status {
	select {
	case st := <-n.firstStatuses:
		return st
	default:
		return n.st
	}
}

func (n *fakeNode) Snapshot(context.Context) (*fsm.State, error) { return n.st.State, nil }

func (n *fakeNode) Submit(_ context.Context, c fsm.Command) (fsm.Result, error) {
	if n.appliesCommands {
		data, err := fsm.Encode(c, "", time.Now())
		if err != nil {
			return fsm.Result{}, err
		}
		s, res := fsm.Apply(n.st.State, n.st.State.Index+1, data)
		n.st.State = s
		return res, nil
	}
	n.submitted <- c
	if _, ok := c.(fsm.TokenDrop); ok {
		return fsm.Result{}, &transport.Error{Code: "no_leader", Message: "no Raft leader", Hint: "wait"}
	}
	return fsm.Result{OK: true}, nil
}

const clusterID = "0aaaaaaa-0000-4000-8000-000000000001"

// newHostConfig creates a state directory for a node of the cluster, and returns a configuration that uses it.
func newHostConfig(t *testing.T, ca *pki.CA, id fsm.NodeID) config.Config {
	t.Helper()
	key, csr, err := pki.NewKeyAndCSR()
	require.NoError(t, err)
	cert, err := ca.SignCSR(csr, string(id), string(id), time.Now())
	require.NoError(t, err)
	dir := filepath.Join(t.TempDir(), "state")
	d := statedir.Dir(dir)
	err = errors.Join(
		d.SaveMaterial(statedir.Material{Cert: cert, Key: key, CA: ca.CertPEM()}),
		d.Save(statedir.Identity{ClusterID: clusterID, Incarnation: 1, NodeID: id, Name: string(id)}),
	)
	require.NoError(t, err)
	return config.Config{StateDir: dir, Advertise: "127.0.0.1:1"} // No server listens there.
}

// serveNode starts an RPC server for n, and returns its address.
func serveNode(t *testing.T, cfg config.Config, n *fakeNode) string {
	t.Helper()
	tls, err := statedir.Dir(cfg.StateDir).TLS()
	require.NoError(t, err)
	mux, err := transport.Listen(transport.TCP{}, "127.0.0.1:0", transport.ServerConfig{Identity: tls})
	require.NoError(t, err)
	server := transport.NewRPCServer(slog.New(slog.DiscardHandler))
	server.Guard(func(_ transport.Peer, _ string, _ []byte, handle func() (any, error)) (any, error) {
		if n.refuseErr != nil {
			return nil, n.refuseErr
		}
		return handle()
	})
	router := rpc.NewRouter(n.st.Node, server, nil)
	admin.Serve(router, n)
	citusops.ReadProgress.Handle(router, func(_ context.Context, r citusops.Request) ([]citusops.Answer, error) {
		return []citusops.Answer{{Database: r.Database, Error: n.st.Name}}, nil
	})
	citusops.RemoveGroup.Handle(router, func(context.Context, citusops.Request) ([]citusops.Answer, error) {
		return nil, errors.New("group 1 holds the only copy of shards")
	})
	admin.TransferLeader.Handle(router, func(context.Context, fsm.NodeID) (fsm.NodeID, error) {
		return "", errors.New("no other voter answers")
	})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(mux.Listener(transport.KindRPC))
	}()
	t.Cleanup(func() {
		server.Close()
		mux.Close()
		<-done
	})
	return mux.Addr().String()
}

func TestClient(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	local, leader := newHostConfig(t, ca, "n1"), &fakeNode{
		st:        viewtest.Status(viewtest.Coord1),
		submitted: make(chan fsm.Command, 1),
	}
	leaderHost := newHostConfig(t, ca, viewtest.Coord1)
	leaderAddr := serveNode(t, leaderHost, leader)
	other := &fakeNode{st: viewtest.Status(viewtest.Work1), submitted: make(chan fsm.Command, 1)}
	n := other.st.State.Nodes[viewtest.Coord1]
	n.Peer = leaderAddr
	other.st.State.Nodes[n.ID] = n
	otherAddr := serveNode(t, newHostConfig(t, ca, viewtest.Work1), other)

	// A silent listener and a dead address come before the node that answers.
	hung, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer hung.Close()
	err = statedir.Dir(local.StateDir).SavePeers([]statedir.Peer{
		{ID: "hung", Name: "hung", Addr: hung.Addr().String()},
		{ID: viewtest.Work1, Name: "work1-1", Addr: otherAddr},
	})
	require.NoError(t, err)
	c, err := admin.Open(local)
	require.NoError(t, err)
	defer c.Close()

	st, err := c.Status(t.Context())
	require.NoError(t, err)
	require.Equal(t, "work1-1", st.Name)
	if st.State.Tokens["a1b2c3d4"].Hash != "" || st.State.Tokens["a1b2c3d4"].Uses != 3 {
		t.Errorf("the token must arrive without its hash and with 3 uses, got %+v", st.State.Tokens["a1b2c3d4"])
	}
	st, err = c.Cluster(t.Context())
	require.NoError(t, err, "the cluster's status comes from %s, want the Raft leader; error", st.Name)
	require.True(t, st.Raft.Leads, st.Name)
	checkSubmit(t, c, other)
	ans, err := citusops.ReadProgress.Send(t.Context(), c, rpc.Nearest, citusops.Request{Database: "app"})
	require.NoError(t, err, "reading the Citus progress")
	require.Len(t, ans, 1, "reading the Citus progress")
	require.Equal(t, "app", ans[0].Database, "reading the Citus progress")
	require.Equal(t, "work1-1", ans[0].Error, "reading the Citus progress")
	_, err = citusops.RemoveGroup.Send(t.Context(), c, n, citusops.Request{Group: 1})
	require.Error(t, err, "a refused removal returned the wrong error")
	require.Equal(t, "group 1 holds the only copy of shards", err.Error())
	_, err = admin.TransferLeader.Send(t.Context(), c, n, "")
	require.Error(t, err, "a refused transfer returned the wrong error")
	require.True(t, strings.HasSuffix(err.Error(), "no other voter answers"))
}

func TestClusterIgnoresARestartedLeader(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	follower := &fakeNode{st: viewtest.Status(viewtest.Work1)}
	leader := follower.st.State.Nodes[viewtest.Coord1]
	leader.Peer = serveNode(t, newHostConfig(t, ca, leader.ID), &fakeNode{st: view.Status{State: fsm.NewState()}})
	follower.st.State.Nodes[leader.ID] = leader
	local := newHostConfig(t, ca, "n1")
	local.Peers = []string{serveNode(t, newHostConfig(t, ca, viewtest.Work1), follower)}
	c, err := admin.Open(local)
	require.NoError(t, err)
	defer c.Close()
	if st, err := c.Cluster(t.Context()); err != nil || st.Name != "work1-1" {
		t.Errorf("got the status of %q, %v; want the follower's", st.Name, err)
	}
}

func TestClusterWaitsForFirstKeepalives(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	status := func(leadingFor time.Duration, silent fsm.NodeID) view.Status {
		st := viewtest.Status(viewtest.Coord1)
		st.Raft.LeadingFor, st.SinceKeepalive = leadingFor, map[fsm.NodeID]time.Duration{}
		for id := range st.State.Nodes {
			st.SinceKeepalive[id] = 0
		}
		delete(st.SinceKeepalive, silent)
		return st
	}
	follower := status(0, viewtest.Work1)
	follower.Raft.Leads, follower.Raft.Leader = false, ""
	for name, last := range map[string]view.Status{
		"the node answers":      status(100*time.Millisecond, ""),
		"the node is down":      status(view.FirstKeepaliveWithin, viewtest.Work1),
		"the leader steps down": follower,
	} {
		leader := &fakeNode{st: status(time.Hour, ""), firstStatuses: make(chan view.Status, 2)}
		leader.firstStatuses <- status(time.Millisecond, viewtest.Work1)
		leader.firstStatuses <- last
		local := newHostConfig(t, ca, "n1")
		local.Peers = []string{serveNode(t, newHostConfig(t, ca, viewtest.Coord1), leader)}
		c, err := admin.Open(local)
		require.NoError(t, err)
		st, err := c.Cluster(t.Context())
		require.NoError(t, err, name)
		require.Equal(t, last.Raft.LeadingFor, st.Raft.LeadingFor, name)
		c.Close()
	}
}

func checkSubmit(t *testing.T, c *admin.Client, n *fakeNode) {
	t.Helper()
	res, err := c.Submit(t.Context(), fsm.NodeRemove{Node: "x"})
	if err != nil || !res.OK {
		t.Errorf("%+v, %v", res, err)
	}
	if diff := cmp.Diff(fsm.Command(fsm.NodeRemove{Node: "x"}), <-n.submitted); diff != "" {
		t.Error(diff)
	}
	_, err = c.Submit(t.Context(), fsm.TokenDrop{ID: "x"})
	<-n.submitted
	if e, ok := errors.AsType[*transport.Error](err); !ok || e.Code != "no_leader" {
		t.Errorf("got error %v, want the code no_leader", err)
	}
	// Settings under which no commit could be acknowledged are refused.
	for _, p := range []struct {
		set fsm.GroupSet
		ok  bool
	}{
		{fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"strict": "true"}}, true},
		{fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"synchronous_node_count": "2"}}, true},
		{fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"strict": "true", "synchronous_node_count": "2"}}, false},
		{
			fsm.GroupSet{
				Group: 1, Values: fsm.SettingValues{"mode": "off", "strict": "true", "synchronous_node_count": "2"},
			},
			true,
		},
		{fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"automatic_failover": "false"}}, true},
	} {
		_, err := c.Submit(t.Context(), p.set)
		if (err == nil) != p.ok || err != nil &&
			!strings.Contains(err.Error(), "can acknowledge a commit: it has 1, and each commit would wait for 2") {
			t.Errorf("%+v: %v", p.set, err)
		}
		if err == nil {
			<-n.submitted
		}
	}
}

// TestLocalNodeAnswersWithoutDNS checks that the client reaches this host's node even if the node's advertised name
// does not resolve.
func TestLocalNodeAnswersWithoutDNS(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	cfg := newHostConfig(t, ca, viewtest.Coord1)
	addr := serveNode(t, cfg, &fakeNode{st: viewtest.Status(viewtest.Coord1)})
	_, port, _ := net.SplitHostPort(addr)
	for _, listen := range []string{addr, ":" + port, "0.0.0.0:" + port, "[::]:" + port} {
		cfg.Listen, cfg.Advertise = listen, "db1.invalid:"+port
		c, err := admin.Open(cfg)
		require.NoError(t, err)
		st, err := c.Status(t.Context())
		require.NoError(t, err, listen)
		require.Equal(t, "coord-1", st.Name, listen)
		_, err = c.StatusOf(t.Context(), fsm.Node{ID: viewtest.Coord1, Peer: cfg.Advertise})
		require.NoError(t, err, listen)
		c.Close()
	}
}

func TestStatusErrorNamesUnreachableNodes(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	cfg := newHostConfig(t, ca, "n1")
	c, err := admin.Open(cfg)
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Status(t.Context())
	for _, want := range []string{"no node of the cluster answered", "n1 127.0.0.1:1", "systemctl status matriarch"} {
		require.ErrorContains(t, err, want)
	}
	addr := serveNode(t, newHostConfig(t, ca, viewtest.Work1),
		&fakeNode{refuseErr: errors.New("this node was removed from the cluster permanently")})
	peers := []statedir.Peer{{ID: viewtest.Work1, Name: "work1-1", Addr: addr}}
	require.NoError(t, statedir.Dir(cfg.StateDir).SavePeers(peers))
	removed, err := admin.Open(cfg)
	require.NoError(t, err)
	defer removed.Close()
	_, err = removed.Status(t.Context())
	require.ErrorContains(t, err, "was removed", "a removed node got the wrong error")
	require.NotContains(t, err.Error(), "no node")
	_, err = admin.Open(config.Config{StateDir: t.TempDir()})
	require.ErrorIs(t, err, statedir.ErrNotMember)
}

// TestStatusOfFirstNodeAfterPowerFailure checks that a running node without a majority is not reported as stopped.
func TestStatusOfFirstNodeAfterPowerFailure(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	cfg := newHostConfig(t, ca, viewtest.Coord1)
	cfg.Listen = serveNode(t, cfg, &fakeNode{st: view.Status{State: &fsm.State{}}})
	peers := []statedir.Peer{{ID: viewtest.Work1, Name: "work1-1", Addr: "127.0.0.1:2"}}
	require.NoError(t, statedir.Dir(cfg.StateDir).SavePeers(peers))
	c, err := admin.Open(cfg)
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Status(t.Context())
	for _, want := range []string{"has started, and is waiting for a Raft leader", "work1-1", "lost-majority"} {
		require.ErrorContains(t, err, want)
	}
	require.NotContains(t, err.Error(), "systemctl status")
}

func TestStatusJSONRoundTrip(t *testing.T) {
	want := viewtest.Status(viewtest.Coord1).WithoutSecrets()
	b, err := json.Marshal(want)
	require.NoError(t, err)
	var got view.Status
	require.NoError(t, json.Unmarshal(b, &got))
	want.State.Requests = nil
	if diff := cmp.Diff(want, got, cmpopts.IgnoreUnexported(fsm.State{}, leader.Decision{})); diff != "" {
		t.Error(diff)
	}
}

// TestUserCallsGoThroughOneRelay checks that a user's client sends all calls through the node that answered first,
// whichever node they are for. The addresses of the other nodes are unreachable.
func TestUserCallsGoThroughOneRelay(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	tls, err := statedir.Dir(newHostConfig(t, ca, viewtest.Coord2).StateDir).TLS()
	require.NoError(t, err)
	mux, err := transport.Listen(transport.TCP{}, "127.0.0.1:0",
		transport.ServerConfig{Identity: tls, Allow: func(transport.Kind, transport.Peer) error { return nil }})
	require.NoError(t, err)
	defer mux.Close()
	var mu sync.Mutex
	var got []string
	relay := transport.NewRelayServer(nil,
		func(_ context.Context, _ transport.Peer, node, call string, _ json.RawMessage) (json.RawMessage, error) {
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
	require.NoError(t, err)
	defer hung.Close()
	key, _, err := transport.NewUserKey()
	require.NoError(t, err)
	dialer := &transport.UserDialer{Network: transport.TCP{}, ClusterID: clusterID, Key: key, CAs: ca.CertPEM()}
	c := admin.NewUserClient(dialer, []string{hung.Addr().String(), mux.Addr().String()})
	defer c.Close()
	st, err := c.Cluster(t.Context())
	if err != nil || st.Name != "coord-1" {
		t.Fatalf("the leader's status comes from %q: %v", st.Name, err)
	}
	standby := st.State.Nodes[viewtest.Work1]
	_, err = admin.RestartStandby.Send(t.Context(), c, standby, admin.RestartRequest{})
	require.NoError(t, err)
	res, err := c.Submit(t.Context(), fsm.TokenDrop{})
	require.NoError(t, err)
	require.True(t, res.OK, res)
	mu.Lock()
	defer mu.Unlock()
	want := []string{"status ", "status id-coord-1", "restart_standby id-work1-1", "status ", "admin "}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

// refusingSender fails every call with its error.
type refusingSender struct{ err error }

func (s refusingSender) Send(context.Context, fsm.Node, *rpc.Method, any, any) error { return s.err }

func TestCheckOperatorRoleReportsTheCauseOfARefusal(t *testing.T) {
	refusal := &transport.Error{
		Code: transport.CodeRefused, Message: "permission denied: an arbiter may not make this request",
		Detail: "cancel an operation", Hint: "use another host",
	}
	const want = "permission denied: an arbiter may not make this request: use another host"
	err := admin.CheckOperatorRole(t.Context(), refusingSender{refusal})
	require.Error(t, err)
	require.Equal(t, want, err.Error())
}
