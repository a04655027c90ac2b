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
	tickPerNode       = 50 * time.Microsecond // widens tickWindow per node, as all nodes store every entry
	nodesPerTurn      = 256                   // nodes that send their keepalives at the same moment
	enqueueTimeout    = time.Second           // for Raft's main goroutine to take an entry
	lsnReportInterval = 4 * time.Second       // how often a node's mere WAL progress is replicated
	lsnReportSpacing  = 50 * time.Millisecond // widens lsnReportInterval per node, for large clusters
	observationTime   = 10 * time.Millisecond // for an agent to observe its server
	expireRetryDelay  = 50 * time.Millisecond // while an Expire is pending, and after a failed one
)

// term is the Raft leader's state for one term. It is created once the new leader has applied all earlier log entries.
// Its event loop (the method run) is the only goroutine that appends commands to the log and tracks the lease
// deadlines.
type term struct {
	n           *Node
	number      uint64
	rf          *raft.Raft
	ready       time.Time
	commitTimes maxCommitTime

	formerLeader        *fsm.NodeID // the leader before this one, if known
	formerLeaderContact time.Time   // the time of that leader's last message, or later

	keepalives  chan pendingKeepalive
	proposals   chan proposal
	entriesDone chan entryDone
	done        chan struct{} // closed when the loop has ended and every entry's outcome is known

	// Only the event loop uses the following fields.
	lessor              *lease.Lessor
	batch               []pendingKeepalive
	seq                 uint64                    // the number of entries appended in this term
	isCommitUnannounced bool                      // no entry has been appended since the commit of a change
	expiring            map[fsm.GroupID]time.Time // zero while an Expire is pending; after a failure, when to retry
	firstKeepalives     map[fsm.GroupID]fsm.Epoch // the epochs whose first keepalive has arrived
	lsnAt               map[fsm.NodeID]time.Time  // when each node's report was last replicated

	mu             sync.Mutex
	lastKeepalives map[fsm.NodeID]ReceivedKeepalive
}

// ReceivedKeepalive is a node's keepalive as the Raft leader received it, with its time of arrival.
type ReceivedKeepalive struct {
	At       time.Time
	Instance string
	Report   fsm.Report
	Lags     map[fsm.NodeID]lease.Lag
}

type pendingKeepalive struct {
	lease.Keepalive
	received lease.Stamp
	reply    chan outcome
}

type proposal struct {
	data    []byte
	changed []fsm.GroupID // the groups that the command changes; empty for a read
	reply   chan outcome
}

type outcome struct {
	fsm.Applied
	err error
}

// entryDone notifies the leader's event loop that a log entry was committed or has failed.
type entryDone struct {
	seq      uint64
	changed  []fsm.GroupID // the groups that the entry changed, for announce
	isUrgent bool          // the voters should learn of the commit immediately, even if no group has changed
	expire   *fsm.GroupID  // set if the entry was the expiry of this group's lease
	failed   bool
}

func newTerm(n *Node, rf *raft.Raft, number uint64) *term {
	return &term{
		n: n, number: number, rf: rf, ready: time.Now(), formerLeader: n.formerLeader.Swap(nil),
		formerLeaderContact: rf.LastContact(),
		keepalives:          make(chan pendingKeepalive), proposals: make(chan proposal),
		entriesDone: make(chan entryDone), done: make(chan struct{}),
		lessor: lease.NewLessor(n.cfg.Clock(), n.State()), expiring: map[fsm.GroupID]time.Time{},
		firstKeepalives: map[fsm.GroupID]fsm.Epoch{},
		lsnAt:           map[fsm.NodeID]time.Time{}, lastKeepalives: map[fsm.NodeID]ReceivedKeepalive{},
	}
}

// run is the leader's event loop, which appends keepalives, proposals and lease expiries to the log. When ctx ends, it
// accepts no more work and waits until Raft has committed or failed the pending entries.
func (t *term) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer close(t.done)
	defer wg.Wait()
	window := time.NewTimer(time.Hour)
	defer window.Stop()
	expiry := time.NewTimer(0)
	defer expiry.Stop()
	t.announceCommit(ctx, &wg) // The barrier has committed the entries of earlier terms.
	for {
		select {
		case <-ctx.Done():
			return
		case b := <-t.keepalives:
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
			t.append(ctx, &wg, p.data, entryDone{isUrgent: true, changed: p.changed}, func(o outcome) { p.reply <- o })
		case s := <-t.entriesDone:
			switch {
			case s.expire != nil && s.failed: // Raft refuses every entry during a leadership transfer.
				t.expiring[*s.expire] = time.Now().Add(expireRetryDelay)
			case s.expire != nil:
				delete(t.expiring, *s.expire)
			}
			// Followers learn the commit index from the next entry. Send an empty tick, unless a tick is due anyway.
			// If later entries are pending, one empty tick follows the last of them.
			t.isCommitUnannounced = t.isCommitUnannounced || s.isUrgent || len(s.changed) > 0
			if t.isCommitUnannounced && s.seq == t.seq && len(t.batch) == 0 {
				t.announceCommit(ctx, &wg)
			}
		case <-expiry.C:
		}
		expiry.Reset(t.expire(ctx, &wg))
	}
}

// announceCommit appends an empty tick, from which the followers learn the commit index.
func (t *term) announceCommit(ctx context.Context, wg *sync.WaitGroup) {
	t.append(ctx, wg, encode(fsm.Tick{}), entryDone{}, func(outcome) {})
}

// isFirstKeepalive reports whether b is the first keepalive that this leader has received for a newly granted lease.
// Such a keepalive is urgent, because the new primary cannot accept writes until it has the answer. The function
// returns true only once for each epoch.
func (t *term) isFirstKeepalive(b pendingKeepalive) bool {
	g, ok := t.n.State().Groups[b.Group]
	if !ok || g.IsOpen() || b.Epoch.IsZero() || g.Lease.Epoch != b.Epoch || g.Lease.Holder != b.Node ||
		t.firstKeepalives[b.Group] == b.Epoch {
		return false
	}
	t.firstKeepalives[b.Group] = b.Epoch
	return true
}

// append submits an entry to Raft without waiting for the commit. When the entry is committed or has failed, another
// goroutine calls onOutcome, and then sends the notification s to the leader's event loop.
func (t *term) append(ctx context.Context, wg *sync.WaitGroup, data []byte, s entryDone, onOutcome func(outcome)) {
	t.seq++
	t.isCommitUnannounced = false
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
		onOutcome(o)
		s.failed = o.err != nil
		select {
		case t.entriesDone <- s:
		case <-ctx.Done():
		}
	})
}

// awaitOutcome waits until a log entry has been applied or has failed. A failure wraps errNotLeading if the entry
// certainly had no effect, and ErrUnknownOutcome otherwise.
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
		if r.Fatal { // This node has stopped applying the log, so its state is meaningless.
			return outcome{err: fmt.Errorf("%w: %s", ErrUnknownOutcome, r.Reason)}
		}
		return outcome{Applied: r}
	case error:
		return outcome{err: fmt.Errorf("%w: %w", errNotLeading, r)}
	}
	return outcome{err: fmt.Errorf("%w: internal error: applying the Raft log entry returned no result",
		ErrUnknownOutcome)}
}

// tick appends one Raft log entry for all keepalives in the current batch. It extends their leases without waiting for
// the commit, because expiring a lease too late is always safe. The last argument lists the groups whose members should
// receive the entry without delay.
func (t *term) tick(ctx context.Context, wg *sync.WaitGroup, changed ...fsm.GroupID) {
	s, batch := t.n.State(), t.batch
	t.batch = nil
	t.lessor.SyncWithState(t.n.cfg.Clock(), s)
	reports := map[fsm.NodeID]fsm.Report{}
	for _, b := range batch {
		if g, ok := s.Groups[b.Group]; ok && g.Lease.Holder == b.Node {
			t.lessor.Renew(b.received, g, b.Epoch, b.Instance)
		}
		if isReportUrgent(s, b.Keepalive) || t.isProgressDue(s, b.Keepalive) {
			if !b.Report.EqualIgnoringProgress(s.Nodes[b.Node].Report) {
				changed = append(changed, b.Group)
			}
			reports[b.Node] = b.Report
			t.lsnAt[b.Node] = time.Now()
		}
	}
	t.append(ctx, wg, encode(fsm.Tick{Reports: reports}), entryDone{changed: changed}, func(o outcome) {
		for _, b := range batch {
			b.reply <- o
		}
	})
}

// isReportUrgent reports whether the status report in a keepalive must be written to the Raft log immediately.
func isReportUrgent(s *fsm.State, k lease.Keepalive) bool {
	n, isKnown := s.Nodes[k.Node]
	g := s.Groups[k.Group]
	isArchiveAwaited := g.Backups.Run != nil || g.Restore != nil
	return isKnown && (!k.Report.EqualIgnoringProgress(n.Report) ||
		isArchiveAwaited && k.Report.Archived != n.Report.Archived)
}

// isProgressDue reports whether a keepalive has new progress values, such as WAL positions, and it is time to write
// them to the Raft log. That time is the same for all members of a group, so that their positions are comparable.
func (t *term) isProgressDue(s *fsm.State, k lease.Keepalive) bool {
	n, isKnown := s.Nodes[k.Node]
	old, r := n.Report, k.Report
	hasProgressed := r.Archived != old.Archived || r.Receive != old.Receive || r.Replay != old.Replay ||
		r.Copied != old.Copied || r.ToReplay != old.ToReplay || r.Rate != old.Rate || r.Stored != old.Stored
	interval := max(lsnReportInterval, time.Duration(len(s.Nodes))*lsnReportSpacing)
	return isKnown && hasProgressed && scheduleOf(s, k.Group).HasComeDue(interval, time.Since(t.lsnAt[k.Node]))
}

// expire proposes an Expire for every lease whose deadline has passed, and returns the time until the next check.
func (t *term) expire(ctx context.Context, wg *sync.WaitGroup) time.Duration {
	now := t.n.cfg.Clock()
	t.lessor.SyncWithState(now, t.n.State())
	maps.DeleteFunc(t.expiring, func(_ fsm.GroupID, again time.Time) bool {
		return !again.IsZero() && time.Until(again) <= 0
	})
	for _, e := range t.lessor.Expired(now) {
		if _, waits := t.expiring[e.Group]; waits {
			continue
		}
		t.expiring[e.Group] = time.Time{}
		t.n.cfg.Log.Warn("expiring the primary's lease: the primary did not renew it in time",
			"group", e.Group, "epoch", e.Epoch.String())
		s := entryDone{changed: []fsm.GroupID{e.Group}, expire: &e.Group}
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

// keepalive returns the answer to k. It first adds k to the next tick and waits for that tick's commit if k renews a
// lease, has an urgent report, or is its node's first keepalive in a renewal interval.
func (t *term) keepalive(ctx context.Context, k lease.Keepalive) (lease.KeepaliveAnswer, error) {
	k.Report = k.Report.Sanitized() // A report that differs from the state's copy is replicated again and again.
	b := pendingKeepalive{Keepalive: k, received: t.n.cfg.Clock(), reply: make(chan outcome, 1)}
	s := t.n.State()
	if active := s.Cluster.ActiveProtocol; active < fsm.Protocol {
		b.Report = fsm.WithoutNewerFields(k.Report, active)
	}
	t.mu.Lock()
	sincePrevious := time.Since(t.lastKeepalives[k.Node].At)
	t.lastKeepalives[k.Node] = ReceivedKeepalive{At: time.Now(), Instance: k.Instance, Report: k.Report, Lags: k.Lags}
	t.mu.Unlock()
	schedule := scheduleOf(s, k.Group)
	isRenewalTime := schedule.HasComeDue(lease.RenewalInterval(schedule.TTL), sincePrevious)
	if k.Epoch.IsZero() && !isRenewalTime && !isReportUrgent(s, b.Keepalive) {
		return t.answer(b, s), nil
	}
	o, err := sendAndWait(ctx, t, t.keepalives, b, b.reply)
	if err != nil {
		return lease.KeepaliveAnswer{}, err
	}
	return t.answer(b, o.State), nil
}

// answer builds the answer to a keepalive. If the keepalive names a lease, the state s must be the one right after the
// keepalive's own log entry.
func (t *term) answer(b pendingKeepalive, s *fsm.State) lease.KeepaliveAnswer {
	l, held := lease.Answer(s, b.Group, b.Node, b.Instance, b.Epoch)
	_, removed := s.Removed[b.Node]
	schedule := scheduleOf(s, b.Group)
	return lease.KeepaliveAnswer{
		Held: held, Lease: l, Index: s.Index, Removed: removed,
		NextIn: schedule.UntilKeepalive(l.Holder == b.Node), RenewIn: schedule.UntilRenewal(),
		Term: t.number, Time: time.Now(), Present: t.recentlySeenMembers(s, b.Group),
	}
}

// presentWithin is how long after its last keepalive a node is still reported to its group as alive.
const presentWithin = 10 * time.Second

// recentlySeenMembers lists the members of a group that have sent a keepalive recently.
func (t *term) recentlySeenMembers(s *fsm.State, g fsm.GroupID) (out []fsm.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range s.MemberIDs(g) {
		if h, ok := t.lastKeepalives[id]; ok && time.Since(h.At) < presentWithin {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

// scheduleOf returns the schedule of a group's keepalives. The groups renew their leases at the same moments, so that
// one Raft log entry serves many keepalives. In a large cluster they take turns, because a single burst would take
// so long to process that the last nodes would seem unreachable.
//
// The schedule follows the wall clock, like the agents' loops, so that a keepalive carries a new observation. A step of
// that clock only shifts the schedule.
func scheduleOf(s *fsm.State, g fsm.GroupID) lease.Schedule {
	ttl := s.Cluster.Settings.TTL
	if ttl <= 0 {
		ttl = fsm.DefaultSettings().TTL
	}
	groupNumber, turns := time.Duration(max(g, 0)), time.Duration(1+len(s.Nodes)/nodesPerTurn)
	shift := lease.Interval(ttl) * (groupNumber % turns) / turns
	shift += groupNumber * lease.RenewalInterval(ttl) // This spreads the groups' progress reports over several ticks.
	return lease.Schedule{TTL: ttl, Elapsed: time.Duration(time.Now().UnixNano()) - observationTime + shift}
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

// sendAndWait sends v to the leader's event loop through queue, and waits for the outcome on reply.
func sendAndWait[T any](ctx context.Context, t *term, queue chan T, v T, reply chan outcome) (outcome, error) {
	select {
	case queue <- v:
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
	case o := <-reply: // The outcome arrived just before the event loop ended.
		return o, o.err
	default:
		return outcome{}, errNotLeading // The entry was never appended.
	}
}

// encode encodes one of the leader's own commands. The command gets no request ID, because it is never retried.
func encode(c fsm.Command) []byte {
	b, err := fsm.Encode(c, "", time.Now())
	if err != nil {
		panic(err) // Encoding a struct of plain values cannot fail.
	}
	return b
}
