package agent

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// readLeaseRetryInterval is the time between two requests to the standbys. The requests overlap, because TCP repeats a
// lost SYN only after a second.
const readLeaseRetryInterval = 200 * time.Millisecond

// readLeaseKeeper suspends this node's primary while it has no read lease. It never waits for a disk.
type readLeaseKeeper struct {
	*env
	peers        Peers
	stop         func(ctx context.Context, immediate bool) error
	urgentReport poll.Signal
	wake         poll.Signal

	mu            sync.Mutex
	epoch         fsm.Epoch    // the epoch of the newest read lease
	until         lease.Stamp  // when the primary must be suspended
	leaderLease   fsm.Lease    // from the Raft leader's last answer
	stoppedEpoch  fsm.Epoch    // the last epoch whose primary was suspended for good
	refusedAt     *lease.Stamp // when the ports of too many standbys were first closed; nil after a renewal
	shutDownEpoch fsm.Epoch    // the last epoch whose suspended primary was continued for a shutdown
}

// adoptServer begins with the server as an earlier agent has left it. A primary that runs gets one TTL, in which this
// agent can reach the other nodes.
func (k *readLeaseKeeper) adoptServer() {
	switch status := k.sentinel.status(); {
	case !status.Primary:
	case k.sentinel.IsPostmasterFrozen():
		k.isSuspended.Store(true)
	default:
		k.renew(status.Epoch, k.clock(), decide.ReadLeaseTTL(k.control.State().Cluster.Settings))
	}
}

// run enforces the read lease until ctx ends. A suspended server stays suspended then, and the next agent continues it.
func (k *readLeaseKeeper) run(ctx context.Context) {
	var requests sync.WaitGroup
	defer requests.Wait()
	var retry <-chan time.Time // No event causes another request until this channel has fired.
	for ctx.Err() == nil {
		sentAt, v := k.clock(), k.observe()
		action := decide.ReadLease(v).Action
		if err := k.setSuspended(action.Suspend, v.Sentinel); err != nil {
			k.log.Warn("could not suspend or continue PostgreSQL's processes", "error", err)
		} else if action.Stop {
			k.giveUp(ctx, v.Sentinel.Epoch)
		} else if action.ShutDown {
			k.shutDown(ctx, v.Sentinel.Epoch)
		}
		if action.AskStandbys && retry == nil {
			retry = time.After(readLeaseRetryInterval)
			requests.Go(func() { k.askStandbys(ctx, sentAt, v) })
		}
		select {
		case <-ctx.Done():
		case <-retry:
			retry = nil
		case <-k.wake:
		case <-k.newTimer(v):
		}
	}
}

func (k *readLeaseKeeper) observe() decide.ReadLeaseView {
	s, status, now := k.control.State(), k.sentinel.status(), k.clock()
	v := decide.ReadLeaseView{
		State: s, Group: k.control.group(s), Sentinel: status, IsSuspended: k.isSuspended.Load(),
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	v.LeaderLease, v.StoppedEpoch = k.leaderLease, k.stoppedEpoch
	if k.epoch == status.Epoch {
		v.Left = now.Until(k.until)
		if k.refusedAt != nil {
			v.StandbysStoppedFor = k.refusedAt.Until(now)
		}
	}
	return v
}

// newTimer returns a channel that fires when the decision may have changed without an event. While the Raft leader
// answers, the next answer comes first. The channel is nil on a standby that has no lease.
func (k *readLeaseKeeper) newTimer(v decide.ReadLeaseView) <-chan time.Time {
	switch threshold := decide.ReadLeaseRenewalThreshold(v.State.Cluster.Settings); {
	case !v.Sentinel.Primary && v.Group.Lease.Holder != k.self:
		return nil
	case v.Left > threshold:
		return time.After(v.Left - threshold)
	case v.Left > 0:
		return time.After(min(v.Left, readLeaseRetryInterval))
	}
	return time.After(readLeaseRetryInterval)
}

// setSuspended suspends or continues the server. The main loop logs the change.
func (k *readLeaseKeeper) setSuspended(suspend bool, status decide.Sentinel) (err error) {
	switch wasSuspended := k.isSuspended.Load(); {
	case !status.Primary || status.ChildrenRemain:
	case suspend:
		err = k.sentinel.SuspendServer()
	case wasSuspended:
		err = k.sentinel.ResumeServer()
	}
	if err == nil && k.isSuspended.Swap(suspend) != suspend {
		k.wakeLoop.Notify()
	}
	return err
}

// giveUp notifies the Raft leader that the suspended primary of epoch e will not continue, and then kills that server,
// so that its clients look for the next primary.
func (k *readLeaseKeeper) giveUp(ctx context.Context, e fsm.Epoch) {
	k.mu.Lock()
	if k.stoppedEpoch != e {
		k.stoppedEpoch = e
		k.urgentReport.Notify()
	}
	k.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	_ = k.stop(ctx, true) // The main loop fences the server too, and reports a failure.
}

// shutDown ends the suspended primary of epoch e with a fast shutdown. The sentinel fences it if that outlasts the
// lease.
func (k *readLeaseKeeper) shutDown(ctx context.Context, e fsm.Epoch) {
	k.log.Info("shutting down the suspended primary, because its standbys have stopped and no Raft leader answers")
	err := k.sentinel.ResumeServerForShutdown()
	if err == nil {
		k.mu.Lock()
		k.shutDownEpoch = e
		k.mu.Unlock()
		err = k.stopWithinLimit(ctx)
	}
	if err != nil && ctx.Err() == nil {
		k.log.Warn("could not shut down the suspended primary", "error", err)
	}
}

// stopWithinLimit waits for a fast shutdown. If the Raft leader has returned meanwhile, the lease no longer ends a slow
// shutdown, while clients wait for it. The shutdown then becomes immediate after the limit of a restart's checkpoint.
func (k *readLeaseKeeper) stopWithinLimit(ctx context.Context) error {
	for {
		fastCtx, cancel := context.WithTimeout(ctx, decide.RestartCheckpointLimit)
		err := k.stop(fastCtx, false)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
		if k.observe().Left > 0 { // The read lease was renewed, so the cluster is running again.
			return k.stop(ctx, true)
		}
	}
}

// explainExit returns why the primary of epoch e has ended, given the sentinel's reason. That reason is the same for a
// planned shutdown and for one by shutDown.
func (k *readLeaseKeeper) explainExit(e fsm.Epoch, exit fsm.Reason) fsm.Reason {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.shutDownEpoch == e && exit.Has(fsm.ReasonShutDown) {
		return fsm.ReasonStandbysStopped.With()
	}
	return exit
}

// getStoppedEpoch returns the last epoch whose primary will answer no more queries.
func (k *readLeaseKeeper) getStoppedEpoch() fsm.Epoch {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.stoppedEpoch
}

// askStandbys renews the read lease if as many synchronous standbys agree as must acknowledge a commit. Every election
// then includes one of them.
func (k *readLeaseKeeper) askStandbys(ctx context.Context, sentAt lease.Stamp, v decide.ReadLeaseView) {
	request := decide.ReadLeaseRequest{Epoch: v.Sentinel.Epoch, TTL: decide.ReadLeaseTTL(v.State.Cluster.Settings)}
	set := v.Group.Sync.Target()
	var grants, closedPorts atomic.Int32
	var calls sync.WaitGroup
	defer calls.Wait()
	for _, id := range set.S {
		calls.Go(func() {
			switch err := k.peers.RequestReadLease(ctx, v.State.Nodes[id], request); {
			case err == nil && int(grants.Add(1)) == set.K:
				k.renew(request.Epoch, sentAt, request.TTL)
			case errors.Is(err, syscall.ECONNREFUSED) && len(set.S)-int(closedPorts.Add(1)) < set.K:
				k.noteStandbysStopped(sentAt)
			}
		})
	}
}

func (k *readLeaseKeeper) noteStandbysStopped(at lease.Stamp) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.refusedAt = cmp.Or(k.refusedAt, &at)
}

// onKeepaliveAnswer processes the Raft leader's answer to a keepalive that was sent at the given time.
func (k *readLeaseKeeper) onKeepaliveAnswer(sentAt lease.Stamp, answer lease.KeepaliveAnswer) {
	k.mu.Lock()
	k.leaderLease = answer.Lease
	k.mu.Unlock()
	k.renew(answer.Lease.Epoch, sentAt, answer.ReadLeaseTTL)
}

// renew extends the read lease after a request that was sent at the given time. It never shortens the read lease.
func (k *readLeaseKeeper) renew(e fsm.Epoch, sentAt lease.Stamp, ttl time.Duration) {
	defer k.wake.Notify()
	until := sentAt.Add(ttl - decide.ReadLeaseMargin)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.epoch.Less(e) || k.epoch == e && k.until.Until(until) > 0 {
		k.epoch, k.until, k.refusedAt = e, until, nil
	}
}
