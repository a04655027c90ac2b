package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// leaseTracker holds the deadline of this node's lease, and is safe for concurrent use. Answered keepalives and
// failsafe mode extend the deadline, and the agent's main loop reads it. A lease is valid only for the sentinel process
// that it was granted to.
type leaseTracker struct {
	mu       sync.Mutex
	holder   *lease.Holder
	instance string
	// confirmedEpoch is the epoch for which the leader has answered a keepalive of this process.
	confirmedEpoch fsm.Epoch
	// confirmedIndex is the Raft index in the first such answer. A state with at least this index lists every member
	// that joined earlier.
	confirmedIndex uint64
	// requiredPledgers lists the members that this process has allowed to become primary. To extend the lease without a
	// Raft leader, each of these members must promise not to become primary.
	requiredPledgers []fsm.NodeID
}

// restore initializes the tracker with the lease deadline that an earlier agent process gave to the sentinel.
func (l *leaseTracker) restore(instance string, e fsm.Epoch, until lease.Stamp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder, l.instance = lease.NewHolder(instance), instance
	l.holder.Restore(e, until)
}

// renew processes the answer to a keepalive. It returns the deadline, and whether the deadline has moved.
func (l *leaseTracker) renew(sentAt lease.Stamp, instance string, answer lease.KeepaliveAnswer) (lease.Stamp, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	granted := answer.Lease
	if l.instance != instance {
		l.holder = lease.NewHolder(instance)
		l.instance = instance
		l.confirmedEpoch = fsm.Epoch{}
	}
	moved := l.holder.Renew(sentAt, granted.Instance, granted.Epoch, granted.TTL)
	e, until, _ := l.holder.Until()
	if granted.Instance == instance && e == granted.Epoch && l.confirmedEpoch != e {
		l.confirmedEpoch = e
		l.confirmedIndex = answer.Index
		l.requiredPledgers = nil
	}
	return until, moved
}

// deadline returns the deadline of the lease, and whether the lease belongs to the epoch.
func (l *leaseTracker) deadline(e fsm.Epoch) (lease.Stamp, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	held, until, ok := l.holder.Until()
	return until, ok && held == e
}

func (l *leaseTracker) timeLeft(instance string, e fsm.Epoch, now lease.Stamp) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.holder == nil || l.instance != instance {
		return 0
	}
	return l.holder.Left(e, now)
}

// isConfirmed reports whether the Raft leader has confirmed this agent's lease for epoch e, and the node's replicated
// state is at least as new as that confirmation. The argument index is the Raft index of the node's state.
func (l *leaseTracker) isConfirmed(instance string, e fsm.Epoch, index uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isAnsweredLocked(instance, e) && index >= l.confirmedIndex
}

func (l *leaseTracker) isAnsweredLocked(instance string, e fsm.Epoch) bool {
	return l.holder != nil && l.instance == instance && l.confirmedEpoch == e && !e.IsZero()
}

// isRenewedByLeader reports whether the lease was last renewed by the Raft leader, and not extended by failsafe mode.
// The result is false while the node's replicated state, at the given Raft index, is older than the leader's first
// renewal in the epoch.
func (l *leaseTracker) isRenewedByLeader(instance string, e fsm.Epoch, index uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isAnsweredLocked(instance, e) && index >= l.confirmedIndex && l.holder.ConfirmedByLeader(e)
}

// isExtendedByPledges reports whether the lease is valid only because the other members promised not to become primary
// (failsafe mode).
func (l *leaseTracker) isExtendedByPledges(instance string, e fsm.Epoch, now lease.Stamp) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isAnsweredLocked(instance, e) && !l.holder.ConfirmedByLeader(e) && l.holder.Left(e, now) > 0
}

// extend extends the lease without a Raft leader, and returns the new deadline. The argument pledged lists the members
// that promised not to become primary. extend returns false unless the list has every member that may become primary.
func (l *leaseTracker) extend(
	askedAt, now lease.Stamp, instance string, e fsm.Epoch, length time.Duration, pledged []fsm.NodeID,
) (lease.Stamp, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	missing := slices.ContainsFunc(l.requiredPledgers, func(id fsm.NodeID) bool {
		return !slices.Contains(pledged, id)
	})
	if !l.isAnsweredLocked(instance, e) || missing || !l.holder.Extend(askedAt, now, e, length) {
		return lease.Stamp{}, false
	}
	_, until, _ := l.holder.Until()
	return until, true
}

// requirePledges sets the members whose consent the primary needs to extend its lease in failsafe mode. It changes
// nothing and returns false while the lease is already extended in that mode, because some of these members may not
// have consented to that extension.
func (l *leaseTracker) requirePledges(instance string, e fsm.Epoch, members []fsm.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isAnsweredLocked(instance, e) || !l.holder.ConfirmedByLeader(e) {
		return false
	}
	l.requiredPledgers = members
	return true
}

// onLeaseExtended gives the new deadline to the sentinel. It wakes the agent's main loop if the latest decision saw no
// valid lease.
func (e *env) onLeaseExtended(ctx context.Context, epoch fsm.Epoch, until lease.Stamp) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if err := e.sentinel.SetDeadline(ctx, epoch, until); err != nil {
		e.log.Warn("could not send the lease deadline to the sentinel (fencing process): if this continues, a "+
			"primary on this node is stopped at the previous deadline", "epoch", epoch.String(), "error", err)
	}
	if snap := e.snapshot.Load(); snap == nil || snap.View.LeaseLeft <= 0 {
		e.wakeLoop.Notify()
	}
}
