package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

func epochN(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

// fixture is one agent whose dependencies are fakes. The fakes record every call, in order.
type fixture struct {
	isDiskFull bool // A clone does not fit beside the old data.

	sentinelEvents poll.Signal

	t     *testing.T
	agent *Agent
	began time.Time
	stop  context.CancelFunc
	done  chan error

	advertised fsm.Node // optional

	mu                 sync.Mutex
	calls              []string
	callTimes          map[string][]time.Duration // by the first word of the call
	state              *fsm.State
	obs                Observation
	local              decide.Local
	sentinel           decide.Sentinel
	stoppedCleanly     bool
	sentinelGone       bool
	sentinelSilent     bool
	leaderSilent       bool
	hooks              map[string]func(ctx context.Context) error // by the first word of the call
	renewIn            time.Duration                              // in the answers to keepalives
	keepalives         []lease.Keepalive
	sinceLeaderContact time.Duration
	answerPledge       func(fsm.Node, decide.PledgeRequest) error
	rememberedEpoch    fsm.Epoch
	probe              func(ctx context.Context, primary bool, connected func()) fsm.HealthCheck // optional
	disks              []fsm.Disk
	diskBlocked        chan struct{} // If not nil, Local blocks until it is closed.
	createdSlots       []string      // The slots that ReconcileSlots reports as created.

	listBackends  func() []int // nil if the server has no backends
	checkpointing bool         // the answer of WritesShutdownCheckpoint
	present       []fsm.NodeID // the members that the leader sees

	isFrozen    atomic.Bool // PostgreSQL is suspended.
	leaderLease *fsm.Lease  // If not nil, it replaces the state's lease in the leader's answers.
}

// startState returns a state with nodes a and b in group 0. Node a is the open primary of epoch 1 on timeline 2, and
// has no synchronous standby.
func startState() *fsm.State {
	s := fsm.NewState()
	s.Index = 1
	s.Cluster.Settings = fsm.DefaultSettings()
	for _, id := range []fsm.NodeID{"a", "b"} {
		s.Nodes[id] = fsm.Node{ID: id, Name: string(id), Postgres: string(id) + ":1", Peer: string(id) + ":2"}
	}
	s.Groups[0] = fsm.Group{
		Mode: fsm.Quorum, SystemID: "sys", LastHolder: "a", Epoch: epochN(1),
		Lease: fsm.Lease{Holder: "a", Instance: "i", Epoch: epochN(1), TTL: 5 * time.Second},
		Sync:  fsm.SyncState{Sets: []fsm.SyncSet{{}}, Confirmed: epochN(1)},
		Grants: []fsm.Grant{
			{Holder: "a", Timeline: 1}, {Epoch: epochN(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 50},
		},
	}
	return s
}

// asPrimary sets the fixture up as node a, an idle primary.
func asPrimary(b *fixture) {
	b.sentinel = decide.Sentinel{Postmaster: 1, Primary: true, Epoch: epochN(1)}
	b.rememberedEpoch = epochN(1)
	b.local = decide.Local{
		HasData: true, SystemID: "sys", Promise: epochN(1), Lineage: map[fsm.Timeline]fsm.Epoch{1: {}, 2: epochN(1)},
	}
	b.obs = Observation{
		PG:   decide.Postgres{Reachable: true, Timeline: 2, LSN: 100},
		Conf: decide.Conf{Phase: decide.Open, Epoch: epochN(1), Access: b.state.Addresses()},
	}
}

// asStandby sets the fixture up as node b, an idle standby that follows a.
func asStandby(b *fixture) {
	asPrimary(b)
	b.sentinel, b.rememberedEpoch = decide.Sentinel{Postmaster: 1}, fsm.Epoch{}
	b.obs.PG.InRecovery, b.obs.PG.Streaming = true, true
	b.obs.Conf.Upstream = "a"
}

// withAgent calls prepare, starts an agent for node self in a synctest bubble, and calls body.
func withAgent(t *testing.T, self fsm.NodeID, prepare func(*fixture), body func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(context.Background())
		b := &fixture{
			sentinelEvents: poll.NewSignal(),
			t:              t, began: time.Now(), stop: stop, done: make(chan error, 1), state: startState(),
			callTimes: map[string][]time.Duration{}, hooks: map[string]func(context.Context) error{},
		}
		prepare(b)
		pg := fakePostgres{b}
		b.agent = New(Config{
			Observer: pg, Recorder: pg, Configurator: pg, Rebuilder: pg, Replayer: pg, Promoter: pg, Slots: pg,
			Shutdown: pg, TerminateWALSenders: pg.EndSenders, RepairRoles: pg.RepairRoles,
			TerminateConsumers: func(ctx context.Context, pids []int) error { return pg.call(ctx, "expel %v", pids) },
			Probe:              pg.Probe, CheckDisks: pg.Disks, Converter: fakeConverter{fixture: b},
			Self: self, Control: fakeControl{b}, Peers: fakePeers{b}, Sentinel: &fakeSentinel{b},
			Clock: func() lease.Stamp { return lease.Stamp{Raw: time.Since(b.began), Boot: time.Since(b.began)} },
			Log:   slog.New(slog.DiscardHandler), Hooks: noHooks{}, Advertised: b.advertised,
		})
		go func() { b.done <- b.agent.Run(ctx) }()
		defer func() {
			stop()
			<-b.done
		}()
		body(b)
	})
}

// update calls f to change the fixture, and wakes the agent.
func (b *fixture) update(f func()) {
	synctest.Wait() // The agent must not see half of the change.
	b.mu.Lock()
	before := b.sentinel
	f()
	if b.sentinel.Primary != before.Primary || b.sentinel.Postmaster != before.Postmaster || b.sentinelGone {
		b.sentinelEvents.Notify()
	}
	b.mu.Unlock()
	b.agent.StateChanged(fsm.NewState(), b.state)
}

// updateGroup replaces the state by a copy in which f has changed the group.
func (b *fixture) updateGroup(f func(*fsm.Group)) {
	s := *b.state
	s.Groups = maps.Clone(s.Groups)
	g := s.Groups[0]
	g.Grants = slices.Clone(g.Grants)
	f(&g)
	s.Groups[0] = g
	s.Index++
	b.state = &s
}

func (b *fixture) call(ctx context.Context, format string, args ...any) error {
	name := fmt.Sprintf(format, args...)
	b.mu.Lock()
	b.calls = append(b.calls, name)
	action, _, _ := strings.Cut(name, " ")
	b.callTimes[action] = append(b.callTimes[action], time.Since(b.began))
	hook := b.hooks[action]
	b.mu.Unlock()
	if hook != nil {
		return hook(ctx)
	}
	return ctx.Err()
}

func (b *fixture) count(action string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.callTimes[action])
}

// assertOrder checks that the wanted calls were made in this order. Other calls may come between them.
func (b *fixture) assertOrder(want ...string) {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	rest := b.calls
	for _, w := range want {
		i := slices.IndexFunc(rest, func(c string) bool { return strings.HasPrefix(c, w) })
		if i < 0 {
			b.t.Fatalf("%q is missing or too early in:\n%s", w, strings.Join(b.calls, "\n"))
		}
		rest = rest[i+1:]
	}
}

// hang is a hook that blocks until its context ends.
func hang(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

type fakeControl struct{ *fixture }

func (c fakeControl) State() *fsm.State {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

func (c fakeControl) Read(ctx context.Context) (*fsm.State, error) {
	return c.State(), c.call(ctx, "read")
}

func (c fakeControl) Submit(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	return fsm.Result{OK: true, Index: c.State().Index + 1}, c.call(ctx, "submit-%s %+v", cmd.Kind(), cmd)
}

func (c fakeControl) SinceLeaderContact() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sinceLeaderContact
}

type fakePeers struct{ *fixture }

func (p fakePeers) CompareWAL(ctx context.Context, member fsm.Node, _ fsm.Timeline) error {
	return p.call(ctx, "compare %s", member.ID)
}

func (fakePeers) PingPostgres(context.Context, fsm.Node) error { return nil }

func (p fakePeers) RequestPledge(ctx context.Context, to fsm.Node, r decide.PledgeRequest) error {
	if err := p.call(ctx, "pledge %s %s %s", to.ID, r.Epoch, r.Length); err != nil {
		return err
	}
	p.mu.Lock()
	answer := p.answerPledge
	p.mu.Unlock()
	if answer == nil {
		return errSilent
	}
	return answer(to, r)
}

func (p fakePeers) RequestReadLease(ctx context.Context, to fsm.Node, _ decide.ReadLeaseRequest) error {
	return p.call(ctx, "read-lease-%s", to.ID)
}

func (c fakeControl) Keepalive(ctx context.Context, b lease.Keepalive) (lease.KeepaliveAnswer, error) {
	c.mu.Lock()
	c.keepalives = append(c.keepalives, b)
	l, isSilent, present, renewIn := c.state.Groups[0].Lease, c.leaderSilent, c.present, c.renewIn
	l = *cmp.Or(c.leaderLease, &l)
	c.mu.Unlock()
	if isSilent {
		return lease.KeepaliveAnswer{}, hang(ctx)
	}
	nextIn, readLeaseTTL := time.Second, time.Duration(0)
	if l.Holder == b.Node {
		nextIn /= 2
	}
	if l.Holder == b.Node && !l.Revoked {
		readLeaseTTL = decide.ReadLeaseTTL(fsm.DefaultSettings())
	}
	return lease.KeepaliveAnswer{
		Held: l.Holder == b.Node && l.Instance == b.Instance && l.Epoch == b.Epoch, Lease: l, Index: 1,
		NextIn: nextIn, RenewIn: renewIn, Present: present, ReadLeaseTTL: readLeaseTTL,
	}, c.call(ctx, "keepalive")
}

type fakePostgres struct{ *fixture }

func (p fakePostgres) Observe(context.Context, Topology) Observation {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.obs
}

func (p fakePostgres) Local() (decide.Local, error) {
	p.mu.Lock()
	block := p.diskBlocked
	p.mu.Unlock()
	if block != nil {
		<-block
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.local
	l.Lineage = maps.Clone(l.Lineage)
	return l, nil
}

func (p fakePostgres) InitDB(ctx context.Context) error { return p.call(ctx, "initdb") }
func (p fakePostgres) IdentifySystem(ctx context.Context) (string, fsm.Timeline, error) {
	return "sys", 1, p.call(ctx, "identify")
}

func (p fakePostgres) Clone(ctx context.Context, from RebuildSource, how CloneOptions) error {
	if how.OneCopy || p.isDiskFull && how.MayDeleteOld {
		if how.BeforeDelete != nil {
			if err := how.BeforeDelete(ctx); err != nil {
				return err
			}
		}
		_ = p.call(ctx, "delete-old")
	}
	return p.call(ctx, "clone %s %s prefix=%v", from.Node.ID, from.Epoch, how.IsOldDataRedundant)
}

func (p fakePostgres) CheckCloneSpace(ctx context.Context, n fsm.Node, _ CloneOptions) error {
	return p.call(ctx, "check-space %s", n.ID)
}

func (fakePostgres) ListMissingSlots(context.Context, Topology) ([]string, error) { return nil, nil }

func (p fakePostgres) ReconcileSlots(ctx context.Context, r Topology, primary fsm.Node) ([]fsm.Command, error) {
	var results []fsm.Command
	for _, name := range p.createdSlots {
		results = append(results, fsm.SlotCreated{Group: r.Group.ID, Name: name})
	}
	return results, p.call(ctx, "keep-slots %s of %s absent=%v", r.Self, primary.ID, r.Absent)
}

func (p fakePostgres) PreparePromotion(ctx context.Context, _ Topology) error {
	return p.call(ctx, "drop-unready")
}

func (p fakePostgres) WritesShutdownCheckpoint(context.Context) bool { return p.checkpointing }

// CountWakeups lets the process with the PID busySender work all the time.
func (p fakePostgres) CountWakeups(pid int) uint64 {
	if pid != busySender {
		return 1
	}
	return uint64(time.Now().UnixNano())
}

const busySender = 77

func (p fakePostgres) ListBackends() []int {
	if p.listBackends == nil {
		return nil
	}
	return p.listBackends()
}

func (p fakePostgres) CopyProgress() (copied, size int64) { return 0, 0 }

func (p fakePostgres) Rewind(ctx context.Context, _ Topology, from RebuildSource, _ fsm.LSN) error {
	return p.call(ctx, "rewind %s %s", from.Node.ID, from.Epoch)
}

func (p fakePostgres) Configure(ctx context.Context, _ Topology, c decide.Conf) error {
	err := p.call(ctx, "configure %s from=%s %s", c.Phase, c.Upstream, c.Epoch)
	if err == nil {
		p.mu.Lock()
		p.obs.Conf = c
		p.mu.Unlock()
	}
	return err
}

func (p fakePostgres) PrepareStart(ctx context.Context, _ Topology, c decide.Conf) error {
	return p.call(ctx, "prepare %s", c.Phase)
}

func (p fakePostgres) RepairRoles(ctx context.Context) error { return p.call(ctx, "repair roles") }

func (p fakePostgres) PromiseEpoch(ctx context.Context, _ Topology, e fsm.Epoch) error {
	err := p.call(ctx, "promise %s", e)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.local.Promise = e
	return err
}

func (p fakePostgres) FindWALEnd(ctx context.Context) (WALEnd, error) {
	p.mu.Lock()
	end := WALEnd{Timeline: p.obs.PG.Timeline, LSN: p.obs.PG.LSN, ReplayBlocker: p.obs.PG.ReplayObstacle}
	end.HostFault = p.obs.Conditions.Find(fsm.CollationMismatch)
	p.mu.Unlock()
	return end, p.call(ctx, "flushed")
}

func (p fakePostgres) UnblockReplay(ctx context.Context) error { return p.call(ctx, "unblock-replay") }

func (p fakePostgres) SetLineage(epochs map[fsm.Timeline]fsm.Epoch) error {
	p.mu.Lock()
	p.local.Lineage = maps.Clone(p.local.Lineage)
	maps.Copy(p.local.Lineage, epochs)
	p.mu.Unlock()
	var text []string
	for _, tl := range slices.Sorted(maps.Keys(epochs)) {
		text = append(text, fmt.Sprintf("%d=%s", tl, epochs[tl]))
	}
	return p.call(context.Background(), "lineage %s", strings.Join(text, " "))
}

func (p fakePostgres) SetPledge(length time.Duration) error {
	p.mu.Lock()
	p.local.Pledge = length
	p.mu.Unlock()
	return p.call(context.Background(), "set-pledge %s", length)
}

func (fakePostgres) TrimWAL(context.Context, fsm.Timeline, fsm.LSN) error { return nil }

func (p fakePostgres) InstallRestoredCopy(context.Context, string) error {
	return p.call(context.Background(), "install-restored")
}

func (p fakePostgres) SetMaintenanceIndex(maintenance uint64) error {
	p.mu.Lock()
	p.local.MaintenanceNumber = maintenance
	p.mu.Unlock()
	return p.call(context.Background(), "set-maintenance %d", maintenance)
}

func (p fakePostgres) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	return 3, 2, 100, p.call(ctx, "promoted")
}

func (p fakePostgres) FindTimelineFork(ctx context.Context, tl fsm.Timeline) (fsm.Timeline, fsm.LSN, error) {
	return tl - 1, 100, p.call(ctx, "origin %d", tl)
}

func (p fakePostgres) AppliedConf() decide.Conf {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.obs.Conf
}

func (p fakePostgres) ReadShutdownState(ctx context.Context) (fsm.Timeline, fsm.LSN, bool, error) {
	err := p.call(ctx, "ended")
	return 2, 99, p.stoppedCleanly, err
}

func (p fakePostgres) EndSenders(ctx context.Context) error { return p.call(ctx, "end senders") }

func (p fakePostgres) EnsureMemberSlots(ctx context.Context, _ Topology) error {
	return p.call(ctx, "slots")
}
func (p fakePostgres) ActivateSyncCommit(ctx context.Context) error { return p.call(ctx, "arm") }
func (p fakePostgres) PassSyncBarrier(ctx context.Context, _ Topology, _ decide.Conf) error {
	return p.call(ctx, "barrier")
}

func (p fakePostgres) MakeFirstCommit(ctx context.Context, e fsm.Epoch) error {
	return p.call(ctx, "commit %s", e)
}

func (p fakePostgres) Probe(ctx context.Context, primary bool, connected func()) fsm.HealthCheck {
	p.mu.Lock()
	try := p.probe
	p.mu.Unlock()
	if try == nil {
		connected()
		return fsm.HealthCheck{Connected: true}
	}
	return try(ctx, primary, connected)
}

func (p fakePostgres) Disks(bool) []fsm.Disk {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.disks
}

func (s *fakeSentinel) IsPostmasterFrozen() bool { return s.isFrozen.Load() }

func (s *fakeSentinel) SuspendServer() error {
	s.isFrozen.Store(true)
	return s.call(context.Background(), "suspend")
}

func (s *fakeSentinel) ResumeServer() error {
	s.isFrozen.Store(false)
	return s.call(context.Background(), "resume")
}

func (s *fakeSentinel) ResumeServerForShutdown() error {
	s.isFrozen.Store(false)
	return s.call(context.Background(), "resume-for-shutdown")
}

func (p fakePostgres) EnsureRolesAndDatabases(ctx context.Context, _ Topology) error {
	return p.call(ctx, "ensure-roles")
}

type fakeSentinel struct {
	*fixture
}

var errSilent = errors.New("no answer")

func (s *fakeSentinel) Instance() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return "i" + strings.Repeat("'", len(s.callTimes["reset"]))
}

func (s *fakeSentinel) Ping(ctx context.Context) (decide.Sentinel, error) {
	s.mu.Lock()
	st, gone, silent := s.sentinel, s.sentinelGone, s.sentinelSilent
	s.mu.Unlock()
	switch {
	case gone:
		return st, ErrSentinelGone
	case silent:
		<-ctx.Done()
		return st, errSilent
	}
	st.Connected = true
	return st, nil
}

func (s *fakeSentinel) RememberedDeadline() (fsm.Epoch, lease.Stamp, bool) {
	d := lease.UsableDuration(5 * time.Second)
	return s.rememberedEpoch, lease.Stamp{Raw: d, Boot: d}, !s.rememberedEpoch.IsZero()
}

func (s *fakeSentinel) Start(ctx context.Context) error { return s.call(ctx, "start") }
func (s *fakeSentinel) Stop(ctx context.Context, immediate bool) error {
	err := s.call(ctx, "stop immediate=%v", immediate)
	if err == nil {
		s.mu.Lock()
		s.sentinel.Postmaster, s.sentinel.Primary = 0, false
		s.mu.Unlock()
	}
	return err
}

func (s *fakeSentinel) Promote(ctx context.Context, e fsm.Epoch) error {
	err := s.call(ctx, "promote %s", e)
	if err == nil {
		s.mu.Lock()
		s.sentinel.Primary, s.sentinel.Epoch = true, e
		s.obs.PG.InRecovery, s.obs.PG.Timeline = false, 3
		s.mu.Unlock()
		s.sentinelEvents.Notify()
	}
	return err
}

func (s *fakeSentinel) Adopt(ctx context.Context, e fsm.Epoch) error {
	return s.call(ctx, "adopt %s", e)
}

func (s *fakeSentinel) SuspendFencing(ctx context.Context) error {
	err := s.call(ctx, "suspend-fencing")
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sentinel.InMaintenance = err == nil
	return err
}

func (s *fakeSentinel) ResumeFencing(ctx context.Context, e fsm.Epoch, _ lease.Stamp) error {
	err := s.call(ctx, "resume-fencing %s", e)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sentinel.InMaintenance = s.sentinel.InMaintenance && err != nil
	return err
}

func (s *fakeSentinel) Replace(ctx context.Context) error { return s.call(ctx, "replace") }

func (s *fakeSentinel) RefuseEpoch(ctx context.Context, e fsm.Epoch) error {
	return s.call(ctx, "refuse-epoch %s", e)
}

func (s *fakeSentinel) SetDeadline(ctx context.Context, e fsm.Epoch, _ lease.Stamp) error {
	if _, err := s.Ping(ctx); err != nil {
		return err
	}
	return s.call(ctx, "deadline %s", e)
}
func (s *fakeSentinel) Events() <-chan struct{} { return s.sentinelEvents }
func (s *fakeSentinel) KillAndReplace(ctx context.Context) error {
	err := s.call(ctx, "reset")
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		s.sentinelGone, s.sentinelSilent, s.sentinel = false, false, decide.Sentinel{}
	}
	return err
}

func grantLeaseToB(b *fixture) {
	b.obs.PG.Streaming, b.obs.PG.ReplayComplete, b.obs.Conf = false, true, decide.Conf{Phase: decide.Closed}
	b.updateGroup(func(g *fsm.Group) {
		g.Epoch, g.LastHolder = epochN(2), "b"
		g.Lease = fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
		g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
	})
}

type noHooks struct{}

func (noHooks) PrePromote(context.Context, Topology, fsm.Epoch) error { return nil }
func (noHooks) BeforeStop(context.Context, Topology, fsm.ServerRole)  {}
func (noHooks) Notify(Topology, string, fsm.ServerRole, fsm.Epoch)    {}
func (noHooks) Drain(context.Context)                                 {}
