package agent

import (
	"context"
	"sync/atomic"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/health"
	"matriarch/internal/util/poll"
)

// finalRenewalTimeout limits how long a stopping agent tries to renew its lease.
const finalRenewalTimeout = time.Second

// leaseRenewer sends keepalives to the Raft leader. Every keepalive carries the node's status report, and some also
// renew the lease.
type leaseRenewer struct {
	*env
	health       *health.Checker
	clients      *health.ClientProber
	reads        *readLeaseKeeper
	stateChanged poll.Signal // signals a state change, which may have granted a lease to this node
	urgentReport poll.Signal // asks for an immediate keepalive, because clients are waiting for its report
	isRemoved    atomic.Bool // The node was removed from the cluster.
	renewAt      time.Time   // when the next renewal is due; only the goroutine of run uses it

	firstIndex atomic.Uint64 // the Raft index in the leader's first answer, or 0
	answeredAt atomic.Pointer[time.Time]
}

// sinceAnswer returns the time since the Raft leader last answered a keepalive, or 0 if it never has.
func (r *leaseRenewer) sinceAnswer() time.Duration {
	if at := r.answeredAt.Load(); at != nil {
		return time.Since(*at)
	}
	return 0
}

// hasCaughtUp reports whether s is known to include every entry from before the start of this process.
func (r *leaseRenewer) hasCaughtUp(s *fsm.State) bool {
	first := r.firstIndex.Load()
	return first != 0 && s.Index >= first
}

// run sends keepalives at the times that the Raft leader asks for, and earlier if the node's status has changed.
func (r *leaseRenewer) run(ctx context.Context) {
	next := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.stateChanged:
			if !r.hasUnconfirmedGrant() {
				continue
			}
		case <-r.urgentReport:
		case <-r.reportChanged:
			// The keepalive is never postponed, or a node whose report keeps changing would send none.
			if soon := time.Now().Add(r.control.keepaliveInterval() / 2); soon.Before(next) {
				next = soon
			}
			continue
		case <-time.After(time.Until(next)):
		}
		wait, _ := r.sendKeepalive(ctx)
		next = time.Now().Add(wait)
	}
}

// renewBeforeExit renews the lease once more, so that the next agent process has a full TTL in which to start.
func (r *leaseRenewer) renewBeforeExit(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, finalRenewalTimeout)
	defer cancel()
	r.renewAt = time.Time{}
	for {
		if wait, answered := r.sendKeepalive(ctx); answered || !poll.Sleep(ctx, wait) {
			return
		}
	}
}

// hasUnconfirmedGrant reports whether the state grants this node a lease that no keepalive has confirmed yet.
func (r *leaseRenewer) hasUnconfirmedGrant() bool {
	l, instance := r.control.group(r.control.State()).Lease, r.sentinel.Instance()
	return l.Holder == r.self && l.Instance == instance && !l.Revoked &&
		r.lease.timeLeft(instance, l.Epoch, r.clock()) <= 0
}

// sendKeepalive sends one keepalive. It returns the time until the next one, and whether the leader answered.
func (r *leaseRenewer) sendKeepalive(ctx context.Context) (wait time.Duration, answered bool) {
	s := r.control.State()
	n, isMember := s.Nodes[r.self]
	interval := r.control.keepaliveInterval()
	if !isMember {
		return interval, true
	}
	instance := r.sentinel.Instance()
	k := lease.Keepalive{Node: r.self, Instance: instance, Group: n.Group, Report: n.Report}
	if snap := r.snapshot.Load(); snap != nil {
		k.Report = r.health.AddToReport(snap.Report) // The snapshot's health is stale if the main loop hangs on a disk.
		k.Lags = measureLags(snap.View.PG.Senders)
	}
	k.Report.Clients = r.clients.Result()
	k.StoppedEpoch = r.reads.getStoppedEpoch()
	// A lease that no sentinel could enforce must expire, so it is not renewed while the sentinel is silent.
	l, status := s.Groups[n.Group].Lease, r.sentinel.status()
	mayRenew := l.Holder == r.self && l.Instance == instance && status.Connected &&
		status.SinceAnswer < decide.SentinelSilence
	if mayRenew && (!time.Now().Before(r.renewAt) || !r.lease.isRenewedByLeader(instance, l.Epoch, s.Index)) {
		k.Epoch = l.Epoch
	}
	timeout := 2 * interval
	if s.IsLarge() { // A timeout closes the connection, and a handshake costs a busy leader more than many keepalives.
		timeout = s.Cluster.Settings.TTL / 4
	}
	sent := r.clock()
	sendCtx, cancel := context.WithTimeout(ctx, timeout)
	answer, err := r.control.Keepalive(sendCtx, k)
	cancel()
	if err != nil {
		r.log.Debug("could not send a keepalive to the Raft leader", "error", err)
		r.renewAt = time.Time{}
		return interval / 5, false
	}
	if answer.Removed && r.isRemoved.CompareAndSwap(false, true) {
		r.wakeLoop.Notify()
	}
	r.firstIndex.CompareAndSwap(0, answer.Index)
	r.answeredAt.Store(new(time.Now()))
	r.reads.onKeepaliveAnswer(sent, answer)
	r.control.presence.update(answer.Present)
	r.control.presence.recordSilences(answer.Silences)
	if answer.Held {
		// Subtracting half an interval selects the keepalive that is nearest to the scheduled renewal.
		r.renewAt = time.Now().Add(min(answer.RenewIn, lease.RenewalInterval(answer.Lease.TTL)) - interval/2)
		if until, moved := r.lease.renew(sent, instance, answer); moved {
			r.onLeaseExtended(ctx, answer.Lease.Epoch, until)
		}
	}
	return answer.UntilNextKeepalive(interval), true
}
