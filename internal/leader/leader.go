package leader

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Lead is one term of leadership.
type Lead interface {
	Term() uint64
	State() *fsm.State
	// Submit commits a command in this term or says that it could not.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Heard is the time since a node's last keepalive, counted from this leader's Barrier at the earliest; ok is false when
	// it has not been heard in this term.
	Heard(n fsm.NodeID) (time.Duration, bool)
}

// Recruiter asks one node for its promise, or for what it sees.
type Recruiter interface {
	Recruit(ctx context.Context, n fsm.Node, e fsm.Epoch) (decide.Recruit, error)
	// Probe asks a standby whether its primary lives. It answers soon in any case.
	Probe(ctx context.Context, n, primary fsm.Node) (decide.Probe, error)
}

// Config is what a Leader is made of.
type Config struct {
	Recruiter Recruiter
	Citus     *citus.Pool                                          // nil: no Citus
	Planner   Planner                                              // nil: planned work checks nothing and pauses no clients
	WaitOpen  func(context.Context, *fsm.State, fsm.GroupID) error // returns when the primary's PostgreSQL accepts clients; nil: the state says so
	Log       *slog.Logger
	Decided   func(fsm.GroupID, decide.ClusterPlan) // told every decision whose rule differs from the one before
}

// Leader does the duties of one term after the other.
type Leader struct {
	cfg     Config
	wake    chan struct{}
	meta    chan struct{}
	plans   atomic.Pointer[map[fsm.GroupID]Decision]
	report  atomic.Pointer[MetadataReport]
	noPoint atomic.Pointer[string]
	watch   stopwatch
	left    []string  // databases that were listed before; keepMetadata's own, as is the next
	awaited fsm.Epoch // of the last new primary whose rows were written ahead
}

// Decision is the newest decision about a group.
type Decision struct {
	At     time.Time     `json:"at"`
	Rule   string        `json:"rule"`
	Name   string        `json:"name"`
	Reason string        `json:"reason"`
	Class  fsm.RuleClass `json:"class,omitempty"`

	Past []Decision `json:"past,omitempty"` // when each rule of this term began to hold, newest last
}

// New makes a Leader.
func New(cfg Config) *Leader {
	return &Leader{cfg: cfg, wake: make(chan struct{}, 1), meta: make(chan struct{}, 1)}
}

// Changed tells the leader of every applied entry. It never blocks, and does not wake the loop for an entry that moves nothing.
func (c *Leader) Changed(prev, next *fsm.State) {
	c.watch.entry(time.Now(), prev, next)
	if fsm.Moved(prev, next) {
		nudge(c.wake)
		nudge(c.meta)
	}
}

func nudge(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Plans are the newest decisions by group; empty on a node that does not lead.
func (c *Leader) Plans() map[fsm.GroupID]Decision {
	if p := c.plans.Load(); p != nil {
		return maps.Clone(*p)
	}
	return nil
}

// MetadataReport is the newest look at the Citus metadata, nil before the first.
func (c *Leader) MetadataReport() *MetadataReport { return c.report.Load() }

const (
	lookEvery    = 100 * time.Millisecond                   // a silent holder is noticed that late
	quietLook    = time.Second                              // between looks at a quiet group of a large cluster
	quietSilence = decide.ProbeAfter + 200*time.Millisecond // there a busy leader would probe hundreds of primaries, and so become busier
	fastLook     = 25 * time.Millisecond
	recruitAgain = 100 * time.Millisecond
	unfitAgain   = time.Second // between questions to a member that promised, but may not become primary just now
	recruitLimit = 3 * time.Second
	commitLimit  = 5 * time.Second
)

// Run serves one term and returns after everything it began has ended.
func (c *Leader) Run(ctx context.Context, lead Lead) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if c.cfg.Citus != nil {
		wg.Go(func() { c.keepMetadata(ctx, lead) })
		wg.Go(func() { c.keepPoints(ctx, lead) })
	}
	t := &term{Leader: c, lead: lead, elections: map[fsm.GroupID]*election{}, answers: make(chan answer), last: map[fsm.GroupID]string{}, works: map[fsm.GroupID]*work{}, results: make(chan worked), probes: map[fsm.GroupID]*probing{}, seen: make(chan sight), began: time.Now()}
	t.past = map[fsm.GroupID][]Decision{}
	c.watch.lead(t.began)
	t.run(ctx)
	c.watch.follow()
	c.plans.Store(nil)
}

// term is the loop's own state; one goroutine owns it.
type term struct {
	*Leader
	lead      Lead
	elections map[fsm.GroupID]*election
	answers   chan answer
	last      map[fsm.GroupID]string
	past      map[fsm.GroupID][]Decision
	works     map[fsm.GroupID]*work
	results   chan worked
	probes    map[fsm.GroupID]*probing
	seen      chan sight
	began     time.Time
	wg        sync.WaitGroup
}

// election gathers the answers of one group's members for one epoch.
type election struct {
	prev     fsm.Epoch // the group's epoch when it began
	began    time.Time
	enough   time.Time
	recruits map[fsm.NodeID]decide.Recruit
	refusals map[fsm.NodeID]string
	asking   map[fsm.NodeID]bool
	again    map[fsm.NodeID]time.Time
}

type answer struct {
	group fsm.GroupID
	prev  fsm.Epoch
	node  fsm.NodeID
	r     decide.Recruit
	err   error
}

func (t *term) run(ctx context.Context) {
	defer t.wg.Wait()
	defer t.endWork()
	for ctx.Err() == nil {
		wait := lookEvery
		if t.look(ctx) {
			wait = fastLook
		}
		timer := time.NewTimer(wait)
		t.hear(ctx, timer.C)
		if t.lead.State().Large() { // a look costs more than an answer: gather those that come together
			timer.Reset(fastLook)
			for more := true; more; {
				more = t.hear(ctx, timer.C)
			}
		}
		timer.Stop()
	}
}

// hear takes the next event, and reports whether one came before the end.
func (t *term) hear(ctx context.Context, end <-chan time.Time) bool {
	select {
	case <-ctx.Done():
		return false
	case <-end:
		return false
	case <-t.wake:
	case a := <-t.answers:
		t.take(a)
	case r := <-t.results:
		t.took(r)
	case x := <-t.seen:
		t.saw(x)
	}
	return true
}

// look decides about every group once. It reports whether an election is under way.
func (t *term) look(ctx context.Context) (busy bool) {
	s := t.lead.State()
	before, plans := t.Plans(), make(map[fsm.GroupID]Decision, len(s.Groups))
	room := t.probeRoom()
	for _, id := range t.bySilence(s) {
		g := s.Groups[id]
		if s.Large() && t.quiet(g, before[id]) {
			plans[id] = before[id]
			continue
		}
		if e := t.elections[id]; e != nil && (g.Held() && !g.Lease.Early || e.prev != g.Epoch) {
			delete(t.elections, id)
		}
		v := t.view(s, g, t.elections[id])
		v.Work = t.track(g).view()
		if pl := g.Planned; pl != nil && !time.Now().Before(pl.Due) {
			v.Due, v.Late = true, time.Since(pl.Due)
		}
		v.Probes, v.Probing = t.probed(g)
		v.Probing = v.Probing || room <= 0
		memories(s, g, &v)
		p := decide.Cluster(v)
		if _, ok := p.Action.(decide.ProbeHolder); ok {
			room--
		}
		t.watch.alive(id, t.signs(g))
		d := Decision{At: time.Now(), Rule: p.Rule, Name: p.Name, Reason: p.Reason, Class: p.Class}
		if t.last[id] != p.Rule {
			t.last[id], t.past[id] = p.Rule, remember(t.past[id], d)
			t.watch.decided(id, d)
			t.cfg.Log.Info("decided", "group", int(id), "rule", p.Rule, "name", p.Name, "reason", p.Reason)
			if t.cfg.Decided != nil {
				t.cfg.Decided(id, p)
			}
		}
		d.Past = t.past[id]
		plans[id] = d
		t.act(ctx, s, g, p)
		if timed, ok := t.watch.take(s, id); ok {
			t.wg.Go(func() { t.commit(ctx, timed) }) // no election waits for it
		}
		busy = busy || t.elections[id] != nil || t.works[id] != nil || p.Class == decide.ClassHolderDead || p.Class == decide.ClassProbing
	}
	t.plans.Store(&plans)
	for _, end := range decide.TrialsOver(s, time.Now()) {
		t.commit(ctx, end)
	}
	silent := func(n fsm.NodeID) bool { ago, ok := t.lead.Heard(n); return ok && ago > lostAfter }
	for _, c := range slices.Concat(decide.BackupsDue(s, time.Now()), decide.RestoreTestsDue(s, time.Now(), silent), decide.RestoresLost(s)) {
		t.commit(ctx, c)
	}
	return busy
}

// quiet reports whether a group can wait for its next look: it had nothing to do a moment ago, and its primary is open and heard.
func (t *term) quiet(g fsm.Group, last Decision) bool {
	if last.Class != decide.ClassHeld || time.Since(last.At) >= quietLook || !g.Attached() || g.Lease.Revoked || g.Op != nil {
		return false
	}
	ago, heard := t.lead.Heard(g.Lease.Holder)
	return heard && ago < quietSilence
}

// maxPast is how many decisions about a group are remembered.
const maxPast = 50

// remember adds a decision to a new list. Probes of a silent primary alternate with ClassHeld four times a second: that is noted once a minute.
func remember(past []Decision, d Decision) []Decision {
	n := len(past)
	if n >= 2 && past[n-2].Class == decide.ClassProbing && past[n-1].Class == decide.ClassHeld && (d.Class == decide.ClassHeld || d.Class == decide.ClassProbing && d.At.Sub(past[n-2].At) < time.Minute) {
		return past
	}
	return append(slices.Clone(past[max(0, n-maxPast+1):]), d)
}

// lostAfter is how long the node of a restore test may be silent.
const lostAfter = time.Minute

// memories fills in how long ago what happened. By the wall clock, as it may have happened before this leader came: one that was set back
// makes the group wait, not change its primary.
func memories(s *fsm.State, g fsm.Group, v *decide.GroupView) {
	v.Moved, v.SinceSick, v.Unhealthy = ago(g.Moved), ago(g.SickMoved), map[fsm.NodeID]time.Duration{}
	if g.LastOp != nil && g.LastOp.Sick {
		v.TriedSick = ago(g.LastOp.At)
	}
	for _, n := range s.Members(g.ID) {
		if at := n.Report.SickAt; !at.IsZero() {
			v.Unhealthy[n.ID] = ago(at)
		}
	}
}

// ago is 0 for a time that never was, and more than 0 for any other.
func ago(at time.Time) time.Duration {
	if at.IsZero() {
		return 0
	}
	return max(time.Since(at), 1)
}

func (t *term) view(s *fsm.State, g fsm.Group, e *election) decide.GroupView {
	v := decide.GroupView{State: s, Group: g, Heard: map[fsm.NodeID]time.Duration{}, Leading: time.Since(t.began), Reference: s.Nodes[g.LastHolder].Report.Replay}
	for _, n := range s.Members(g.ID) {
		if ago, ok := t.lead.Heard(n.ID); ok {
			v.Heard[n.ID] = ago
		} else if n.ID == g.Lease.Holder {
			v.Unheard = ago
		}
	}
	if e == nil {
		return v
	}
	for _, h := range s.History[g.ID] {
		if g.Stay && (h.Kind == fsm.EventReleased || h.Kind == fsm.EventExpired) && h.Node == g.LastHolder && time.Since(h.At) < decide.ReturnWindow {
			v.Ends++
		}
	}
	v.Asking, v.Refusals = max(time.Since(e.began), 1), e.refusals
	for _, n := range s.Members(g.ID) {
		if r, ok := e.recruits[n.ID]; ok {
			v.Recruits = append(v.Recruits, r)
		}
	}
	if !decide.Enough(v) {
		e.enough = time.Time{}
		return v
	}
	if e.enough.IsZero() {
		e.enough = time.Now()
	}
	v.Enough = time.Since(e.enough)
	return v
}

func (t *term) act(ctx context.Context, s *fsm.State, g fsm.Group, p decide.ClusterPlan) {
	switch a := p.Action.(type) {
	case nil:
	case decide.RecruitAll:
		t.recruitAll(ctx, s, g)
	case decide.ProbeHolder:
		t.probe(ctx, s, g, a.Witnesses)
	case decide.ClaimGroup:
		t.commit(ctx, fsm.Claim{Group: g.ID, Node: a.Node})
	case decide.RevokeLease:
		silent, _ := t.lead.Heard(g.Lease.Holder)
		cmd := fsm.Revoke{Group: g.ID, Epoch: a.Epoch, Reason: a.Reason, Early: a.Early, Sick: a.Sick, Rule: p.Rule, Class: p.Class, Silent: silent}
		t.commit(ctx, cmd)
	case decide.DropOperation:
		t.commit(ctx, fsm.OperationDrop{Group: g.ID, ID: a.ID, Reason: a.Reason})
	case decide.BeginOperation:
		a.Operation.At = time.Now().UTC().Truncate(time.Millisecond)
		t.commit(ctx, fsm.OperationPut{Group: g.ID, Operation: a.Operation})
	case decide.StartWork:
		t.begin(ctx, s, g, a.Phase)
	case decide.MoveOperation:
		t.move(ctx, g, a)
	case decide.GrantLease:
		cmd := fsm.GrantCmd{
			Group: g.ID, Prev: g.Epoch, Holder: a.To.Node, Instance: a.To.Instance, TTL: s.Cluster.Settings.TTL,
			Pair: a.Pair, LSN: a.To.LSN, Reason: p.Reason, From: a.To.Lineage,
		}
		if a.To.Primary {
			cmd.Adopt = a.To.Timeline
		}
		t.commit(ctx, cmd)
	}
}

// commit proposes and waits: the next look must see the outcome. An unknown outcome ends with a fresh look at the state.
func (t *term) commit(ctx context.Context, c fsm.Command) {
	cctx, cancel := context.WithTimeout(ctx, commitLimit)
	defer cancel()
	res, err := t.lead.Submit(cctx, c)
	switch {
	case err != nil:
		t.cfg.Log.Warn("proposal without an answer", "command", c.Kind(), "error", err)
	case !res.OK:
		t.cfg.Log.Warn("proposal refused", "command", c.Kind(), "reason", res.Reason)
	default:
		nudge(t.wake)
	}
}
