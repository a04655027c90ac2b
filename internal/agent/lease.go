package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// leaseTracker makes a lease.Holder safe for concurrent use: keepalives and pledges extend the lease, and the loop
// reads it. A lease counts only for the sentinel instance that it was granted to.
type leaseTracker struct {
	mu       sync.Mutex
	holder   *lease.Holder
	instance string
	// confirmedEpoch is the epoch for which the leader has answered a keepalive of this process.
	confirmedEpoch fsm.Epoch
	// confirmedIndex is the Raft index of the first such answer. A state that is as new has all earlier members.
	confirmedIndex uint64
	// mustPledge lists the members that this process has made eligible. An extension needs the pledges of all of them.
	mustPledge []fsm.NodeID
}

// restore takes over the deadline that an earlier agent gave to the sentinel.
func (l *leaseTracker) restore(instance string, e fsm.Epoch, until lease.Stamp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder, l.instance = lease.NewHolder(instance), instance
	l.holder.Restore(e, until)
}

// renew processes the answer to a keepalive. It returns the deadline, and whether the deadline has moved.
func (l *leaseTracker) renew(sent lease.Stamp, instance string, answer lease.KeepaliveAnswer) (lease.Stamp, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	granted := answer.Lease
	if l.instance != instance {
		l.holder, l.instance, l.confirmedEpoch = lease.NewHolder(instance), instance, fsm.Epoch{}
	}
	moved := l.holder.Answered(sent, granted.Instance, granted.Epoch, granted.TTL)
	e, until, _ := l.holder.Until()
	if granted.Instance == instance && e == granted.Epoch && l.confirmedEpoch != e {
		l.confirmedEpoch, l.confirmedIndex, l.mustPledge = e, answer.Index, nil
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

// isConfirmed reports whether the leader has answered a keepalive of this process for the epoch, and a state with the
// given index is at least as new as that answer.
func (l *leaseTracker) isConfirmed(instance string, e fsm.Epoch, index uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isAnsweredLocked(instance, e) && index >= l.confirmedIndex
}

func (l *leaseTracker) isAnsweredLocked(instance string, e fsm.Epoch) bool {
	return l.holder != nil && l.instance == instance && l.confirmedEpoch == e && !e.IsZero()
}

// isRenewedByLeader reports whether the lease is confirmed and no pledge extends it.
func (l *leaseTracker) isRenewedByLeader(instance string, e fsm.Epoch, index uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isAnsweredLocked(instance, e) && index >= l.confirmedIndex && l.holder.Leased(e)
}

// isExtendedByPledges reports whether the lease is valid because of pledges.
func (l *leaseTracker) isExtendedByPledges(instance string, e fsm.Epoch, now lease.Stamp) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isAnsweredLocked(instance, e) && !l.holder.Leased(e) && l.holder.Left(e, now) > 0
}

// extend extends the lease if every eligible member has pledged. It returns the new deadline.
func (l *leaseTracker) extend(
	asked, now lease.Stamp, instance string, e fsm.Epoch, length time.Duration, pledged []fsm.NodeID,
) (lease.Stamp, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	missing := slices.ContainsFunc(l.mustPledge, func(id fsm.NodeID) bool { return !slices.Contains(pledged, id) })
	if !l.isAnsweredLocked(instance, e) || missing || !l.holder.Extend(asked, now, e, length) {
		return lease.Stamp{}, false
	}
	_, until, _ := l.holder.Until()
	return until, true
}

// requirePledges records the members that are about to become eligible. It returns false while pledges extend the
// lease, because those pledges may come from fewer members.
func (l *leaseTracker) requirePledges(instance string, e fsm.Epoch, members []fsm.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isAnsweredLocked(instance, e) || !l.holder.Leased(e) {
		return false
	}
	l.mustPledge = members
	return true
}

// onLeaseExtended gives the new deadline to the sentinel, and wakes the loop if its last round saw no valid lease.
func (e *env) onLeaseExtended(ctx context.Context, epoch fsm.Epoch, until lease.Stamp) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if err := e.sentinel.SetDeadline(ctx, epoch, until); err != nil {
		e.log.Warn("hand the deadline to the sentinel", "epoch", epoch.String(), "error", err)
	}
	if snap := e.snapshot.Load(); snap == nil || snap.View.LeaseLeft <= 0 {
		e.wakeLoop.Notify()
	}
}
