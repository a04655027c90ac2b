package agent

import (
	"slices"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// leaseTracker guards the Holder: keepalives and pledges write it, the loop reads it.
type leaseTracker struct {
	mu             sync.Mutex
	holder         *lease.Holder
	of             string
	confirmedEpoch fsm.Epoch    // for which a keepalive was answered to this process
	index          uint64       // of the first such answer: all earlier members are in a state that new
	offered        []fsm.NodeID // members that this process made eligible: all must pledge
}

func (b *leaseTracker) restore(instance string, e fsm.Epoch, until lease.Stamp) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holder, b.of = lease.NewHolder(instance), instance
	b.holder.Restore(e, until)
}

func (b *leaseTracker) renew(sent lease.Stamp, instance string, ans lease.KeepaliveAnswer) (lease.Stamp, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := ans.Lease
	if b.of != instance {
		b.holder, b.of, b.confirmedEpoch = lease.NewHolder(instance), instance, fsm.Epoch{}
	}
	moved := b.holder.Answered(sent, l.Instance, l.Epoch, l.TTL)
	e, until, _ := b.holder.Until()
	if l.Instance == instance && e == l.Epoch && b.confirmedEpoch != e {
		b.confirmedEpoch, b.index, b.offered = e, ans.Index, nil
	}
	return until, moved
}

func (b *leaseTracker) timeLeft(instance string, e fsm.Epoch, now lease.Stamp) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.holder == nil || b.of != instance {
		return 0
	}
	return b.holder.Left(e, now)
}

// isConfirmed reports whether a keepalive of the epoch was answered to this process, and a state of this index is as new as the answer.
func (b *leaseTracker) isConfirmed(instance string, e fsm.Epoch, index uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.confirmedLocked(instance, e) && index >= b.index
}

func (b *leaseTracker) confirmedLocked(instance string, e fsm.Epoch) bool {
	return b.holder != nil && b.of == instance && b.confirmedEpoch == e && !e.IsZero()
}

// isRenewedByLeader reports whether the lease is confirmed and no pledge extends it.
func (b *leaseTracker) isRenewedByLeader(instance string, e fsm.Epoch, index uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.confirmedLocked(instance, e) && index >= b.index && b.holder.Leased(e)
}

// byPledges reports whether pledges keep the lease, which is still valid.
func (b *leaseTracker) byPledges(instance string, e fsm.Epoch, now lease.Stamp) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.confirmedLocked(instance, e) && !b.holder.Leased(e) && b.holder.Left(e, now) > 0
}

// extend extends the lease if every eligible member has pledged.
func (b *leaseTracker) extend(asked, now lease.Stamp, instance string, e fsm.Epoch, word time.Duration, of []fsm.NodeID) (lease.Stamp, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	missing := slices.ContainsFunc(b.offered, func(id fsm.NodeID) bool { return !slices.Contains(of, id) })
	if !b.confirmedLocked(instance, e) || missing || !b.holder.Extend(asked, now, e, word) {
		return lease.Stamp{}, false
	}
	_, until, _ := b.holder.Until()
	return until, true
}

// requirePledges notes which members are about to become eligible. It answers false while pledges extend the lease, as they may be of fewer members.
func (b *leaseTracker) requirePledges(instance string, e fsm.Epoch, nodes []fsm.NodeID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.confirmedLocked(instance, e) || !b.holder.Leased(e) {
		return false
	}
	b.offered = nodes
	return true
}
