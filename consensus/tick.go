package consensus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

const (
	tickWindow        = 5 * time.Millisecond  // keepalives this close together share an entry
	tickPerNode       = 50 * time.Microsecond // widens tickWindow per node, as all nodes store every entry
	nodesPerTurn      = 256                   // nodes that send their keepalives at the same moment
	enqueueTimeout    = maxWriteTime          // for Raft's main goroutine to take an entry
	lsnReportInterval = 4 * time.Second       // how often a node's mere WAL progress is replicated
	lsnReportSpacing  = 50 * time.Millisecond // widens lsnReportInterval per node, for large clusters
	observationTime   = 10 * time.Millisecond // for an agent to observe its server
	expireRetryDelay  = 50 * time.Millisecond // while an Expire is pending, and after a failed one
)

// quietLogProtocol is the protocol version from which an idle cluster appends no entries. The proxy of an older node
// takes a Raft index that stands still for a lost leader.
const quietLogProtocol = 4

// term is the Raft leader's state for one term. It is created once the new leader has applied all earlier log entries.
// Its event loop (the method run) is the only goroutine that appends commands to the log and expires leases. No
// keepalive waits for that loop, because the loop waits for the disk.
type term struct {
	n            *Node
	number       uint64
	rf           *raft.Raft
	ready        time.Time
	commitTimes  maxCommitTime
	pendingSince atomic.Pointer[time.Time] // when the oldest uncommitted tick was appended; nil if there is none

	formerLeader        *fsm.NodeID // the leader before this one, if known
	formerLeaderContact time.Time   // the time of that leader's last message, or later

	batchGrown  poll.Signal
	proposals   chan proposal
	entriesDone chan entryDone
	done        chan struct{} // closed when the loop has ended and every entry's outcome is known

	// Only the event loop uses the following fields.
	seq                 uint64                   // the number of entries appended in this term
	pendingTicks        int                      // the ticks that are not committed yet
	isTickDue           bool                     // the next tick waits for its timer, or for the pending ticks
	isCommitUnannounced bool                     // no entry has been appended since the commit of a change
	lsnAt               map[fsm.NodeID]time.Time // when each node's report was last replicated

	mu              sync.Mutex
	lessor          *lease.Lessor
	expiring        map[fsm.GroupID]time.Time      // zero while an Expire is pending; after a failure, when to retry
	batch           map[fsm.NodeID]lease.Keepalive // the keepalives for the next tick
	firstKeepalives map[fsm.GroupID]fsm.Epoch      // the epochs whose first keepalive has arrived
	newlyGranted    []fsm.GroupID                  // the groups whose first keepalive is in the batch
	lastKeepalives  map[fsm.NodeID]ReceivedKeepalive
	leaseSeenAt     map[fsm.GroupID]time.Time // the last keepalive from the sentinel that had the group's lease
	readLeaseEnds   map[fsm.GroupID]time.Time // the end of the last read lease that this leader has granted
}

// ReceivedKeepalive is a node's keepalive as the Raft leader received it, with its time of arrival.
type ReceivedKeepalive struct {
	At       time.Time
	Instance string
	Report   fsm.Report
	Lags     map[fsm.NodeID]lease.Lag

	StoppedEpoch fsm.Epoch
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
	isTick   bool          // the entry had a batch of keepalives
	failed   bool
}

func newTerm(n *Node, rf *raft.Raft, number uint64) *term {
	return &term{
		n: n, number: number, rf: rf, ready: time.Now(), formerLeader: n.formerLeader.Swap(nil),
		formerLeaderContact: rf.LastContact(),
		batchGrown:          poll.NewSignal(), proposals: make(chan proposal),
		entriesDone: make(chan entryDone), done: make(chan struct{}),
		lessor: lease.NewLessor(n.cfg.Clock(), n.State()), expiring: map[fsm.GroupID]time.Time{},
		firstKeepalives: map[fsm.GroupID]fsm.Epoch{}, batch: map[fsm.NodeID]lease.Keepalive{},
		lsnAt: map[fsm.NodeID]time.Time{}, lastKeepalives: map[fsm.NodeID]ReceivedKeepalive{},
		leaseSeenAt: map[fsm.GroupID]time.Time{}, readLeaseEnds: map[fsm.GroupID]time.Time{},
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
		case <-t.batchGrown:
			switch {
			case t.hasFirstKeepalive(): // A new primary is waiting for the log.
				t.tick(ctx, &wg)
			case !t.isTickDue:
				t.isTickDue = true
				t.scheduleTick(window)
			}
			continue // A keepalive shortens no lease, and checking all leases for each one would take quadratic time.
		case <-window.C:
			t.isTickDue = false
			t.tick(ctx, &wg)
		case p := <-t.proposals:
			t.append(ctx, &wg, p.data, entryDone{isUrgent: true, changed: p.changed}, func(o outcome) { p.reply <- o })
		case s := <-t.entriesDone:
			if s.expire != nil {
				t.onExpireDone(*s.expire, s.failed)
			}
			if s.isTick {
				t.onTickDone()
				t.scheduleTick(window)
			}
			// Followers learn the commit index from the next entry. Send an empty tick, unless a tick is due anyway.
			// If later entries are pending, one empty tick follows the last of them.
			t.isCommitUnannounced = t.isCommitUnannounced || s.isUrgent || len(s.changed) > 0
			if t.isCommitUnannounced && s.seq == t.seq && !t.isTickDue {
				t.announceCommit(ctx, &wg)
			}
		case <-expiry.C:
		}
		expiry.Reset(t.expire(ctx, &wg))
	}
}

// scheduleTick starts the timer of a tick that is due, unless an earlier tick is not committed yet. On a slow disk,
// ticks would otherwise queue up, and delay all commands.
func (t *term) scheduleTick(window *time.Timer) {
	if t.isTickDue && t.pendingTicks == 0 {
		window.Reset(max(tickWindow, time.Duration(len(t.n.State().Nodes))*tickPerNode))
	}
}

// announceCommit appends an empty tick, from which the followers learn the commit index.
func (t *term) announceCommit(ctx context.Context, wg *sync.WaitGroup) {
	t.append(ctx, wg, encode(fsm.Tick{}), entryDone{}, func(outcome) {})
}

// isFirstKeepalive reports whether k is the first keepalive that this leader has received for a newly granted lease.
// Its tick is urgent, because the new primary cannot accept writes until its state is as new as the answer. The
// function returns true only once for each epoch. The caller holds t.mu.
func (t *term) isFirstKeepalive(s *fsm.State, k lease.Keepalive) bool {
	g, ok := s.Groups[k.Group]
	if !ok || g.IsOpen() || k.Epoch.IsZero() || g.Lease.Epoch != k.Epoch || g.Lease.Holder != k.Node ||
		t.firstKeepalives[k.Group] == k.Epoch {
		return false
	}
	t.firstKeepalives[k.Group] = k.Epoch
	return true
}

func (t *term) hasFirstKeepalive() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.newlyGranted) > 0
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

// tick appends one Raft log entry with the changed reports of the batched keepalives. If no entry is needed, it sends
// heartbeats instead, because the keepalives wait for the voters to confirm the leadership.
func (t *term) tick(ctx context.Context, wg *sync.WaitGroup) {
	t.mu.Lock()
	batch, changed := t.batch, t.newlyGranted
	t.batch, t.newlyGranted = map[fsm.NodeID]lease.Keepalive{}, nil
	t.mu.Unlock()
	if len(batch) == 0 && !t.isCommitUnannounced {
		return
	}
	s, reports := t.n.State(), map[fsm.NodeID]fsm.Report{}
	for id, k := range batch {
		if !s.NeedsMigration() && (isReportUrgent(s, k) || t.isProgressDue(s, k)) { // See awaitMigration.
			if !k.Report.EqualIgnoringProgress(s.Nodes[id].Report) {
				changed = append(changed, k.Group)
			}
			reports[id] = k.Report
			t.lsnAt[id] = time.Now()
		}
	}
	// An answer names the commit index. After a change of the voters, the state reaches it only with a further command.
	needsEntry := len(reports) > 0 || len(changed) > 0 || t.isCommitUnannounced || s.Index < t.rf.CommitIndex()
	if !needsEntry && s.Cluster.ActiveProtocol >= quietLogProtocol {
		t.n.net.messages.requestHeartbeats()
		t.rf.VerifyLeader() // This only wakes the library's senders. Its result would prove nothing.
		return
	}
	t.pendingTicks++
	t.pendingSince.CompareAndSwap(nil, new(time.Now()))
	t.append(ctx, wg, encode(fsm.Tick{Reports: reports}), entryDone{isTick: true, changed: changed}, func(outcome) {})
}

func (t *term) onTickDone() {
	t.pendingTicks--
	if t.pendingTicks == 0 {
		t.pendingSince.Store(nil)
	}
}

// areCommitsSlow reports whether a recent or a pending commit has taken longer than limit.
func (t *term) areCommitsSlow(limit time.Duration) bool {
	since := t.pendingSince.Load()
	return t.commitTimes.get() > limit || since != nil && time.Since(*since) > limit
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
	expired, wait := t.beginExpiries()
	for _, e := range expired {
		t.n.cfg.Log.Warn("expiring the primary's lease: the primary did not renew it in time",
			"group", e.Group, "epoch", e.Epoch.String())
		s := entryDone{changed: []fsm.GroupID{e.Group}, expire: &e.Group}
		t.append(ctx, wg, encode(e), s, func(outcome) {})
	}
	return wait
}

// beginExpiries returns the commands for the leases whose deadline has passed, and the time until the next check. These
// leases cannot be renewed from now on, unless their commands fail.
func (t *term) beginExpiries() (expired []fsm.Expire, wait time.Duration) {
	now := t.n.cfg.Clock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lessor.SyncWithState(now, t.n.State())
	maps.DeleteFunc(t.expiring, func(_ fsm.GroupID, again time.Time) bool {
		return !again.IsZero() && time.Until(again) <= 0
	})
	for _, e := range t.lessor.Expired(now) {
		if _, waits := t.expiring[e.Group]; !waits {
			t.expiring[e.Group] = time.Time{}
			expired = append(expired, e)
		}
	}
	wait, ok := t.lessor.Next(now)
	switch {
	case !ok:
		return expired, time.Second
	case len(t.expiring) > 0:
		return expired, max(wait, expireRetryDelay)
	}
	return expired, max(wait, time.Millisecond)
}

func (t *term) onExpireDone(g fsm.GroupID, hasFailed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if hasFailed { // Raft refuses every entry during a leadership transfer.
		t.expiring[g] = time.Now().Add(expireRetryDelay)
	} else {
		delete(t.expiring, g)
	}
}

// keepalive returns the answer to k, and never waits for a disk. If k renews a lease, has an urgent report, or is its
// node's first keepalive in a renewal interval, it joins the next tick, and the voters must confirm the leadership.
func (t *term) keepalive(ctx context.Context, k lease.Keepalive) (lease.KeepaliveAnswer, error) {
	k.Report = k.Report.Sanitized() // A report that differs from the state's copy is replicated again and again.
	t.n.requestDiskCheck(leaderDiskCheckInterval)
	s := t.n.State()
	t.mu.Lock()
	sincePrevious := time.Since(t.lastKeepalives[k.Node].At)
	t.lastKeepalives[k.Node] = ReceivedKeepalive{
		At: time.Now(), Instance: k.Instance, Report: k.Report, Lags: k.Lags, StoppedEpoch: k.StoppedEpoch,
	}
	if l := s.Groups[k.Group].Lease; l.Holder == k.Node && l.Instance == k.Instance {
		t.leaseSeenAt[k.Group] = time.Now()
	}
	t.mu.Unlock()
	if active := s.Cluster.ActiveProtocol; active < fsm.Protocol {
		k.Report = fsm.WithoutNewerFields(k.Report, active)
	}
	schedule := scheduleOf(s, k.Group)
	isRenewalTime := schedule.HasComeDue(lease.RenewalInterval(schedule.TTL), sincePrevious)
	if k.Epoch.IsZero() && !isRenewalTime && !isReportUrgent(s, k) {
		return t.answer(k, s, false), nil
	}
	committed := t.rf.CommitIndex() // A follower may have applied more entries than this node.
	s, isRenewed := t.acceptKeepalive(k)
	if err := t.confirmLeadership(ctx); err != nil {
		return lease.KeepaliveAnswer{}, err
	}
	answer := t.answer(k, s, isRenewed)
	answer.Index = max(answer.Index, committed)
	return answer, nil
}

// acceptKeepalive adds k to the next tick, and renews the lease that k names. It returns the state in which it has
// checked the lease. Expiring a lease too late is always safe, so the renewal need not be undone if k gets no answer.
func (t *term) acceptKeepalive(k lease.Keepalive) (s *fsm.State, isRenewed bool) {
	receivedAt := t.n.cfg.Clock()
	t.mu.Lock()
	defer t.mu.Unlock()
	s = t.n.State() // This state includes every Expire that is no longer listed in t.expiring.
	t.batch[k.Node] = k
	if t.isFirstKeepalive(s, k) {
		t.newlyGranted = append(t.newlyGranted, k.Group)
	}
	t.batchGrown.Notify()
	_, isExpiring := t.expiring[k.Group]
	return s, !isExpiring && t.lessor.Renew(receivedAt, s.Groups[k.Group], k)
}

func (t *term) answer(k lease.Keepalive, s *fsm.State, isRenewed bool) lease.KeepaliveAnswer {
	l := s.Groups[k.Group].Lease
	_, removed := s.Removed[k.Node]
	schedule := scheduleOf(s, k.Group)
	present, silences := t.listPresence(s, k.Group)
	return lease.KeepaliveAnswer{
		Held: isRenewed, Lease: l, Index: s.Index, Removed: removed,
		NextIn: schedule.UntilKeepalive(l.Holder == k.Node), RenewIn: schedule.UntilRenewal(),
		Term: t.number, Time: time.Now(), Present: present, Silences: silences,
		ReadLeaseTTL: t.grantReadLease(k, l),
	}
}

// presentWithin is how long after its last keepalive a node is still reported to its group as alive.
const presentWithin = 10 * time.Second

// listPresence lists the members of a group that have sent a keepalive recently. For those that have sent one earlier,
// it returns how long ago that was.
func (t *term) listPresence(s *fsm.State, g fsm.GroupID) (present []fsm.NodeID, silences map[fsm.NodeID]time.Duration) {
	silences = map[fsm.NodeID]time.Duration{}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range s.MemberIDs(g) {
		if h, ok := t.lastKeepalives[id]; ok && time.Since(h.At) < presentWithin {
			present = append(present, id)
		} else if ok {
			silences[id] = time.Since(h.At)
		}
	}
	slices.Sort(present)
	return present, silences
}

// scheduleOf returns the schedule of a group's keepalives. The groups renew their leases at the same moments, so that
// one round of messages serves many keepalives. In a large cluster they take turns, because a single burst would take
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

// enqueue sends p to the leader's event loop, and waits for the outcome.
func (t *term) enqueue(ctx context.Context, p proposal) (fsm.Applied, error) {
	p.reply = make(chan outcome, 1)
	select {
	case t.proposals <- p:
	case <-t.done:
		return fsm.Applied{}, errNotLeading
	case <-ctx.Done():
		return fsm.Applied{}, fmt.Errorf("%w: %w", errNotLeading, ctx.Err())
	}
	select {
	case o := <-p.reply: // The event loop answers every proposal that it has received.
		return o.Applied, o.err
	case <-ctx.Done():
		return fsm.Applied{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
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
