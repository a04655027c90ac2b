package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

const (
	barrierTimeout      = 10 * time.Second
	leadRetryDelay      = 50 * time.Millisecond // before leading again, if Raft still names this node
	transferTimeout     = 3 * time.Second
	leaseSettle         = 10 * time.Second // no transfer of leadership this soon after a lease changed
	minTransferInterval = 30 * time.Second
	membershipInterval  = time.Second
)

// Leadership lets the Raft leader propose commands and read the state during one Raft term. Proposals and reads fail
// once that term has ended.
type Leadership struct {
	Term uint64
	t    *term
}

// Propose appends a command to the Raft log, only if this node still leads in l.Term, and returns the command's result.
// ErrNoLeader means that the command was not applied. ErrUnknownOutcome means that it may have been applied.
func (l Leadership) Propose(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if err := l.t.n.awaitMigration(ctx); err != nil {
		return fsm.Result{}, fmt.Errorf("could not commit %s to the cluster state: %w", c.Kind(), err)
	}
	data, err := l.t.n.encodeProposal(c, "")
	if err != nil {
		return fsm.Result{}, fmt.Errorf("could not commit %s to the cluster state: %w", c.Kind(), err)
	}
	a, err := l.t.propose(ctx, data)
	if err != nil {
		return fsm.Result{}, fmt.Errorf("could not commit %s to the cluster state: %w", c.Kind(), wrapAsNoLeader(err))
	}
	return a.Result, nil
}

// Read is a linearizable read: the returned state includes every entry committed before the call. Success also proves
// that this node was still the leader in l.Term.
func (l Leadership) Read(ctx context.Context) (*fsm.State, error) {
	a, err := l.t.read(ctx)
	if err != nil {
		return nil, fmt.Errorf("could not read the current cluster state: %w", wrapAsNoLeader(err))
	}
	return a.State, nil
}

// Pin postpones automatic transfers of the leadership until Unpin is called, so that they interrupt no operator's
// command. It reports false, and pins nothing, if a transfer is in progress or the term has ended.
func (l Leadership) Pin() bool { return l.t.n.leadsIn(l.Term) && l.t.n.transferMu.TryRLock() }

// Unpin ends the effect of a successful Pin.
func (l Leadership) Unpin() { l.t.n.transferMu.RUnlock() }

func wrapAsNoLeader(err error) error {
	if errors.Is(err, errNotLeading) && !errors.Is(err, ErrUnknownOutcome) {
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	return err
}

// State returns the newest state that this node has applied.
func (l Leadership) State() *fsm.State { return l.t.n.State() }

// Age returns how long this node has been the leader.
func (l Leadership) Age() time.Duration { return time.Since(l.t.ready) }

// SinceKeepalive returns the time since a node's last keepalive.
//
// If no keepalive has arrived in this Raft term, ok is false. The time then counts from the start of the term, because
// the node may have sent keepalives to the previous leader until then. The previous leader itself is an exception:
// while it has not answered in this term, its time counts from the last Raft message that it sent to this node.
func (l Leadership) SinceKeepalive(id fsm.NodeID) (ago time.Duration, ok bool) {
	if h, ok := l.LastKeepalive(id); ok {
		return time.Since(h.At), true
	}
	answered, _ := l.t.n.net.contacts.lastAnswer(id, l.Term)
	if l.t.formerLeader != nil && id == *l.t.formerLeader && answered.IsZero() && !l.t.formerLeaderContact.IsZero() {
		return time.Since(l.t.formerLeaderContact), false
	}
	return time.Since(l.t.ready), false
}

// HolderInstance returns the sentinel in the last keepalive that a group's lease holder has sent in this Raft term, or
// "" if there is none. After a reboot, it differs from the sentinel that has the lease.
func (l Leadership) HolderInstance(g fsm.Group) string {
	last, _ := l.LastKeepalive(g.Lease.Holder)
	return last.Instance
}

// LeaseSilence returns the time since the last keepalive from the sentinel that has a group's lease. If there was none
// in this Raft term, the time counts from the start of the term.
func (l Leadership) LeaseSilence(g fsm.GroupID) time.Duration {
	l.t.mu.Lock()
	defer l.t.mu.Unlock()
	return time.Since(cmp.Or(l.t.leaseSeenAt[g], l.t.ready))
}

// FormerLeaderContact returns when this node last followed or led before this term, or last granted a vote. The time is
// zero if none of that has happened since the node started.
func (l Leadership) FormerLeaderContact() time.Time { return l.t.formerLeaderContact }

// LastKeepalive returns the last keepalive that a node sent in this Raft term, and false if there is none. The status
// report in the keepalive may be newer than the one in the replicated state.
func (l Leadership) LastKeepalive(id fsm.NodeID) (ReceivedKeepalive, bool) {
	l.t.mu.Lock()
	defer l.t.mu.Unlock()
	h, ok := l.t.lastKeepalives[id]
	return h, ok
}

// observeLeader records each newly elected leader and signals the election. It is a raft.FilterFn that always returns
// false, so Raft queues no observation.
func (n *Node) observeLeader(o *raft.Observation) bool {
	if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID != "" {
		lostAt := n.leaderLostAt.Swap(nil)
		if n.outageEndedAt.Load() == nil || lostAt != nil && time.Since(*lostAt) > n.State().Cluster.Settings.TTL {
			n.outageEndedAt.Store(new(time.Now()))
		}
		if id := fsm.NodeID(l.LeaderID); id != n.cfg.ID {
			n.formerLeader.Store(&id)
			n.hasKnownLeader.Store(true)
		}
		n.elected.Notify()
	} else if ok {
		n.leaderLostAt.Store(new(time.Now()))
	}
	return false
}

func (n *Node) leadsIn(term uint64) bool {
	rf := n.raft.Load()
	return rf != nil && rf.State() == raft.Leader && rf.CurrentTerm() == term
}

// leadWhenElected does the leader's work whenever this node is elected, until ctx ends. After each value from Raft's
// LeaderCh, it checks Raft's state and term itself. The channel alone is not enough: it keeps only its last value, so a
// quick loss and regain of leadership could go unnoticed.
func (n *Node) leadWhenElected(ctx context.Context, rf *raft.Raft) {
	for {
		again := time.Hour
		if rf.State() == raft.Leader {
			n.lead(ctx, rf, rf.CurrentTerm())
			again = leadRetryDelay
		}
		select {
		case <-ctx.Done():
		case <-rf.LeaderCh():
		case <-time.After(again):
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// lead does the leader's work during the Raft term termNumber. It returns when all goroutines of that term have ended.
func (n *Node) lead(ctx context.Context, rf *raft.Raft, termNumber uint64) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stillLeads := func() bool { return rf.State() == raft.Leader && rf.CurrentTerm() == termNumber }
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	begun := make(chan *term, 1)
	wg.Go(func() { begun <- n.beginTerm(rf, termNumber, stillLeads) })
	for {
		select {
		case <-ctx.Done():
			return
		case <-rf.LeaderCh():
			if !stillLeads() {
				return
			}
		case t := <-begun:
			if t == nil {
				return
			}
			n.cfg.Log.Info("this node is the Raft leader", "term", termNumber)
			defer n.cfg.Log.Info("this node is no longer the Raft leader", "term", termNumber)
			n.term.Store(t)
			defer n.term.Store(nil)
			wg.Go(func() { t.run(ctx) })
			wg.Go(func() { n.manageMembership(ctx, t) })
			if n.cfg.Lead != nil {
				wg.Go(func() { n.cfg.Lead(ctx, Leadership{Term: termNumber, t: t}) })
			}
		}
	}
}

// beginTerm prepares a newly elected leader. It waits for a Raft barrier, after which the local state includes
// everything committed in earlier terms. It returns nil if that fails or if leadership was lost meanwhile.
func (n *Node) beginTerm(rf *raft.Raft, termNumber uint64, stillLeads func() bool) *term {
	electedAt := time.Now()
	if err := rf.Barrier(barrierTimeout).Error(); err != nil || !stillLeads() {
		if err != nil {
			n.cfg.Log.Debug("new Raft leader could not confirm that it has applied all earlier log entries",
				"term", termNumber, "error", err)
		}
		return nil
	}
	if s, inc := n.State(), n.cfg.Dialer.Identity.Incarnation(); s.Cluster.ID != "" && s.Cluster.Incarnation < inc {
		recovered := fsm.Recovered{Incarnation: inc, Site: s.Nodes[n.cfg.ID].Site, Failover: n.cfg.SiteFailover}
		o := awaitOutcome(rf.ApplyLog(newEntry(encode(recovered), termNumber), barrierTimeout))
		if o.err != nil || !o.OK {
			n.cfg.Log.Warn("could not record in the cluster state that it was rebuilt by 'matriarch recover'",
				"incarnation", inc, "reason", o.Reason, "error", o.err)
			return nil
		}
		n.cfg.Log.Warn("cluster state was rebuilt by 'matriarch recover': nodes from before the recovery must join "+
			"again with 'matriarch join'",
			"incarnation", inc)
	}
	if n.isStartingCold(electedAt) {
		if o := awaitOutcome(rf.ApplyLog(newEntry(encode(fsm.ColdStart{}), termNumber), barrierTimeout)); o.err != nil {
			n.cfg.Log.Debug("could not record that the cluster has just started", "term", termNumber, "error", o.err)
			return nil
		}
		n.hasKnownLeader.Store(true)
	}
	if !stillLeads() {
		return nil
	}
	return newTerm(n, rf, termNumber)
}

// isStartingCold reports whether a new leader must record an fsm.ColdStart. With a standby site, every leader does so
// for a while after an outage, because the first one may have failed before it could.
func (n *Node) isStartingCold(electedAt time.Time) bool {
	s, outageEnd := n.State(), cmp.Or(n.outageEndedAt.Load(), &electedAt)
	_, hasStandbySite := s.StandbySite()
	return !n.hasKnownLeader.Load() || hasStandbySite && electedAt.Sub(*outageEnd) < s.Cluster.Settings.TTL
}

// transferBeforeStop transfers leadership before this node stops, which spares the others an election timeout.
func (n *Node) transferBeforeStop(rf *raft.Raft) {
	if rf.State() != raft.Leader || n.failure.Load() != nil {
		return
	}
	n.tryTransfer(rf.LeadershipTransfer)
}

// tryTransfer transfers leadership, and only logs a failure.
func (n *Node) tryTransfer(begin func() raft.Future) {
	if err := n.transferAndWait(begin); err != nil {
		n.cfg.Log.Debug("could not transfer Raft leadership", "error", err)
	}
}

// transferAndWait starts a leadership transfer by calling begin, and waits for the result. The wait has a timeout,
// because a leader that cannot commit cannot finish a transfer.
func (n *Node) transferAndWait(begin func() raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- begin().Error() }()
	select {
	case err := <-done:
		return err
	case <-time.After(transferTimeout):
		return fmt.Errorf("timed out after %s", transferTimeout)
	}
}
