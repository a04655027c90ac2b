package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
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
	"matriarch/test/harness/fsmtest"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// machine is one host. The agent and PostgreSQL have separate addresses, so that each can be stopped independently.
type machine struct {
	w        *World
	id       fsm.NodeID
	name     string
	group    fsm.GroupID
	host     string
	pgHost   string
	rawRate  float64 // the rates of the raw clock and the boot clock
	bootRate float64
	boots    int // power cuts so far
	identity *transport.NodeTLS
	impostor atomic.Pointer[hostCopy] // nil unless a copy of the host has taken the machine's place

	raftCopy      []byte   // raft.db as copyRaftLog found it
	raftLogLostBy *process // the last agent before the Raft log was lost; nil once the log has been seen complete
	votersAtKill  int      // the number of voters that the last agent knew when it was killed

	server           *server
	sentinel         *sentinel
	agent            *process
	frozen           bool      // The whole machine is suspended.
	hung             *diskHang // nil while PostgreSQL's disk responds
	diskUsage        diskUsage
	flushTime        atomic.Int64 // the nanoseconds that each flush takes on a slow disk
	slowRaftWrites   atomic.Int64 // the slow writes to the Raft log that are in progress
	walRate          int          // if not 0, the number of WAL records that the machine can receive in a second
	missedTime       atomic.Int64 // the nanoseconds that the clocks missed while they were stopped
	tags             fsm.Tags
	lastReceiverExit string
	divergeReplay    bool // see maybeDivergeReplay
	// The next agent stops applying Raft log entries at this index, until applyGate is opened. Zero means no limit.
	stopAt uint64
}

func (w *World) byID(id fsm.NodeID) *machine {
	for _, m := range w.machines {
		if m.id == id {
			return m
		}
	}
	return nil
}

// addMachine creates a machine that is powered off.
func (w *World) addMachine(group fsm.GroupID) (*machine, error) {
	n := len(w.machines) + 1
	m := &machine{
		w: w, id: fsm.NodeID(fmt.Sprintf("00000000-0000-4000-8000-%012d", n)), name: fmt.Sprint("n", n), group: group,
		host: fmt.Sprint("n", n), pgHost: fmt.Sprint("p", n),
		rawRate: 1 + (w.rng.Float64()*2-1)*lease.Drift/1000, bootRate: 1 + (w.rng.Float64()*2-1)*0.02,
	}
	m.tags = w.randomTags(group)
	m.tags.ReplicateFrom = w.replicateFrom(m.name)
	m.server = &server{w: w, m: m, lineage: map[fsm.Timeline]fsm.Epoch{}, credentials: map[fsm.Epoch]bool{}}
	w.machines = append(w.machines, m)
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return nil, err
	}
	cert, err := w.ca.SignCSR(csr, string(m.id), m.name, time.Now())
	if err != nil {
		return nil, err
	}
	m.identity, err = transport.NewNodeTLS(cert, key, w.ca.CertPEM(), 1)
	return m, err
}

func (m *machine) node() fsm.Node {
	if m.group == fsm.NoGroup {
		return fsm.Node{ID: m.id, Name: m.name, Group: m.group, Peer: m.host + ":7400", Protocol: fsm.Protocol}
	}
	return fsm.Node{
		ID: m.id, Name: m.name, Group: m.group, Peer: m.host + ":7400", Postgres: m.pgHost + ":5432",
		Protocol: fsm.Protocol, Tags: m.tags, Zone: m.zone(),
	}
}

// clock reads both clocks, which have different offsets and rates.
func (m *machine) clock() lease.Stamp {
	e := float64(time.Since(m.w.startTime) - time.Duration(m.missedTime.Load()))
	return lease.Stamp{Raw: time.Hour + time.Duration(e*m.rawRate), Boot: 2*time.Hour + time.Duration(e*m.bootRate)}
}

// gate blocks the goroutines of a process at their next step while it is shut, as SIGSTOP would.
type gate struct {
	mu       sync.Mutex
	closed   chan struct{}
	openedAt time.Time // when the gate was last opened after it had been shut
}

func (g *gate) pass() {
	for {
		g.mu.Lock()
		c := g.closed
		g.mu.Unlock()
		if c == nil {
			return
		}
		<-c
	}
}

func (g *gate) isOpen() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.closed == nil
}

func (g *gate) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed == nil {
		g.closed = make(chan struct{})
	}
}

func (g *gate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed != nil {
		close(g.closed)
		g.closed, g.openedAt = nil, time.Now()
	}
}

// process is one run of the agent with its Raft peer.
type process struct {
	m          *machine
	startedAt  time.Time
	gate       gate
	applyGate  gate // delays the application of log entries
	diskGate   gate // delays writes to the Raft log
	node       *consensus.Node
	agent      *agent.Agent // nil on an arbiter
	leader     *leader.Leader
	leads      atomic.Bool
	staleState atomic.Pointer[fsm.State] // see stallApply
	stopAt     uint64                    // see machine
	lead       atomic.Pointer[leadership]
	ctx        context.Context
	client     *transport.Client
	cancel     context.CancelFunc
	done       chan struct{}
}

// startAgent starts the agent's process. If first is not nil, it also bootstraps the cluster.
func (m *machine) startAgent(first *fsm.Bootstrap) error {
	w := m.w
	if m.stopAt != 0 { // A node shows a half-replayed log only if a power failure has lost its applied index.
		_ = os.Remove(m.watermarkFile())
	}
	p := &process{m: m, startedAt: time.Now(), done: make(chan struct{}), stopAt: m.stopAt}
	m.stopAt = 0
	log := slog.New(traceHandler{w: w, node: m.name})
	network := w.net.Host(m.host)
	mux, err := transport.Listen(network, m.host+":7400", transport.ServerConfig{Identity: m.identity})
	if err != nil {
		return err
	}
	dialer := &transport.Dialer{Network: network, Identity: m.identity, Timeout: 2 * time.Second}
	rpc := transport.NewRPCServer(nil)
	p.client = transport.NewClient(dialer)
	seeds := map[fsm.NodeID]string{}
	for _, o := range w.machines {
		seeds[o.id] = o.host + ":7400"
	}
	p.leader = leader.New(leader.Config{
		Recruiter: recruiter{p}, CopyWAL: recruiter{p}.CopyWAL, Planner: planner{p}, Log: log,
	})
	p.node, err = consensus.Open(consensus.Config{
		ID: m.id, Name: m.name, Advertise: m.host + ":7400", Dir: m.raftDir(), Seeds: seeds,
		Mux: mux, Dialer: dialer, RPC: rpc,
		Client: p.client, Clock: p.leaderClock, Log: log, OnChange: p.onStateChange, OnWrite: p.writeRaftLog,
		OnConfirm:       p.leader.StateConfirmed,
		CountDiskWrites: p.countRaftDiskWrites,
		WatermarkFile:   m.watermarkFile(),
		Lead: func(ctx context.Context, l consensus.Leadership) {
			if m.group == fsm.NoGroup {
				return
			}
			p.lead.Store(&leadership{l, p})
			p.leads.Store(true)
			defer p.leads.Store(false)
			p.leader.Run(ctx, leadership{l, p})
		},
	})
	if err != nil {
		return errors.Join(err, mux.Close())
	}
	if first != nil {
		if err := p.node.Bootstrap(*first); err != nil {
			return err
		}
	}
	w.mu.Lock()
	if m.sentinel == nil || m.sentinel.dead {
		m.sentinel = newSentinel(m)
	}
	w.mu.Unlock()
	if m.group == fsm.NoGroup {
		arbiter := agent.Arbiter{Self: m.id, Control: control{p}, Log: log}
		p.run(mux, rpc, arbiter.Run)
		return nil
	}
	pg := executor{m.server, &p.gate}
	p.agent = agent.New(agent.Config{
		Observer: pg, Recorder: pg, Configurator: pg, Rebuilder: pg, Replayer: pg, Promoter: pg, Slots: pg,
		Shutdown: pg, TerminateWALSenders: pg.EndSenders, RepairRoles: pg.RepairRoles,
		Probe: pg.Probe, CheckDisks: pg.Disks, Converter: pg, ReadActivity: pg.ReadActivity,
		Self: m.id, Control: control{p}, Sentinel: sentinelClient{m, &p.gate}, Peers: control{p},
		Clock: func() lease.Stamp { p.gate.pass(); return m.clock() }, Log: log, Hooks: &hooks.Runner{},
	})
	onRecruit := func(ctx context.Context, _ transport.Peer, req recruitRequest) (decide.Recruit, error) {
		p.gate.pass()
		return p.agent.Recruit(ctx, req.Epoch)
	}
	onPledge := func(ctx context.Context, _ transport.Peer, r decide.PledgeRequest) (struct{}, error) {
		p.gate.pass()
		return struct{}{}, p.agent.Pledge(ctx, r)
	}
	onProbe := func(ctx context.Context, _ transport.Peer, req probeRequest) (decide.Probe, error) {
		return p.probe(ctx, req)
	}
	onCopyWAL := func(ctx context.Context, _ transport.Peer, from decide.Recruit) (decide.Recruit, error) {
		return p.copyWAL(ctx, from)
	}
	transport.Register(rpc, "recruit", onRecruit)
	transport.Register(rpc, "copy-wal", onCopyWAL)
	transport.Register(rpc, agent.Pledge.Name, onPledge)
	transport.Register(rpc, agent.RenewReadLease.Name, p.onReadLeaseRequest)
	transport.Register(rpc, "probe", onProbe)
	p.run(mux, rpc, p.agent.Run)
	return nil
}

func (p *process) run(mux *transport.Mux, rpc *transport.RPCServer, loop func(context.Context) error) {
	ctx, cancel := context.WithCancel(p.m.w.ctx)
	p.ctx, p.cancel = ctx, cancel
	w := p.m.w
	w.mu.Lock()
	p.m.agent = p
	w.logfLocked("%s: agent started", p.m.name)
	w.mu.Unlock()
	w.background.Go(func() {
		var wg sync.WaitGroup
		wg.Go(func() { _ = rpc.Serve(mux.Listener(transport.KindRPC)) })
		wg.Go(func() { _ = loop(ctx) })
		err := p.node.Run(ctx)
		if err != nil && ctx.Err() == nil {
			w.logf("%s: consensus stopped: %v", p.m.name, err)
		}
		cancel()
		if err := errors.Join(rpc.Close(), mux.Close(), p.node.Close()); err != nil {
			w.logf("%s: %v", p.m.name, err)
		}
		p.client.Close()
		wg.Wait()
		close(p.done)
	})
}

// kill terminates the agent's process like kill -9. Its network connections are cut first.
func (p *process) kill() {
	p.m.w.logf("%s: agent killed", p.m.name)
	p.m.w.net.CloseAll(p.m.host)
	p.m.w.net.Kill(p.m.host)
	voters := p.countVoters()
	p.cancel()
	p.gate.open()
	p.applyGate.open()
	p.diskGate.open()
	<-p.done
	p.m.w.mu.Lock()
	p.m.agent = nil
	p.m.votersAtKill = voters
	p.m.w.mu.Unlock()
}

// compareEvery is the interval, in Raft log entries, at which the states of all nodes are compared byte for byte.
const compareEvery = 64

// onStateChange checks the invariants after each Raft log entry, and notifies the agent and the leader.
func (p *process) onStateChange(prev, next *fsm.State) {
	p.awaitApplyGate(next)
	w := p.m.w
	w.mu.Lock()
	if err := fsmtest.CheckInvariants(prev, next); err != nil && prev.Index > 0 && next.Index-prev.Index < 5 {
		w.violate("%s: entry %d: %v", p.m.name, next.Index, err)
	}
	if next.Index%compareEvery == 0 {
		b, _ := json.Marshal(next)
		if had, ok := w.states[next.Index]; ok && had != string(b) {
			w.violate("%s: the state after entry %d differs from another node's:\n%s\n%s", p.m.name, next.Index, b, had)
		}
		w.states[next.Index] = string(b)
	}
	w.markAsyncGroups(next)
	w.trackProtection(next)
	w.watchers = slices.DeleteFunc(w.watchers, func(seen func(*fsm.State) bool) bool { return seen(next) })
	w.mu.Unlock()
	if p.agent != nil {
		p.agent.StateChanged(prev, next)
	}
	p.leader.StateChanged(prev, next)
}

// control implements agent.Control.
type control struct{ p *process }

func (c control) State() *fsm.State { c.p.gate.pass(); return c.p.agentState(c.p.node.State()) }

func (c control) Submit(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	c.p.gate.pass()
	defer c.p.gate.pass()
	if r, ok := cmd.(fsm.Release); ok && c.p.m.w.isRemoved(ruleEpoch) {
		return c.p.releaseAny(ctx, r)
	}
	return c.p.node.Submit(ctx, cmd)
}

func (c control) Read(ctx context.Context) (*fsm.State, error) {
	c.p.gate.pass()
	defer c.p.gate.pass()
	return c.p.node.Read(ctx)
}

func (c control) Keepalive(ctx context.Context, b lease.Keepalive) (lease.KeepaliveAnswer, error) {
	c.p.gate.pass()
	defer c.p.gate.pass()
	if impostor := c.p.m.impostor.Load(); impostor != nil {
		_, _ = c.p.node.Keepalive(ctx, impostor.replaceKeepalive(b))
		return lease.KeepaliveAnswer{}, errors.New("the answer went to the copy of this host")
	}
	b = c.p.mutateKeepalive(b)
	a, err := c.p.node.Keepalive(ctx, b)
	return c.p.mutateKeepaliveAnswer(b, a), err
}

func (c control) SinceLeaderContact() time.Duration {
	c.p.gate.pass()
	return c.p.node.Status().LastContact
}

// CompareWAL copies a member's data directory over the network, and looks for this node's last record in it.
func (c control) CompareWAL(ctx context.Context, member fsm.Node, _ fsm.Timeline) error {
	m := c.p.m
	got, err := executor{s: m.server, g: &c.p.gate}.fetch(ctx, member, c.p.node.State().Groups[m.group].Epoch)
	c.p.gate.pass()
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	if err == nil && !got.dir.contains(m.server.dir) {
		return agent.ErrWALMismatch
	}
	return err
}

// PingPostgres probes a member's port.
func (c control) PingPostgres(ctx context.Context, member fsm.Node) error {
	result, err := c.p.probe(ctx, probeRequest{member.ID})
	if result.Dead {
		return errors.New("the port does not answer")
	}
	return err
}

// RequestPledge asks a member by RPC.
func (c control) RequestPledge(ctx context.Context, to fsm.Node, r decide.PledgeRequest) error {
	c.p.gate.pass()
	defer c.p.gate.pass()
	return c.p.client.Call(ctx, to.Peer, string(to.ID), agent.Pledge.Name, r, &struct{}{})
}

type leadership struct {
	consensus.Leadership
	p *process
}

func (l leadership) State() *fsm.State { return l.p.leaderState(l.Leadership.State()) }

func (l leadership) Term() uint64 { return l.Leadership.Term }

func (l leadership) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return l.Propose(ctx, c)
}

type recruitRequest struct {
	Epoch fsm.Epoch `json:"epoch"`
}

type recruiter struct{ p *process }

func (r recruiter) Recruit(ctx context.Context, to fsm.Node, e fsm.Epoch) (rec decide.Recruit, err error) {
	r.p.gate.pass()
	defer r.p.gate.pass()
	if answer, isCopy := r.p.m.w.answerAsCopy(to, r.p.node.State()); isCopy {
		return answer, nil
	}
	if to.ID == r.p.m.id {
		return r.p.agent.Recruit(ctx, e)
	}
	err = r.p.client.Call(ctx, to.Peer, string(to.ID), "recruit", recruitRequest{e}, &rec)
	return rec, err
}

func (r recruiter) CopyWAL(ctx context.Context, to fsm.Node, from decide.Recruit) (rec decide.Recruit, err error) {
	r.p.gate.pass()
	defer r.p.gate.pass()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if to.ID == r.p.m.id {
		return r.p.copyWAL(ctx, from)
	}
	err = r.p.client.Call(ctx, to.Peer, string(to.ID), "copy-wal", from, &rec)
	return rec, err
}

// copyWAL appends the WAL of another member that has answered in the election, and answers again.
func (p *process) copyWAL(ctx context.Context, from decide.Recruit) (decide.Recruit, error) {
	p.gate.pass()
	return p.agent.RecruitAfter(ctx, from.Promise, func(ctx context.Context, _ decide.Recruit) error {
		w := p.m.w
		w.mu.Lock()
		defer w.mu.Unlock()
		source, server := w.byID(from.Node), p.m.server.proc
		if !source.isRunning() || !w.net.connects(p.m, source) || source.server.dir == nil || server == nil {
			return errGone
		}
		own, other := p.m.server.dir, source.server.dir.clone()
		defer server.cond.Broadcast()
		return server.write(ctx, func() {
			if other.tl == own.tl && lsn(len(other.wal)) == from.LSN && other.contains(own) {
				own.append(other.wal[len(own.wal):], nil)
			}
		})
	})
}

type probeRequest struct {
	Primary fsm.NodeID `json:"primary"`
}

func (r recruiter) Probe(ctx context.Context, to, primary fsm.Node) (pr decide.Probe, err error) {
	r.p.gate.pass()
	defer r.p.gate.pass()
	if to.ID == r.p.m.id {
		return r.p.probe(ctx, probeRequest{primary.ID})
	}
	err = r.p.client.Call(ctx, to.Peer, string(to.ID), "probe", probeRequest{primary.ID}, &pr)
	return pr, err
}

// probe connects to the primary's port and waits for any response. A frozen server does not respond.
func (p *process) probe(ctx context.Context, req probeRequest) (decide.Probe, error) {
	p.gate.pass()
	w := p.m.w
	w.mu.Lock()
	o := w.byID(req.Primary)
	w.mu.Unlock()
	pctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	c, err := w.net.Host(p.m.pgHost).Dial(pctx, o.pgHost+":5432")
	if err == nil {
		defer func() { _ = c.Close() }()
		err = w.send(c, hello{kind: "probe"})
		if err == nil {
			_, err = w.receive(c, 500*time.Millisecond)
		}
	}
	p.gate.pass()
	if err != nil {
		isClosed := c == nil && pctx.Err() == nil
		return decide.Probe{Dead: true, Closed: isClosed, Finding: fsm.ReasonPortError.With(err)}, nil
	}
	return decide.Probe{Finding: fsm.ReasonPortAnswers.With()}, nil
}

// traceHandler is a slog handler that writes to the trace.
type traceHandler struct {
	w     *World
	node  string
	attrs string
}

func (l traceHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}

func (l traceHandler) Handle(_ context.Context, r slog.Record) error {
	text := l.attrs
	r.Attrs(func(a slog.Attr) bool { text += fmt.Sprintf(" %s=%v", a.Key, a.Value); return true })
	l.w.logf("%s: [%s] %s%s", l.node, r.Level, r.Message, text)
	return nil
}

func (l traceHandler) WithAttrs(as []slog.Attr) slog.Handler {
	for _, a := range as {
		l.attrs += fmt.Sprintf(" %s=%v", a.Key, a.Value)
	}
	return l
}

func (l traceHandler) WithGroup(string) slog.Handler { return l }
