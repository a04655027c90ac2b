package agent

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// ErrRemoved ends Run when the node was taken out of the cluster for good.
var ErrRemoved = errors.New("this node was removed from the cluster permanently; its data directory is untouched: to join again, put its state directory and configuration file aside and use a new token")

// Config is what an agent is made of.
type Config struct {
	Self        fsm.NodeID
	Control     Control
	Postgres    Postgres
	Sentinel    Sentinel
	Clock       lease.Clock
	Hooks       Hooks // nil: none
	AfterReload bool  // it begins anew since its configuration was to be read again
	Peers       Peers // nil: no member can be asked, so there is no failsafe
	Log         *slog.Logger
	// OnDecision is told every decision whose rule differs from the one before.
	OnDecision func(decide.Plan)
	// OnRound is told of every round of the loop, at least one a second or two while it is healthy. It never blocks. nil: not wanted.
	OnRound func()
	// Expiring returns a condition if certificates expire soon. It never blocks, and it may be nil.
	Expiring func() fsm.Condition
	// IsSuperseded reports whether a newer incarnation has replaced this node's cluster. It never blocks. It may be nil.
	IsSuperseded func() bool
	// RecoveryProgress is how far a replay is while PostgreSQL accepts no connections, and where the local WAL ends; 0: unknown. It may be nil.
	RecoveryProgress func() (at, end fsm.LSN)
}

// Agent runs one node.
type Agent struct {
	cfg  Config
	wake chan struct{}

	lease    leaseTracker
	sentinel sentinelBox
	poke     chan struct{} // the state moved: a lease may wait for its first keepalive
	moved    chan struct{} // an entry was applied: for the job that waits for it
	news     chan struct{} // the report changed: the next keepalive is wanted soon
	opened   chan struct{} // PostgreSQL lets clients in, some of which wait for this: the next keepalive is wanted now

	recruits chan recruitCall
	restarts chan chan error
	reinits  chan reinitCall
	unfit    unfitBox
	pledge   *pledgeGuard
	failsafe failsafeBox
	stopping atomic.Int32                  // stops of PostgreSQL under way: what it refuses meanwhile is no sickness
	health   atomic.Pointer[fsm.Condition] // the fault that is reported
	jobs     chan jobDone
	equipped atomic.Pointer[equipment]
	removed  atomic.Bool // by the leader's word
	presence presenceBox

	cleanStart atomic.Pointer[cleanStart] // nil once that server has answered or was configured

	unrecordedOverride atomic.Pointer[fsm.Epoch] // see restoreSync; nil if every override is in the Raft log
	seenSyncResets     uint64                    // the highest Observation.SyncResets; only the loop uses it

	// Below: owned by the loop.
	job        *job
	obs        Observation
	backoff    time.Time
	failed     string // what failed last, and the job's name
	failedJob  string
	failures   int
	started    time.Time                // when a start of PostgreSQL last began
	starts     int                      // how many have begun since it last answered
	missing    map[fsm.NodeID]time.Time // when a standby was last seen streaming
	primaryAt  time.Time
	links      links
	route      routeTracker
	revision   revision
	tried      tried
	informed   bool // the newest state was asked for before the first start; only a job that starts PostgreSQL uses it
	lastRule   string
	restarting bool // PostgreSQL is stopped on request, to start again
	course     callbackTracker
	gauge      progressTracker

	view atomic.Pointer[Snapshot]
}

// Snapshot is what readers see of the loop: the newest decision and what it rested on.
type Snapshot struct {
	At            time.Time
	View          decide.View
	Plan          decide.Plan
	Report        fsm.Report
	SetAsidePaths []string   // what was set aside, and where
	Slots         []SlotSeen // replication slots
	Replay        Replay     // of a standby
	Decisions     []Decision // newest last
}

// Decision is one change of the deciding rule.
type Decision struct {
	At     time.Time `json:"at"`
	Rule   string    `json:"rule"`
	Name   string    `json:"name"`
	Reason string    `json:"reason"`
}

const pastDecisions = 50

// New makes an agent; Run starts it.
func New(cfg Config) *Agent {
	if cfg.Hooks == nil {
		cfg.Hooks = noHooks{}
	}
	if cfg.OnRound == nil {
		cfg.OnRound = func() {}
	}
	return &Agent{
		cfg: cfg, pledge: newPledgeGuard(), wake: make(chan struct{}, 1), poke: make(chan struct{}, 1), news: make(chan struct{}, 1), opened: make(chan struct{}, 1), moved: make(chan struct{}, 1),
		recruits: make(chan recruitCall), restarts: make(chan chan error), reinits: make(chan reinitCall), jobs: make(chan jobDone, 1), missing: map[fsm.NodeID]time.Time{}, course: callbackTracker{afterReload: cfg.AfterReload},
	}
}

// StateChanged tells the agent of every applied entry. It never blocks, and does not wake the loop for an entry that moves nothing.
func (a *Agent) StateChanged(prev, next *fsm.State) {
	nudge(a.moved)
	if fsm.Moved(prev, next) {
		nudge(a.wake)
		nudge(a.poke)
	}
}

// MarkRemoved tells the agent that the node was taken out for good, which its own copy of the state may never say.
func (a *Agent) MarkRemoved() {
	a.removed.Store(true)
	nudge(a.wake)
}

func nudge(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Snapshot is the newest decision, nil before the first.
func (a *Agent) Snapshot() *Snapshot { return a.view.Load() }

// Run drives the node until ctx ends or the node is removed. PostgreSQL keeps running: the sentinel is its parent.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	if e, until, ok := a.cfg.Sentinel.RememberedDeadline(); ok {
		a.lease.restore(a.cfg.Sentinel.Instance(), e, until)
	}
	a.present(nil)
	a.pledge.syncWithStore(a.cfg.Clock, a.cfg.Postgres)
	a.meet(ctx)
	wg.Go(func() { a.keepalives(ctx) })
	wg.Go(func() { a.heartbeat(ctx) })
	wg.Go(func() { a.keepFailsafe(ctx) })
	wg.Go(func() { a.examine(ctx) })
	wg.Go(func() { a.keepSlots(ctx) })
	err := a.loop(ctx)
	cancel()
	if a.job != nil {
		<-a.jobs
	}
	wg.Wait()
	return err
}

// meet waits for the sentinel's first answer: before it, nothing is known of a PostgreSQL that may be running. A sentinel that
// leaves the end of the lease it remembers unanswered counts as lost.
func (a *Agent) meet(ctx context.Context) {
	e, _, _ := a.cfg.Sentinel.RememberedDeadline()
	for ctx.Err() == nil {
		err := a.ping(ctx)
		if err == nil || errors.Is(err, ErrSentinelGone) || a.lease.timeLeft(a.cfg.Sentinel.Instance(), e, a.cfg.Clock()) <= 0 {
			return
		}
	}
}

// sentinelBox holds the last answer of the sentinel, and since when one is owed.
type sentinelBox struct {
	mu    sync.Mutex
	last  decide.Sentinel
	asked time.Time // when the oldest question without an answer was put; zero: none
}

func (b *sentinelBox) ask() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.asked.IsZero() {
		b.asked = time.Now()
	}
}

func (b *sentinelBox) put(s decide.Sentinel, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		if errors.Is(err, ErrSentinelGone) {
			b.last.Connected = false
		}
		return
	}
	s.Connected = true
	b.last, b.asked = s, time.Time{}
}

// ErrSentinelGone is returned by Sentinel methods when its process is gone, not merely slow.
var ErrSentinelGone = errors.New("the sentinel is gone")

func (b *sentinelBox) get() decide.Sentinel {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.last
	if !b.asked.IsZero() {
		s.Silent = time.Since(b.asked)
	}
	return s
}
