package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/test/harness/transporttest"
	"matriarch/transport"
	"matriarch/transport/pki"
)

const clusterID = "0c0c0c0c-0000-4000-8000-000000000001"

// harness runs nodes over one network. In a synctest bubble, that network is a FakeNet.
type harness struct {
	protocol    int // of the first node; 0 means the newest
	t           testing.TB
	fake        *transporttest.FakeNet // nil for real TCP
	ca          *pki.CA
	incarnation uint64
	started     time.Time
	timing      Timing
	nodes       map[fsm.NodeID]*peer
	contacts    []string      // If set, nodes are opened with these contacts and without seeds.
	ttl         time.Duration // of leases; 5 s by default
	leaderAvoid bool          // the setting LeaderAvoid, which is off by default
	lead        func(ctx context.Context, l Leadership)
	log         *slog.Logger
}

type peer struct {
	*Node
	id     fsm.NodeID
	addr   string
	dir    string
	mux    *transport.Mux
	rpc    *transport.RPCServer
	client *transport.Client
	cancel context.CancelFunc
	done   chan error
	skew   atomic.Int64                  // nanoseconds added to the lease clock
	hang   atomic.Pointer[chan struct{}] // If set, log writes block until the channel is closed.

	writeTime atomic.Int64 // how long each write to the store takes, in nanoseconds
}

// runInBubble runs f in a synctest bubble, with a harness on a simulated network.
func runInBubble(t *testing.T, f func(t *testing.T, h *harness)) {
	t.Helper()
	// All timers of a bubble share one context of the race detector, which can crash if two threads run
	// expired timers at the same moment. The Raft nodes' timers often expire together.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t)
		h.fake = transporttest.NewFakeNet()
		defer h.close()
		f(t, h)
	})
}

func newHarness(t testing.TB) *harness {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	h := &harness{
		t: t, ca: ca, incarnation: 1, started: time.Now(), nodes: map[fsm.NodeID]*peer{},
		log: slog.New(slog.DiscardHandler),
	}
	if os.Getenv("CONSENSUS_LOG") != "" {
		h.log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return h
}

func (h *harness) identity(id fsm.NodeID) *transport.NodeTLS {
	h.t.Helper()
	key, csr, err := pki.NewKeyAndCSR()
	require.NoError(h.t, err)
	cert, err := h.ca.SignCSR(csr, string(id), "name-"+string(id), time.Now())
	require.NoError(h.t, err)
	tls, err := transport.NewNodeTLS(cert, key, h.ca.CertPEM(), h.incarnation)
	require.NoError(h.t, err)
	return tls
}

func (h *harness) network(addr string) transport.Network {
	if h.fake != nil {
		return h.fake.Host(addr)
	}
	host, _, _ := net.SplitHostPort(addr)
	return transport.TCP{Source: net.ParseIP(host)}
}

// open creates or reopens a node. The address may differ from the node's previous address.
func (h *harness) open(id fsm.NodeID, addr string) *peer {
	h.t.Helper()
	p := h.nodes[id]
	if p == nil {
		p = &peer{id: id, dir: filepath.Join(h.t.TempDir(), string(id))}
		h.nodes[id] = p
	}
	p.addr = addr
	identity, network := h.identity(id), h.network(addr)
	mux, err := transport.Listen(network, addr, transport.ServerConfig{Identity: identity, Log: h.log})
	require.NoError(h.t, err)
	d := &transport.Dialer{Network: network, Identity: identity, Timeout: 2 * time.Second}
	p.mux, p.rpc, p.client = mux, transport.NewRPCServer(h.log), transport.NewClient(d)
	seeds := map[fsm.NodeID]string{}
	for _, o := range h.nodes {
		if o.Node != nil && h.contacts == nil {
			seeds[o.id] = o.addr
		}
	}
	p.Node, err = Open(Config{
		ID: id, Name: "name-" + string(id), Advertise: addr, Dir: p.dir, Seeds: seeds, Contacts: h.contacts, Mux: mux,
		Dialer: d, RPC: p.rpc, Client: p.client,
		Clock: func() lease.Stamp {
			e := time.Since(h.started) + time.Duration(p.skew.Load())
			return lease.Stamp{Raw: e, Boot: e}
		},
		Log: h.log.With("on", string(id)), Timing: h.timing, Lead: h.lead,
		WatermarkFile: p.dir + ".applied", OnWrite: func() { time.Sleep(time.Duration(p.writeTime.Load())) },
		CountDiskWrites: func() uint64 {
			if p.writeTime.Load() == 0 {
				return 0
			}
			return uint64(time.Since(h.started) / time.Second)
		},
	})
	require.NoError(h.t, err)
	p.store.write = func(logs []*raft.Log) error {
		if c := p.hang.Load(); c != nil {
			<-*c
		}
		return p.store.BoltStore.StoreLogs(logs)
	}
	p.store.checkSpace = func(f *os.File) error {
		if c := p.hang.Load(); c != nil { // A frozen file system blocks every write.
			<-*c
		}
		return checkSpace(f)
	}
	return p
}

// run starts a node that is open.
func (p *peer) run() {
	ctx, cancel := context.WithCancel(context.Background())
	p.cancel, p.done = cancel, make(chan error, 1)
	served := make(chan error, 1)
	go func() { served <- p.rpc.Serve(p.mux.Listener(transport.KindRPC)) }()
	go func() {
		err := p.Run(ctx)
		err = errors.Join(err, p.rpc.Close(), p.mux.Close(), p.Close())
		p.client.Close()
		<-served
		p.done <- err
	}()
}

// bootstrap creates a cluster with a single node.
func (h *harness) bootstrap(id fsm.NodeID, addr string, settings fsm.Settings) *peer {
	h.t.Helper()
	p := h.open(id, addr)
	first := node(id, addr, 0)
	first.Protocol = cmp.Or(h.protocol, first.Protocol)
	err := p.Bootstrap(fsm.Bootstrap{
		ClusterID: clusterID, Incarnation: h.incarnation, Settings: settings, Node: first,
		Token: &fsm.Token{ID: "tok", Uses: 100},
	})
	require.NoError(h.t, err)
	p.run()
	return p
}

func node(id fsm.NodeID, addr string, g fsm.GroupID) fsm.Node {
	return fsm.Node{
		ID: id, Name: "name-" + string(id), Group: g, Peer: addr, Postgres: string(id) + ":5432",
		Protocol: fsm.Protocol,
	}
}

// join adds a node to the state and starts it.
func (h *harness) join(by *peer, id fsm.NodeID, addr string, g fsm.GroupID) *peer {
	h.t.Helper()
	h.submit(by, fsm.Join{Node: node(id, addr, g), Token: "tok"})
	p := h.open(id, addr)
	p.run()
	return p
}

// stop shuts a node down cleanly.
func (h *harness) stop(p *peer) {
	h.t.Helper()
	if p.cancel == nil {
		return
	}
	p.cancel()
	p.cancel = nil
	if err := <-p.done; err != nil && p.failure.Load() == nil && !errors.Is(err, net.ErrClosed) {
		h.t.Errorf("stop %s: %v", p.id, err)
	}
}

// kill simulates a power failure of a node.
func (h *harness) kill(p *peer) {
	h.t.Helper()
	h.fake.Isolate(p.addr)
	h.fake.Kill(p.addr)
	h.stop(p)
	h.fake.Rejoin(p.addr)
}

func (h *harness) restart(p *peer) {
	h.t.Helper()
	h.open(p.id, p.addr)
	p.run()
}

func (h *harness) close() {
	for _, p := range h.nodes {
		h.stop(p)
	}
	if h.fake != nil {
		time.Sleep(2 * probeEvery) // Let net/http's background dials and memberlist's last probes finish.
	}
}

// startCluster creates one node in each of the given groups, named a, b, c and so on. It waits until the voters are
// chosen and every node knows the leader and all members.
func (h *harness) startCluster(groups ...fsm.GroupID) []*peer {
	h.t.Helper()
	var out []*peer
	for i, g := range groups {
		id := fsm.NodeID(string(rune('a' + i)))
		addr := h.addr(id, i)
		if i == 0 {
			settings := fsm.DefaultSettings()
			settings.LeaderAvoid, settings.TTL = h.leaderAvoid, cmp.Or(h.ttl, 5*time.Second)
			out = append(out, h.bootstrap(id, addr, settings))
			continue
		}
		out = append(out, h.join(out[0], id, addr, g))
	}
	want := 1
	if len(groups) >= 3 {
		want = 3
	}
	if len(groups) >= 5 {
		want = 5
	}
	h.eventually(30*time.Second, "voters chosen", func() bool { return h.countVoters(out[0]) == want })
	h.eventually(30*time.Second, "every node knows the leader", func() bool {
		return !slices.ContainsFunc(out,
			func(p *peer) bool { return p.leader() == "" || len(p.State().Nodes) != len(groups) })
	})
	return out
}

func (h *harness) addr(id fsm.NodeID, i int) string {
	if h.fake != nil {
		return "host-" + string(id) + ":7400"
	}
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.7.%d:0", i+1))
	require.NoError(h.t, err)
	defer l.Close()
	return l.Addr().String()
}

func (h *harness) countVoters(p *peer) int {
	n := 0
	for _, s := range p.Status().Suffrage {
		if s == "voter" {
			n++
		}
	}
	return n
}

// leader waits for one ready leader among the running nodes and returns it.
func (h *harness) leader() *peer {
	h.t.Helper()
	var l *peer
	h.eventually(15*time.Second, "a leader is ready", func() bool {
		for _, p := range h.nodes {
			if t := p.term.Load(); p.cancel != nil && t != nil && h.canCommit(p) {
				l = p
				return true
			}
		}
		return false
	})
	return l
}

// canCommit reports whether a node is the leader and can commit an entry.
func (h *harness) canCommit(p *peer) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	t := p.term.Load()
	if t == nil {
		return false
	}
	_, err := t.propose(ctx, encode(fsm.Tick{}))
	return err == nil
}

func (h *harness) eventually(within time.Duration, what string, ok func() bool) {
	h.t.Helper()
	for end := time.Now().Add(within); ; time.Sleep(10 * time.Millisecond) {
		if ok() {
			return
		}
		if time.Now().After(end) {
			for _, p := range h.nodes {
				if p.cancel != nil {
					h.t.Logf("%s: %+v", p.id, p.Status())
				}
			}
			h.t.Fatalf("not within %s: %s", within, what)
		}
	}
}

// submit proposes a command and fails the test unless the command is accepted.
func (h *harness) submit(p *peer, c fsm.Command) fsm.Result {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	r, err := p.Submit(ctx, c)
	if err != nil || !r.OK {
		h.t.Fatalf("submit %s at %s: %+v, %v", c.Kind(), p.id, r, err)
	}
	return r
}

// hasToken reports whether the node's state contains the join token.
func (p *peer) hasToken(id string) bool {
	_, ok := p.State().Tokens[id]
	return ok
}

// isLeading reports whether the node considers itself the Raft leader.
func (p *peer) isLeading() bool { return p.term.Load() != nil }

// others returns all nodes except the given ones.
func others(all []*peer, not ...*peer) []*peer {
	return slices.DeleteFunc(slices.Clone(all), func(p *peer) bool { return slices.Contains(not, p) })
}
