package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/consensus"
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/agent/hooks"
	"matriarch/internal/leader"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// node is one node: its Raft peer, its agent and its leader component.
type node struct {
	h           *host
	id          fsm.NodeID
	server      *server
	consensus   *consensus.Node
	agent       *agent.Agent
	leader      *leader.Leader
	client      *transport.Client
	network     *meteredNetwork
	stop        context.CancelFunc
	borrowsPeer atomic.Bool  // see warmup.go
	renewal     atomic.Int64 // when the last successful keepalive was sent, in nanoseconds since startTime
}

func nodeID(i int) fsm.NodeID { return fsm.NodeID(fmt.Sprintf("00000000-0000-4000-8000-%012d", i+1)) }

// address returns the peer address of node i. Each node has its own loopback address.
func address(i int) string { return fmt.Sprintf("127.77.%d.%d:7400", i/250, i%250+1) }

func (p plan) member(i int) fsm.Node {
	return fsm.Node{
		ID: nodeID(i), Name: fmt.Sprint("n", i+1), Group: fsm.GroupID(p.group(i)), Peer: address(i),
		Postgres: fmt.Sprintf("127.77.%d.%d:5432", i/250, i%250+1),
		Protocol: fsm.Protocol, Tags: fsm.Tags{NeverVoter: i >= voters},
	}
}

// start starts the nodes of this process. Node 0 bootstraps the cluster.
func (h *host) start() error {
	ca, err := pki.LoadCA(h.Cert, h.Key)
	if err != nil {
		return err
	}
	h.ca, h.gates = ca, map[string]chan struct{}{}
	for i := lender + 1; i < h.Nodes; i++ {
		h.gates[address(i)] = make(chan struct{})
	}
	for i := h.From; i < h.To; i++ {
		var first *fsm.Bootstrap
		if i == 0 {
			settings := fsm.DefaultSettings()
			settings.Citus, settings.LeaderAvoid = false, false // Leadership must stay on the measured node.
			first = &fsm.Bootstrap{
				ClusterID: clusterID, Incarnation: 1, Settings: settings, Node: h.member(0),
				Token: &fsm.Token{ID: "t", Uses: h.Nodes},
			}
		}
		n, err := h.add(i, first)
		if err != nil {
			return fmt.Errorf("node %d: %w", i+1, err)
		}
		h.nodes[n.id] = n
		if h.first == nil {
			h.first = n
		}
		if err := h.throttleStart(i); err != nil {
			return err
		}
	}
	return nil
}

func (h *host) add(i int, first *fsm.Bootstrap) (*node, error) {
	m := h.member(i)
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return nil, err
	}
	cert, err := h.ca.SignCSR(csr, string(m.ID), m.Name, time.Now())
	if err != nil {
		return nil, err
	}
	identity, err := transport.NewNodeTLS(cert, key, h.ca.CertPEM(), 1)
	if err != nil {
		return nil, err
	}
	if h.worlds[m.Group] == nil {
		h.worlds[m.Group] = &world{servers: map[fsm.NodeID]*server{}}
	}
	n := &node{
		h:       h,
		id:      m.ID,
		server:  h.worlds[m.Group].add(m.ID),
		network: &meteredNetwork{bytes: &h.bytes, open: map[net.Conn]bool{}},
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	mux, err := transport.Listen(n.network, m.Peer, transport.ServerConfig{
		Identity: identity, ClusterSize: func() int { return h.Nodes }, // All nodes dial from one address.
	})
	if err != nil {
		return nil, err
	}
	dialer := &transport.Dialer{Network: n.network, Identity: identity}
	rpc := transport.NewRPCServer(nil)
	n.client = transport.NewClient(dialer)
	n.leader = leader.New(leader.Config{Recruiter: recruiter{n}, Log: log})
	dir := h.Dir
	if i >= voters {
		dir = h.Memory
	}
	c := consensus.Config{
		ID: m.ID, Name: m.Name, Advertise: m.Peer, Dir: filepath.Join(dir, m.Name),
		Seeds: map[fsm.NodeID]string{}, Mux: mux, Dialer: dialer, RPC: rpc, Client: n.client,
		Clock: clock, Log: log, OnChange: n.onStateChange,
		Lead: func(ctx context.Context, l consensus.Leadership) { n.leader.Run(ctx, leadership{l}) },
	}
	for s := range h.Nodes {
		c.Seeds[nodeID(s)] = address(s)
	}
	if i == 0 {
		c.Timing = consensus.Timing{SnapshotEvery: time.Second, SnapshotThreshold: 256}
		c.Dialer = &transport.Dialer{Network: gatedNetwork{n.network, h.gates}, Identity: identity}
	}
	if i > lender {
		// In a real cluster, each host would do this work on its own CPU.
		c.Apply, c.Volatile, c.Timing.SnapshotEvery = h.cache.apply, true, time.Hour
		n.borrowsPeer.Store(true)
	}
	n.consensus, err = consensus.Open(c)
	if err != nil {
		return nil, errors.Join(err, mux.Close())
	}
	if first != nil {
		if err := n.consensus.Bootstrap(*first); err != nil {
			return nil, err
		}
	}
	pg := n.server
	n.agent = agent.New(agent.Config{
		Self: m.ID, Control: control{n}, Sentinel: sentinel{pg}, Peers: peers{n.client}, Clock: clock, Log: log,
		Observer: pg, Recorder: pg, Configurator: pg, Rebuilder: pg, Replayer: pg, Promoter: pg, Slots: pg,
		Shutdown: pg, TerminateWALSenders: pg.EndSenders, RepairRoles: pg.RepairRoles,
		Probe: pg.Probe, CheckDisks: pg.Disks,
		Hooks: &hooks.Runner{},
	})
	onRecruit := func(ctx context.Context, _ transport.Peer, e fsm.Epoch) (decide.Recruit, error) {
		return n.agent.Recruit(ctx, e)
	}
	onPledge := func(ctx context.Context, _ transport.Peer, r decide.PledgeRequest) (struct{}, error) {
		return struct{}{}, n.agent.Pledge(ctx, r)
	}
	onProbe := func(_ context.Context, _ transport.Peer, primary fsm.NodeID) (decide.Probe, error) {
		return n.server.w.probe(primary), nil
	}
	transport.Register(rpc, "recruit", onRecruit)
	transport.Register(rpc, agent.Pledge.Name, onPledge)
	transport.Register(rpc, agent.RenewReadLease.Name,
		func(ctx context.Context, _ transport.Peer, r decide.ReadLeaseRequest) (struct{}, error) {
			return struct{}{}, n.agent.GrantReadLease(ctx, r)
		})
	transport.Register(rpc, "probe", onProbe)
	ctx, stop := context.WithCancel(h.ctx)
	n.stop = stop
	go func() { _ = rpc.Serve(mux.Listener(transport.KindRPC)) }()
	go func() { _ = n.agent.Run(ctx) }()
	go func() { _ = n.consensus.Run(ctx) }()
	return n, nil
}

// applyCache stores the newest results of fsm.Apply, which are the same on every node. The cost of fsm.Apply is
// measured on nodes that do not use the cache.
type applyCache struct {
	known sync.Map // maps a Raft index to an applied; a thousand nodes would contend for a mutex
}

type applied struct {
	state *fsm.State
	fsm.Result
}

func (s *applyCache) apply(prev *fsm.State, index uint64, data []byte) (*fsm.State, fsm.Result) {
	v, ok := s.known.Load(index)
	if !ok {
		next, res := fsm.Apply(prev, index, data)
		v, _ = s.known.LoadOrStore(index, applied{next, res})
		s.known.Delete(index - 1000)
	}
	a := v.(applied)
	return a.state, a.Result
}

func clock() lease.Stamp {
	t := time.Since(startTime)
	return lease.Stamp{Raw: t, Boot: t}
}

var startTime = time.Now()

// powerOff stops the node and its server, and cuts its connections.
func (n *node) powerOff() {
	n.server.powerOff()
	n.network.cut()
	n.stop()
}

// onStateChange notifies the agent and the leader component. On the first node, it also records when leases are
// granted.
func (n *node) onStateChange(prev, next *fsm.State) {
	if n.agent != nil {
		n.agent.StateChanged(prev, next)
	}
	if n.h.From < lender { // The remaining nodes never lead, and are not measured.
		n.leader.StateChanged(prev, next)
	}
	if n.id != nodeID(0) || !fsm.StateChanged(prev, next) {
		return
	}
	n.h.mu.Lock()
	defer n.h.mu.Unlock()
	for id, g := range next.Groups {
		if g.HasHolder() && n.h.grants[id].epoch.Less(g.Lease.Epoch) {
			n.h.grants[id] = grant{g.Lease.Epoch, time.Now()}
		}
	}
}

// joinAll joins all nodes to the cluster.
func (h *host) joinAll() error {
	for i := 1; i < h.Nodes; i++ {
		ctx, cancel := context.WithTimeout(h.ctx, waitTimeout)
		res, err := h.first.consensus.Submit(ctx, fsm.Join{Node: h.member(i), Token: "t"})
		cancel()
		if err != nil || !res.OK {
			return fmt.Errorf("join node %d: %s %w", i+1, res.Reason, err)
		}
	}
	return waitUntil("all nodes are in Raft", func() bool {
		return len(h.first.consensus.Status().Suffrage) == h.Nodes
	})
}

// awaitAllGroups waits until ok is true for every group.
func (h *host) awaitAllGroups(ok func(*fsm.State, fsm.GroupID) bool) error {
	return waitUntil("all groups are open", func() bool {
		s := h.first.consensus.State()
		return !slices.ContainsFunc(s.GroupIDs(), func(g fsm.GroupID) bool { return !ok(s, g) })
	})
}

// isGroupReady reports whether a group has an open primary and, if it has two nodes, a synchronous standby.
func isGroupReady(s *fsm.State, id fsm.GroupID) bool {
	g := s.Groups[id]
	return g.IsOpen() && (len(s.Members(id)) == 1 || g.Sync.Target().K > 0 && !g.Sync.IsJoint())
}

type peers struct{ client *transport.Client }

func (peers) CompareWAL(context.Context, fsm.Node, fsm.Timeline) error { return agent.ErrWALMismatch }

func (peers) PingPostgres(context.Context, fsm.Node) error { return nil }

func (p peers) RequestReadLease(ctx context.Context, to fsm.Node, r decide.ReadLeaseRequest) error {
	return p.client.Call(ctx, to.Peer, string(to.ID), agent.RenewReadLease.Name, r, &struct{}{})
}

func (p peers) RequestPledge(ctx context.Context, to fsm.Node, r decide.PledgeRequest) error {
	return p.client.Call(ctx, to.Peer, string(to.ID), agent.Pledge.Name, r, &struct{}{})
}

type leadership struct{ consensus.Leadership }

func (l leadership) Term() uint64 { return l.Leadership.Term }

func (l leadership) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return l.Propose(ctx, c)
}

type recruiter struct{ n *node }

func (r recruiter) Recruit(ctx context.Context, to fsm.Node, e fsm.Epoch) (rec decide.Recruit, err error) {
	if to.ID == r.n.id {
		return r.n.agent.Recruit(ctx, e)
	}
	err = r.n.client.Call(ctx, to.Peer, string(to.ID), "recruit", e, &rec)
	return rec, err
}

func (r recruiter) Probe(ctx context.Context, to, primary fsm.Node) (p decide.Probe, err error) {
	if to.ID == r.n.id {
		return r.n.server.w.probe(primary.ID), nil
	}
	err = r.n.client.Call(ctx, to.Peer, string(to.ID), "probe", primary.ID, &p)
	return p, err
}

// meteredNetwork is a TCP network that counts bytes and can be cut.
type meteredNetwork struct {
	transport.TCP
	dead  atomic.Bool
	bytes *atomic.Int64

	omu  sync.Mutex
	open map[net.Conn]bool
}

var errCut = errors.New("the host is off")

func (w *meteredNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if w.dead.Load() {
		return nil, errCut
	}
	c, err := w.TCP.Dial(ctx, addr)
	return w.count(c, err)
}

func (w *meteredNetwork) Listen(addr string) (net.Listener, error) {
	l, err := w.TCP.Listen(addr)
	return listener{l, w}, err
}

type listener struct {
	net.Listener
	w *meteredNetwork
}

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return l.w.count(c, err)
}

func (w *meteredNetwork) count(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	w.omu.Lock()
	defer w.omu.Unlock()
	if w.dead.Load() {
		return nil, errors.Join(errCut, c.Close())
	}
	x := &meteredConn{c, w}
	w.open[x] = true
	return x, nil
}

func (w *meteredNetwork) cut() {
	w.dead.Store(true)
	w.omu.Lock()
	defer w.omu.Unlock()
	for c := range w.open {
		_ = c.(*meteredConn).Conn.Close()
	}
}

type meteredConn struct {
	net.Conn
	w *meteredNetwork
}

func (c *meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.w.bytes.Add(int64(n))
	return n, err
}

func (c *meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.w.bytes.Add(int64(n))
	return n, err
}

func (c *meteredConn) Close() error {
	c.w.omu.Lock()
	delete(c.w.open, c)
	c.w.omu.Unlock()
	return c.Conn.Close()
}
