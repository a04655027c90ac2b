package consensus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

const (
	tickWindow        = 5 * time.Millisecond  // keepalives this close together share an entry
	tickPerNode       = 50 * time.Microsecond // the window of a large cluster: all nodes store every entry
	nodesPerTurn      = 256                   // nodes that send their keepalives at the same moment
	enqueueTimeout    = time.Second           // for Raft's main goroutine to take an entry
	lsnReportInterval = 5 * time.Second       // how often a report is replicated in which only positions moved
	lsnReportSpacing  = 50 * time.Millisecond // per node: a large cluster replicates such reports less often
	expireRetryDelay  = 50 * time.Millisecond // while an Expire is pending, and after a failed one
)

// term is one period of leadership, from its Barrier on. Its loop is the only goroutine that appends entries, and owns
// the Lessor.
type term struct {
	n           *Node
	number      uint64
	rf          *raft.Raft
	ready       time.Time
	commitTimes maxCommitTime

	formerLeader        *fsm.NodeID // the leader before this one, if known
	formerLeaderContact time.Time   // its last message, or a later time

	beats     chan beat
	proposals chan proposal
	settled   chan settled
	done      chan struct{} // closed when the loop has ended and every entry's outcome is known

	// Below: owned by the loop.
	lessor          *lease.Lessor
	batch           []beat
	seq             uint64                    // entries appended
	expiring        map[fsm.GroupID]time.Time // zero while an Expire is pending; after a failure, when to retry
	firstKeepalives map[fsm.GroupID]fsm.Epoch // the epochs whose first keepalive has arrived
	lsnAt           map[fsm.NodeID]time.Time  // when a report with mere positions was last replicated

	mu             sync.Mutex
	lastKeepalives map[fsm.NodeID]ReceivedKeepalive
}

// ReceivedKeepalive is the last keepalive of a node.
type ReceivedKeepalive struct {
	At       time.Time
	Instance string
	Epoch    fsm.Epoch
	Report   fsm.Report
}

type beat struct {
	lease.Keepalive
	received lease.Stamp
	reply    chan outcome
}

type proposal struct {
	data    []byte
	changed []fsm.GroupID // none: an empty tick, for a read
	reply   chan outcome
}

type outcome struct {
	fsm.Applied
	err error
}

// settled tells the loop that an entry's outcome is known.
type settled struct {
	seq     uint64
	changed []fsm.GroupID // the groups that the entry changed, for announce
	nudge   bool          // the voters should learn at once that the entry is committed
	expire  *fsm.GroupID  // it was this group's Expire
	failed  bool
}

func newTerm(n *Node, rf *raft.Raft, number uint64) *term {
	return &term{
		n: n, number: number, rf: rf, ready: time.Now(), formerLeader: n.formerLeader.Swap(nil),
		formerLeaderContact: rf.LastContact(),
		beats:               make(chan beat), proposals: make(chan proposal),
		settled: make(chan settled), done: make(chan struct{}),
		lessor: lease.NewLessor(n.cfg.Clock(), n.State()), expiring: map[fsm.GroupID]time.Time{},
		firstKeepalives: map[fsm.GroupID]fsm.Epoch{},
		lsnAt:           map[fsm.NodeID]time.Time{}, lastKeepalives: map[fsm.NodeID]ReceivedKeepalive{},
	}
}

// run is the term's loop. When ctx ends, it accepts no more work and waits for the pending entries, which Raft either
// commits or fails.
func (t *term) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer close(t.done)
	defer wg.Wait()
	window := time.NewTimer(time.Hour)
	defer window.Stop()
	expiry := time.NewTimer(0)
	defer expiry.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case b := <-t.beats:
			t.batch = append(t.batch, b)
			switch {
			case t.isFirstKeepalive(b): // A new primary is waiting for the answer.
				t.tick(ctx, &wg, b.Group)
			case len(t.batch) == 1:
				window.Reset(max(tickWindow, time.Duration(len(t.n.State().Nodes))*tickPerNode))
			}
			continue // A keepalive shortens no lease, and checking all leases for each one would take quadratic time.
		case <-window.C:
			if len(t.batch) > 0 {
				t.tick(ctx, &wg)
			}
		case p := <-t.proposals:
			t.append(ctx, &wg, p.data, settled{nudge: true, changed: p.changed}, func(o outcome) { p.reply <- o })
		case s := <-t.settled:
			switch {
			case s.expire != nil && s.failed: // Raft refuses everything at once while leadership is being handed over
				t.expiring[*s.expire] = time.Now().Add(expireRetryDelay)
			case s.expire != nil:
				delete(t.expiring, *s.expire)
			}
			// Followers learn the commit index from the next message. Send an empty tick unless a message is due
			// anyway.
			if s.nudge && s.seq == t.seq && len(t.batch) == 0 {
				t.append(ctx, &wg, encode(fsm.Tick{}), settled{}, func(outcome) {})
			}
		case <-expiry.C:
		}
		expiry.Reset(t.expire(ctx, &wg))
	}
}

// isFirstKeepalive reports whether b is an epoch's first keepalive to this leader, from a primary that needs the answer
// before it accepts writes.
func (t *term) isFirstKeepalive(b beat) bool {
	g, ok := t.n.State().Groups[b.Group]
	if !ok || g.IsOpen() || b.Epoch.IsZero() || g.Lease.Epoch != b.Epoch || g.Lease.Holder != b.Node ||
		t.firstKeepalives[b.Group] == b.Epoch {
		return false
	}
	t.firstKeepalives[b.Group] = b.Epoch
	return true
}

// append passes an entry to Raft. Another goroutine calls then with the outcome, and afterwards notifies the loop.
func (t *term) append(ctx context.Context, wg *sync.WaitGroup, data []byte, s settled, then func(outcome)) {
	t.seq++
	s.seq = t.seq
	began := time.Now()
	future := t.rf.ApplyLog(newEntry(data, t.number), enqueueTimeout)
	wg.Go(func() {
		o := awaitOutcome(future)
		t.commitTimes.record(time.Since(began))
		if t.n.cfg.OnTick != nil {
			t.n.cfg.OnTick(time.Since(began))
		}
		if o.State != nil {
			t.n.net.announce(o.State, s.changed)
		}
		then(o)
		s.failed = o.err != nil
		select {
		case t.settled <- s:
		case <-ctx.Done():
		}
	})
}

// awaitOutcome waits for an entry's outcome.
func awaitOutcome(f raft.ApplyFuture) outcome {
	if err := f.Error(); err != nil {
		switch {
		case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrEnqueueTimeout),
			errors.Is(err, raft.ErrLeadershipTransferInProgress):
			return outcome{err: fmt.Errorf("%w: %w", errNotLeading, err)}
		}
		return outcome{err: fmt.Errorf("%w: %w", ErrUnknownOutcome, err)}
	}
	switch r := f.Response().(type) {
	case fsm.Applied:
		if r.Fatal { // this node has stopped following the log: its state says nothing any more
			return outcome{err: fmt.Errorf("%w: %s", ErrUnknownOutcome, r.Reason)}
		}
		return outcome{Applied: r}
	case error:
		return outcome{err: fmt.Errorf("%w: %w", errNotLeading, r)}
	}
	return outcome{err: fmt.Errorf("%w: the entry has no answer", ErrUnknownOutcome)}
}

// tick appends one entry for the batch of keepalives. Their deadlines move before the commit, because a late deadline
// is always safe. changed lists the groups whose lease holders are waiting for the entry.
func (t *term) tick(ctx context.Context, wg *sync.WaitGroup, changed ...fsm.GroupID) {
	s, batch := t.n.State(), t.batch
	t.batch = nil
	t.lessor.Applied(t.n.cfg.Clock(), s)
	reports := map[fsm.NodeID]fsm.Report{}
	for _, b := range batch {
		b.Report = fsm.WithoutNewerFields(b.Report, s.Cluster.ActiveProtocol)
		if g, ok := s.Groups[b.Group]; ok && g.Lease.Holder == b.Node {
			t.lessor.Enter(b.received, g, b.Epoch, b.Instance)
		}
		if t.shouldReplicate(s, b) {
			if !b.Report.EqualIgnoringProgress(s.Nodes[b.Node].Report) {
				changed = append(changed, b.Group)
			}
			reports[b.Node] = b.Report
			t.lsnAt[b.Node] = time.Now()
		}
	}
	t.append(ctx, wg, encode(fsm.Tick{Reports: reports}), settled{changed: changed}, func(o outcome) {
		for _, b := range batch {
			b.reply <- o
		}
	})
}

// shouldReplicate reports whether a keepalive's report enters the log. A changed report does so at once, and a report
// in which only positions have moved does so periodically.
func (t *term) shouldReplicate(s *fsm.State, b beat) bool {
	n, known := s.Nodes[b.Node]
	switch r := n.Report; {
	case !known:
		return false
	case !b.Report.EqualIgnoringProgress(r):
		return true
	case b.Report.Archived != r.Archived:
		if g := s.Groups[b.Group]; g.Backups.Run != nil || g.Restore != nil { // Both wait for the archive.
			return true
		}
	case b.Report.Receive == r.Receive && b.Report.Replay == r.Replay && b.Report.Copied == r.Copied &&
		b.Report.ToReplay == r.ToReplay && b.Report.Rate == r.Rate:
		return false
	}
	return time.Since(t.lsnAt[b.Node]) >= max(lsnReportInterval, time.Duration(len(s.Nodes))*lsnReportSpacing)
}

// expire proposes an Expire for every lease whose deadline has passed, and returns the time until the next check.
func (t *term) expire(ctx context.Context, wg *sync.WaitGroup) time.Duration {
	now := t.n.cfg.Clock()
	t.lessor.Applied(now, t.n.State())
	maps.DeleteFunc(t.expiring, func(_ fsm.GroupID, again time.Time) bool {
		return !again.IsZero() && time.Until(again) <= 0
	})
	for _, e := range t.lessor.Expired(now) {
		if _, waits := t.expiring[e.Group]; waits {
			continue
		}
		t.expiring[e.Group] = time.Time{}
		t.n.cfg.Log.Warn("lease expires: its holder sent no keepalive", "group", e.Group, "epoch", e.Epoch.String())
		s := settled{nudge: true, changed: []fsm.GroupID{e.Group}, expire: &e.Group}
		t.append(ctx, wg, encode(e), s, func(outcome) {})
	}
	wait, ok := t.lessor.Next(now)
	switch {
	case !ok:
		return time.Second
	case len(t.expiring) > 0:
		return max(wait, expireRetryDelay)
	}
	return max(wait, time.Millisecond)
}

// keepalive enters the next tick and waits for its answer.
func (t *term) keepalive(ctx context.Context, k lease.Keepalive) (lease.KeepaliveAnswer, error) {
	k.Report = k.Report.Sanitized() // A report that differs from the state's copy is replicated again and again.
	b := beat{Keepalive: k, received: t.n.cfg.Clock(), reply: make(chan outcome, 1)}
	t.mu.Lock()
	t.lastKeepalives[k.Node] = ReceivedKeepalive{At: time.Now(), Instance: k.Instance, Epoch: k.Epoch, Report: k.Report}
	t.mu.Unlock()
	o, err := sendAndWait(ctx, t, t.beats, b, b.reply)
	if err != nil {
		return lease.KeepaliveAnswer{}, err
	}
	return t.answer(b, o.State), nil
}

// answer reads the state right after the keepalive's own entry.
func (t *term) answer(b beat, s *fsm.State) lease.KeepaliveAnswer {
	l, held := lease.Answer(s, b.Group, b.Node, b.Instance, b.Epoch)
	_, known := s.Nodes[b.Node]
	_, removed := s.Removed[b.Node]
	return lease.KeepaliveAnswer{
		Held: held, Lease: l, Index: s.Index, NextIn: t.nextIn(s, b.Group), Removed: removed,
		Unknown: !known && !removed,
		Term:    t.number, Time: time.Now(), Present: t.present(s, b.Group),
	}
}

// presentWithin is the maximum age of the keepalive of a node in KeepaliveAnswer.Present.
const presentWithin = 10 * time.Second

// present lists the members of a group that have sent a keepalive recently.
func (t *term) present(s *fsm.State, g fsm.GroupID) (out []fsm.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range s.Members(g) {
		if h, ok := t.lastKeepalives[n.ID]; ok && time.Since(h.At) < presentWithin {
			out = append(out, n.ID)
		}
	}
	slices.Sort(out)
	return out
}

// nextIn returns the time until a group's next keepalive. It aligns all nodes to a common schedule, so that their
// keepalives share an entry. The groups of a large cluster are staggered, because the last nodes of a single burst
// would seem unreachable.
func (t *term) nextIn(s *fsm.State, g fsm.GroupID) time.Duration {
	every := lease.Interval(s.Cluster.Settings.TTL)
	if every <= 0 {
		every = lease.Interval(fsm.DefaultSettings().TTL)
	}
	turns := 1 + len(s.Nodes)/nodesPerTurn
	shift := every * time.Duration(max(int(g), 0)%turns) / time.Duration(turns)
	in := every - (time.Since(t.ready)+shift)%every
	if in <= every/2 {
		in += every
	}
	return in
}

// propose appends an entry in this term and waits for its answer.
func (t *term) propose(ctx context.Context, data []byte) (fsm.Applied, error) {
	return t.enqueue(ctx, proposal{data: data, changed: []fsm.GroupID{groupOfCommand(data)}})
}

// read returns a state that includes everything that was committed before the call.
func (t *term) read(ctx context.Context) (fsm.Applied, error) {
	return t.enqueue(ctx, proposal{data: encode(fsm.Tick{})})
}

func (t *term) enqueue(ctx context.Context, p proposal) (fsm.Applied, error) {
	p.reply = make(chan outcome, 1)
	o, err := sendAndWait(ctx, t, t.proposals, p, p.reply)
	return o.Applied, err
}

// sendAndWait hands v to the loop and waits for its outcome.
func sendAndWait[T any](ctx context.Context, t *term, to chan T, v T, reply chan outcome) (outcome, error) {
	select {
	case to <- v:
	case <-t.done:
		return outcome{}, errNotLeading
	case <-ctx.Done():
		return outcome{}, fmt.Errorf("%w: %w", errNotLeading, ctx.Err())
	}
	select {
	case o := <-reply:
		return o, o.err
	case <-t.done:
	case <-ctx.Done():
		return outcome{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
	}
	select {
	case o := <-reply: // settled just before the end
		return o, o.err
	default:
		return outcome{}, errNotLeading // it was never appended
	}
}

// encode wraps a command without a request id: it is never repeated.
func encode(c fsm.Command) []byte {
	b, err := fsm.Encode(c, "", time.Now())
	if err != nil {
		panic(err) // a struct of plain values
	}
	return b
}
