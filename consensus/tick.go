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
	nodesPerTurn      = 256                   // whose keepalives come together
	enqueueTimeout    = time.Second           // for Raft's main goroutine to take an entry
	lsnReportInterval = 5 * time.Second       // how often a report is replicated in which only positions moved
	lsnReportSpacing  = 50 * time.Millisecond // between such reports of different nodes: all nodes get them, so a large cluster replicates them less often
	expireRetryDelay  = 50 * time.Millisecond // between looks at leases whose Expire is under way, and after one that failed
)

// term is one leadership, from its Barrier on. Its loop is the one goroutine that appends entries, and owns the Lessor.
type term struct {
	n           *Node
	number      uint64
	rf          *raft.Raft
	ready       time.Time
	commitTimes maxCommitTime

	formerLeader        *fsm.NodeID // the leader before this one, if known
	formerLeaderContact time.Time   // when it was last heard, or later

	beats     chan beat
	proposals chan proposal
	settled   chan settled
	done      chan struct{} // closed when the loop has ended and every entry's outcome is known

	// Below: owned by the loop.
	lessor          *lease.Lessor
	batch           []beat
	seq             uint64                    // entries appended
	expiring        map[fsm.GroupID]time.Time // whose Expire is under way: no time; or failed: when to try again
	firstKeepalives map[fsm.GroupID]fsm.Epoch // whose first keepalive has come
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
	changed []fsm.GroupID // the groups of which it has news for nodes without a vote
	nudge   bool          // the voters are to learn at once that it is committed
	expire  *fsm.GroupID  // it was this group's Expire
	failed  bool
}

func newTerm(n *Node, rf *raft.Raft, number uint64) *term {
	return &term{
		n: n, number: number, rf: rf, ready: time.Now(), formerLeader: n.formerLeader.Swap(nil), formerLeaderContact: rf.LastContact(),
		beats: make(chan beat), proposals: make(chan proposal), settled: make(chan settled), done: make(chan struct{}),
		lessor: lease.NewLessor(n.cfg.Clock(), n.State()), expiring: map[fsm.GroupID]time.Time{}, firstKeepalives: map[fsm.GroupID]fsm.Epoch{},
		lsnAt: map[fsm.NodeID]time.Time{}, lastKeepalives: map[fsm.NodeID]ReceivedKeepalive{},
	}
}

// run is the loop. Once ctx ends it takes nothing more and waits for the entries under way, which Raft settles when it steps
// down or commits.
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
			case t.isFirstKeepalive(b): // a Grant is worth nothing before it
				t.tick(ctx, &wg, b.Group)
			case len(t.batch) == 1:
				window.Reset(max(tickWindow, time.Duration(len(t.n.State().Nodes))*tickPerNode))
			}
			continue // no lease ends sooner for it, and a look at all of them for each keepalive would be quadratic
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
			// Followers learn what is committed from the next message: unless one is about to go, an empty tick is it.
			if s.nudge && s.seq == t.seq && len(t.batch) == 0 {
				t.append(ctx, &wg, encode(fsm.Tick{}), settled{}, func(outcome) {})
			}
		case <-expiry.C:
		}
		expiry.Reset(t.expire(ctx, &wg))
	}
}

// isFirstKeepalive reports whether this is an epoch's first keepalive to this leader, and its primary waits for the answer to open.
func (t *term) isFirstKeepalive(b beat) bool {
	g, ok := t.n.State().Groups[b.Group]
	if !ok || g.Opened() || b.Epoch.IsZero() || g.Lease.Epoch != b.Epoch || g.Lease.Holder != b.Node || t.firstKeepalives[b.Group] == b.Epoch {
		return false
	}
	t.firstKeepalives[b.Group] = b.Epoch
	return true
}

// append hands an entry to Raft. The outcome reaches then, by another goroutine, and after it the loop.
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
		case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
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

// tick appends one entry for all keepalives of the window. Their deadlines move now: too late a deadline is always safe. A group's holder may wait for it,
// which makes it news.
func (t *term) tick(ctx context.Context, wg *sync.WaitGroup, news ...fsm.GroupID) {
	s, batch := t.n.State(), t.batch
	t.batch = nil
	t.lessor.Applied(t.n.cfg.Clock(), s)
	reports := map[fsm.NodeID]fsm.Report{}
	for _, b := range batch {
		b.Report = fsm.Known(b.Report, s.Cluster.Gate)
		if g, ok := s.Groups[b.Group]; ok && g.Lease.Holder == b.Node {
			t.lessor.Enter(b.received, g, b.Epoch, b.Instance)
		}
		if t.shouldReplicate(s, b) {
			if !b.Report.SameButLSN(s.Nodes[b.Node].Report) {
				news = append(news, b.Group)
			}
			reports[b.Node] = b.Report
			t.lsnAt[b.Node] = time.Now()
		}
	}
	t.append(ctx, wg, encode(fsm.Tick{Reports: reports}), settled{changed: news}, func(o outcome) {
		for _, b := range batch {
			b.reply <- o
		}
	})
}

// shouldReplicate tells whether a report is replicated: at once when something changed, now and then when only positions moved.
func (t *term) shouldReplicate(s *fsm.State, b beat) bool {
	n, known := s.Nodes[b.Node]
	switch r := n.Report; {
	case !known:
		return false
	case !b.Report.SameButLSN(r):
		return true
	case b.Report.Archived != r.Archived:
		if g := s.Groups[b.Group]; g.Backups.Run != nil || g.Restore != nil { // Both wait for the archive.
			return true
		}
	case b.Report.Receive == r.Receive && b.Report.Replay == r.Replay && b.Report.Copied == r.Copied && b.Report.ToReplay == r.ToReplay && b.Report.Rate == r.Rate:
		return false
	}
	return time.Since(t.lsnAt[b.Node]) >= max(lsnReportInterval, time.Duration(len(s.Nodes))*lsnReportSpacing)
}

// expire proposes the end of every lease whose deadline has passed, and says when to look again.
func (t *term) expire(ctx context.Context, wg *sync.WaitGroup) time.Duration {
	now := t.n.cfg.Clock()
	t.lessor.Applied(now, t.n.State())
	maps.DeleteFunc(t.expiring, func(_ fsm.GroupID, again time.Time) bool { return !again.IsZero() && time.Until(again) <= 0 })
	for _, e := range t.lessor.Expired(now) {
		if _, waits := t.expiring[e.Group]; waits {
			continue
		}
		t.expiring[e.Group] = time.Time{}
		t.n.cfg.Log.Warn("lease expires: its holder sent no keepalive", "group", e.Group, "epoch", e.Epoch.String())
		t.append(ctx, wg, encode(e), settled{nudge: true, changed: []fsm.GroupID{e.Group}, expire: &e.Group}, func(outcome) {})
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
		Held: held, Lease: l, Index: s.Index, NextIn: t.nextIn(s, b.Group), Removed: removed, Unknown: !known && !removed,
		Term: t.number, Time: time.Now(), Present: t.present(s, b.Group),
	}
}

// presentWithin is how recently a keepalive must have come for its node to be told as present.
const presentWithin = 10 * time.Second

// present lists the members of a group that this leader hears of; the one that asks is among them.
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

// nextIn leads to the point of the grid after the nearest, so that nodes meet there however they begin. The groups of a large
// cluster take turns: the last of one burst would seem silent.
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

// read answers a state that includes everything committed when it was called.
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
