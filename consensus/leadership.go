package consensus

import (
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
	leadRetryDelay      = 50 * time.Millisecond // after a term that ended without another leader
	transferTimeout     = 3 * time.Second
	leaseSettle         = 10 * time.Second // leadership is not moved so soon after a lease changed
	minTransferInterval = 30 * time.Second
	membershipInterval  = time.Second
)

// Leadership is the leader's access to the log during one term. Its proposals and reads fail after the term.
type Leadership struct {
	Term uint64
	t    *term
}

// Propose appends a command in this term only, and returns its result. After ErrNoLeader the command was not applied.
// After ErrUnknownOutcome it may have been.
func (l Leadership) Propose(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	data, err := l.t.n.encodeProposal(c, "")
	if err != nil {
		return fsm.Result{}, fmt.Errorf("propose %s: %w", c.Kind(), err)
	}
	a, err := l.t.propose(ctx, data)
	if err != nil {
		return fsm.Result{}, fmt.Errorf("propose %s: %w", c.Kind(), noLeader(err))
	}
	return a.Result, nil
}

// Read returns a state that includes everything committed when it was called, and proves that this term still leads.
func (l Leadership) Read(ctx context.Context) (*fsm.State, error) {
	a, err := l.t.read(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the newest state: %w", noLeader(err))
	}
	return a.State, nil
}

func noLeader(err error) error {
	if errors.Is(err, errNotLeading) && !errors.Is(err, ErrUnknownOutcome) {
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	return err
}

// State is the newest state applied here.
func (l Leadership) State() *fsm.State { return l.t.n.State() }

// Heard returns the time since a node's last keepalive. If none has arrived in this term, ok is false and the time
// counts from the start of the term, because an earlier leader may have received keepalives. For a former leader that
// does not answer, it counts from that leader's last message.
func (l Leadership) Heard(id fsm.NodeID) (ago time.Duration, ok bool) {
	if h, ok := l.LastKeepalive(id); ok {
		return time.Since(h.At), true
	}
	answered, _ := l.t.n.net.contacts.lastAnswer(id, l.Term)
	if l.t.formerLeader != nil && id == *l.t.formerLeader && answered.IsZero() && !l.t.formerLeaderContact.IsZero() {
		return time.Since(l.t.formerLeaderContact), false
	}
	return time.Since(l.t.ready), false
}

// LastKeepalive returns a node's last keepalive in this term. Its report may be newer than the replicated one.
func (l Leadership) LastKeepalive(id fsm.NodeID) (ReceivedKeepalive, bool) {
	l.t.mu.Lock()
	defer l.t.mu.Unlock()
	h, ok := l.t.lastKeepalives[id]
	return h, ok
}

// observe is a raft.FilterFn that notes each new leader and passes nothing on.
func (n *Node) observe(o *raft.Observation) bool {
	if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID != "" {
		if id := fsm.NodeID(l.LeaderID); id != n.cfg.ID {
			n.formerLeader.Store(&id)
		}
		n.elected.fire()
	}
	return false
}

// leadWhenElected runs each term in which this node leads. Raft's LeaderCh keeps only its last value and can merge a
// loss with a gain, so it serves only as a signal to compare terms.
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

// lead runs one term, and returns when all of the term's goroutines have ended.
func (n *Node) lead(ctx context.Context, rf *raft.Raft, number uint64) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	still := func() bool { return rf.State() == raft.Leader && rf.CurrentTerm() == number }
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	begun := make(chan *term, 1)
	wg.Go(func() { begun <- n.beginTerm(rf, number, still) })
	for {
		select {
		case <-ctx.Done():
			return
		case <-rf.LeaderCh():
			if !still() {
				return
			}
		case t := <-begun:
			if t == nil {
				return
			}
			n.cfg.Log.Info("this node is the Raft leader", "term", number)
			defer n.cfg.Log.Info("this node is no longer the Raft leader", "term", number)
			n.term.Store(t)
			defer n.term.Store(nil)
			wg.Go(func() { t.run(ctx) })
			wg.Go(func() { n.manageMembership(ctx, t) })
			if n.cfg.Lead != nil {
				wg.Go(func() { n.cfg.Lead(ctx, Leadership{Term: number, t: t}) })
			}
		}
	}
}

// beginTerm waits for a Barrier, after which the local state includes everything committed in earlier terms. It returns
// nil if the term has ended.
func (n *Node) beginTerm(rf *raft.Raft, number uint64, still func() bool) *term {
	if err := rf.Barrier(barrierTimeout).Error(); err != nil || !still() {
		if err != nil {
			n.cfg.Log.Debug("barrier not passed", "term", number, "error", err)
		}
		return nil
	}
	if s, inc := n.State(), n.cfg.Dialer.Identity.Incarnation(); s.Cluster.ID != "" && s.Cluster.Incarnation < inc {
		o := awaitOutcome(rf.ApplyLog(newEntry(encode(fsm.Recovered{Incarnation: inc}), number), barrierTimeout))
		if o.err != nil || !o.OK {
			n.cfg.Log.Warn("begin a new incarnation", "incarnation", inc, "reason", o.Reason, "error", o.err)
			return nil
		}
		n.cfg.Log.Warn("control plane rebuilt: a new incarnation begins", "incarnation", inc)
	}
	if !still() {
		return nil
	}
	return newTerm(n, rf, number)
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

// transferAndWait transfers leadership. It has a timeout, because a leader that cannot commit cannot finish a transfer.
func (n *Node) transferAndWait(begin func() raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- begin().Error() }()
	select {
	case err := <-done:
		return err
	case <-time.After(transferTimeout):
		return fmt.Errorf("not done within %s", transferTimeout)
	}
}
