package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// wordTimeout bounds one question for a member's pledge.
const wordTimeout = time.Second

// Failsafe is what a node says of its own part in it.
type Failsafe struct {
	On         bool                  `json:"on"`               // the setting of its group, as this node knows it
	Active     bool                  `json:"active"`           // its primary is up on the pledges of the members, not on its lease
	Since      time.Time             `json:"since,omitzero"`   // Active
	Rule       string                `json:"rule,omitempty"`   // why it asks for pledges, or does not
	Name       string                `json:"name,omitempty"`   // of the rule
	Refusals   map[fsm.NodeID]string `json:"without,omitzero"` // members that did not pledge when last asked, and why
	PledgeLeft time.Duration         `json:"word_left_ns"`     // how long its own pledge to another primary is in force
}

// failsafeBox is what readers see of failsafe; its goroutine writes it.
type failsafeBox struct {
	mu  sync.Mutex
	now Failsafe
}

func (b *failsafeBox) get() Failsafe {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.now
}

func (b *failsafeBox) put(f Failsafe) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.now = f
}

// Failsafe is what this node says of its own part in it.
func (a *Agent) Failsafe() Failsafe {
	f := a.failsafe.get()
	f.PledgeLeft = max(a.pledge.timeLeft(a.cfg.Clock()), 0)
	return f
}

// keepFailsafe asks for pledges as long as the leader leaves keepalives unanswered, and forgets this node's own pledge when it is over.
func (a *Agent) keepFailsafe(ctx context.Context) {
	for {
		a.pledge.syncWithStore(a.cfg.Clock, a.cfg.Postgres)
		a.hold(ctx)
		t := time.NewTimer(a.interval() / 2)
		select {
		case <-ctx.Done():
			t.Stop()
			return
		case <-t.C:
		}
	}
}

// hold extends the lease by the pledges of all members, if the rules want it.
func (a *Agent) hold(ctx context.Context) {
	s := a.cfg.Control.State()
	self := s.Nodes[a.cfg.Self]
	g := s.Groups[self.Group]
	instance := a.cfg.Sentinel.Instance()
	e := g.Lease.Epoch
	asked := a.cfg.Clock()
	f := a.failsafe.get()
	rule := decide.Hold(decide.HoldView{
		Self: a.cfg.Self, State: s, Instance: instance, Sentinel: a.sentinel.get(), LeaseLeft: a.lease.timeLeft(instance, e, asked),
		Confirmed: a.lease.isConfirmed(instance, e, s.Index),
	})
	f.On, f.Rule, f.Name = g.Failsafe, rule.ID, rule.Name
	if rule.Ask {
		f.Refusals = a.askAll(ctx, s, decide.PledgeRequest{Group: g.ID, Holder: a.cfg.Self, Epoch: e, Length: g.Lease.TTL})
		if len(f.Refusals) == 0 {
			if until, moved := a.lease.extend(asked, a.cfg.Clock(), instance, e, g.Lease.TTL, membersOf(s, g.ID)); moved {
				a.renewed(ctx, e, until)
			}
		}
	}
	a.tellFailsafe(s, f, a.lease.byPledges(instance, e, a.cfg.Clock()))
}

// tellFailsafe publishes, and logs the begin, the end and what is in the way.
func (a *Agent) tellFailsafe(s *fsm.State, f Failsafe, active bool) {
	before := a.failsafe.get()
	without := refusals(s, f.Refusals)
	switch {
	case active && !before.Active:
		f.Active, f.Since = true, time.Now()
		a.cfg.Log.Warn("failsafe begins: no Raft leader answers, but every member of the group pledged not to become primary; the primary stays up")
	case !active && before.Active && a.sentinel.get().Primary && without == "":
		f.Active = false
		a.cfg.Log.Warn("failsafe ends: the Raft leader answers again", "lasted", time.Since(before.Since).String())
	case !active && before.Active:
		f.Active = false
		a.cfg.Log.Warn("failsafe ends: not every member pledged; the primary stops with its lease", "lasted", time.Since(before.Since).String(), "without", without)
	}
	if without != "" && !maps.Equal(f.Refusals, before.Refusals) {
		a.cfg.Log.Warn("failsafe: no Raft leader answers and not every member pledged: the primary stops at the end of its lease unless that changes", "without", without)
	}
	a.failsafe.put(f)
}

func refusals(s *fsm.State, without map[fsm.NodeID]string) string {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(without)) {
		parts = append(parts, s.Name(id)+": "+without[id])
	}
	return strings.Join(parts, "; ")
}

func membersOf(s *fsm.State, g fsm.GroupID) (ids []fsm.NodeID) {
	for _, n := range s.Members(g) {
		ids = append(ids, n.ID)
	}
	return ids
}

// askAll asks every other member, all at once, and returns those that did not pledge.
func (a *Agent) askAll(ctx context.Context, s *fsm.State, r decide.PledgeRequest) map[fsm.NodeID]string {
	ctx, cancel := context.WithTimeout(ctx, wordTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	without := map[fsm.NodeID]string{}
	for _, n := range s.Members(r.Group) {
		if n.ID == a.cfg.Self {
			continue
		}
		wg.Go(func() {
			err := errors.New("cannot be asked")
			if a.cfg.Peers != nil {
				err = a.cfg.Peers.RequestPledge(ctx, n, r)
			}
			if err != nil {
				mu.Lock()
				defer mu.Unlock()
				without[n.ID] = err.Error()
			}
		})
	}
	wg.Wait()
	return without
}

// Pledge answers a primary of this node's group that has no leader: nil is this node's pledge not to become primary for as long as asked.
// It is durable before it is given. The error says why not.
func (a *Agent) Pledge(ctx context.Context, r decide.PledgeRequest) error {
	received := a.cfg.Clock()
	if err := a.mayPledge(ctx, r); err != nil {
		return err
	}
	if err := a.pledge.give(received, r.Length, a.cfg.Postgres); err != nil {
		return err
	}
	return a.mayPledge(ctx, r) // what was ordered before is seen now; what comes later finds the pledge
}

func (a *Agent) mayPledge(ctx context.Context, r decide.PledgeRequest) error {
	local, err := a.cfg.Postgres.Local()
	if err != nil {
		return err
	}
	pctx, cancel := context.WithTimeout(ctx, decide.SentinelSilence)
	defer cancel()
	st, err := a.cfg.Sentinel.Ping(pctx)
	if err != nil {
		st = decide.Sentinel{}
	}
	rule, text := decide.MayPledge(decide.PledgeView{
		Self: a.cfg.Self, State: a.cfg.Control.State(), Hears: a.cfg.Control.SinceLeaderContact(), Local: local, Sentinel: st, Promoting: a.pledge.isPromoting(), Asked: r,
	})
	if !rule.Give {
		return errors.New(text)
	}
	return nil
}

// pledgeGuard keeps this node's pledge and promotions apart.
type pledgeGuard struct {
	disk chan struct{} // held by who writes; guards stored
	// stored is the length on disk.
	stored time.Duration

	mu        sync.Mutex
	word      lease.Pledge
	loaded    bool // what an earlier process wrote down counts
	promoting int  // promotions under way
}

func newPledgeGuard() *pledgeGuard { return &pledgeGuard{disk: make(chan struct{}, 1)} }

// pledgeStore is where a pledge outlives the process.
type pledgeStore interface {
	Local() (decide.Local, error)
	SetPledge(length time.Duration) error
}

// syncWithStore takes over what an earlier process gave, as if it were given now, and forgets what is over.
func (b *pledgeGuard) syncWithStore(clock lease.Clock, s pledgeStore) {
	b.disk <- struct{}{}
	defer func() { <-b.disk }()
	if !b.isLoaded() {
		local, err := s.Local()
		if err != nil {
			return // it binds until it can be read; the loop tells
		}
		b.stored = local.Pledge
		b.load(clock(), local.Pledge)
	}
	if b.stored > 0 && b.timeLeft(clock()) <= 0 && s.SetPledge(0) == nil {
		b.stored = 0
	}
}

func (b *pledgeGuard) isLoaded() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.loaded
}

func (b *pledgeGuard) load(now lease.Stamp, length time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.loaded = true
	if length > 0 {
		b.word.Give(now, length)
	}
}

// give binds this node. Before it returns the length is on disk: a process that begins later counts it from its own beginning.
func (b *pledgeGuard) give(received lease.Stamp, length time.Duration, s pledgeStore) error {
	b.disk <- struct{}{}
	defer func() { <-b.disk }()
	if err := b.bind(received, length); err != nil {
		return err
	}
	if b.stored < length {
		if err := s.SetPledge(length); err != nil {
			return fmt.Errorf("record the pledge: %w", err)
		}
		b.stored = length
	}
	return nil
}

func (b *pledgeGuard) bind(received lease.Stamp, length time.Duration) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case !b.loaded:
		return errors.New("it has just started")
	case b.promoting > 0:
		return errors.New("it is being promoted")
	}
	b.word.Give(received, length)
	return nil
}

// beginPromotion begins a promotion, which no pledge may cross; leave ends it.
func (b *pledgeGuard) beginPromotion(now lease.Stamp) (leave func(), err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.leftLocked(now) > 0 {
		return nil, errNotYet
	}
	b.promoting++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.promoting--
	}, nil
}

func (b *pledgeGuard) isPromoting() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.promoting > 0
}

// timeLeft is how long the pledge is in force.
func (b *pledgeGuard) timeLeft(now lease.Stamp) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.leftLocked(now)
}

func (b *pledgeGuard) leftLocked(now lease.Stamp) time.Duration {
	if !b.loaded {
		return decide.MaxPledge
	}
	return b.word.Left(now)
}

// takeIn makes every member that this node knows eligible. From now on it asks them all: pledges of fewer do not extend the lease.
func (a *Agent) takeIn(ctx context.Context, r Topology, x decide.MakeEligible) error {
	if !a.lease.requirePledges(a.cfg.Sentinel.Instance(), x.Epoch, x.Nodes) {
		return errNotYet
	}
	return a.submit(ctx, fsm.EligibleSet{Group: r.Group.ID, Epoch: x.Epoch, Nodes: x.Nodes})
}
