package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/health"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// Recruit handles the Raft leader's request to take part in the election of a primary. The node promises to follow no
// primary of an epoch below e, and reports where its WAL ends.
func (a *Agent) Recruit(ctx context.Context, e fsm.Epoch) (decide.Recruit, error) {
	return a.RecruitAfter(ctx, e, nil)
}

// RecruitAfter is like Recruit, but passes the answer to extendWAL and then answers again. No other action of the agent
// runs in between. The function may be nil.
func (a *Agent) RecruitAfter(
	ctx context.Context, e fsm.Epoch, extendWAL func(context.Context, decide.Recruit) error,
) (decide.Recruit, error) {
	a.readGrants.beginElection(e)
	if a.sentinel.status().Primary { // The answer shows that the lease is revoked, even if the Raft log's disk hangs.
		a.renewer.urgentReport.Notify()
	}
	a.awaitRelease(ctx)
	var recruit decide.Recruit // The job writes it before it sends the result.
	result := make(chan error, 1)
	if err := a.runInLoop(ctx, "taking part in an election", func(loopCtx context.Context) {
		t, err := a.preparePromise(ctx, e)
		if err != nil {
			result <- err
			return
		}
		promise := func(jobCtx context.Context) (err error) {
			jobCtx, cancel := context.WithCancel(jobCtx)
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			recruit, err = a.recruiter.promise(jobCtx, t, e)
			if err == nil && extendWAL != nil {
				err = extendWAL(jobCtx, recruit)
				if err == nil {
					recruit, err = a.recruiter.promise(jobCtx, t, e)
				}
			}
			result <- err
			if err != nil {
				return errRetry // The leader gets the error, and no backoff is needed.
			}
			return nil
		}
		a.jobs.start(loopCtx, job{fsm.StatePromising, priorityRoutine, slowActionTimeout, promise})
	}); err != nil {
		return decide.Recruit{}, err
	}
	select {
	case err := <-result:
		recruit.ReadLeaseLeft = a.readGrants.timeLeft(a.control.State().Cluster.Settings)
		return recruit, err
	case <-ctx.Done():
		return decide.Recruit{}, wrapError("taking part in an election", ctx.Err())
	}
}

// releaseNoticeTimeout is how long awaitRelease may delay an answer in an election.
const releaseNoticeTimeout = 50 * time.Millisecond

// awaitRelease lets the candidate of a switchover learn how its primary has stopped, because a clean shutdown saves it
// a reload. The Raft leader's request can overtake that log entry.
func (a *Agent) awaitRelease(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, releaseNoticeTimeout)
	defer cancel()
	_ = poll.Until(ctx, time.Millisecond, func() (bool, error) { // The answer does not depend on the entry.
		g := a.control.group(a.control.State())
		return !g.Op.IsDemoting(g.Epoch) || g.Op.Kind != fsm.Switchover || g.Op.To != a.self, nil
	})
}

// preparePromise cancels the running job, and checks that this node can take part in the election of a primary for
// epoch e. It returns the part of the cluster state that it checked. Only the agent's main loop may call it.
func (a *Agent) preparePromise(ctx context.Context, e fsm.Epoch) (Topology, error) {
	if j := a.jobs.current; j != nil {
		if err := a.recruiter.checkMayCancel(j); err != nil {
			return Topology{}, err
		}
		a.jobs.abort() // The job belongs to an epoch that has ended.
	}
	s := a.control.State()
	err := a.recruiter.checkMayPromise(ctx, a.control.group(s), e)
	return a.control.topology(s), err
}

// recruiter is this node's side of the election of a primary. It detaches the standby from the old primary, and reports
// where the standby's WAL ends.
type recruiter struct {
	*env
	observer     Observer
	configurator Configurator
	replayer     Replayer
	slots        SlotManager
	health       *health.Checker
}

// checkMayCancel returns an error if a job must not be canceled for an election.
func (r *recruiter) checkMayCancel(j *job) error {
	switch status := r.sentinel.status(); {
	case j.name == fsm.StateStarting && status.Postmaster == 0:
		// Repeated election requests would otherwise keep the server from starting.
		return notRunningError(status)
	case j.name == fsm.StateInitializing, j.name == fsm.StateRewinding, j.name == fsm.StateUpgrading,
		j.name == fsm.StateCloning && !r.hasIntactData(),
		j.priority > priorityRoutine: // Waiting for a fencing job would block the safety rules.
		return fmt.Errorf("another action is in progress: %s", j.name.Phrase())
	}
	return nil
}

// hasIntactData reports whether the data directory is complete, because a running clone has not changed it yet. An
// election cancels such a clone, because the directory may be the only copy of the data.
func (r *recruiter) hasIntactData() bool {
	local, err := r.store.Local()
	return err == nil && local.HasUsableData()
}

func notRunningError(status decide.Sentinel) error {
	if status.ExitMessage != "" {
		return fmt.Errorf("PostgreSQL does not start: %s", status.ExitMessage)
	}
	return errors.New("PostgreSQL is not running yet")
}

// checkMayPromise returns an error if this node cannot take part in the election for epoch e now.
func (r *recruiter) checkMayPromise(ctx context.Context, g fsm.Group, e fsm.Epoch) error {
	local, err := r.store.Local()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, decide.SentinelSilence)
	defer cancel()
	if err := r.sentinel.refresh(ctx); err != nil {
		return fmt.Errorf("its sentinel (fencing process) is not responding: %w", err)
	}
	switch status, pledgeLeft := r.sentinel.status(), r.pledge.timeLeft(r.clock()); {
	case pledgeLeft > 0: // A promise would detach this standby from a primary that is still up.
		return fmt.Errorf("it promised a primary in failsafe mode to remain a standby for another %s",
			fsm.FormatDuration(pledgeLeft.Round(100*time.Millisecond)))
	case e.N != g.Epoch.N+1:
		return fmt.Errorf("its cluster state (lease epoch %s) differs from the state on which this election is based",
			g.Epoch)
	case !local.HasData:
		return errors.New("no data directory")
	case local.Unfinished != "":
		return errors.New(local.Unfinished)
	case local.Damage != "" && (local.SystemID == "" || status.Postmaster == 0):
		// A running server does not need PG_VERSION. It may have acknowledged commits, so its answer is needed.
		return errors.New(local.Damage)
	case local.SystemID != g.SystemID:
		return errors.New("its data directory belongs to a different database cluster")
	case e.Less(local.Promise):
		return fmt.Errorf("it has already taken part in a later election (lease epoch %s)", local.Promise)
	case status.Primary:
		return fmt.Errorf("it is still the primary (lease epoch %s)", status.Epoch)
	case g.HasHolder() && !g.Epoch.Less(e):
		return fmt.Errorf("a primary has already been elected (lease epoch %s)", g.Epoch)
	case status.Postmaster == 0 && !local.Unmanaged:
		return notRunningError(status)
	}
	return nil
}

// promise durably detaches the standby from the primaries of all epochs below e. It returns the node's answer in the
// election, which includes the end of its WAL.
func (r *recruiter) promise(ctx context.Context, t Topology, e fsm.Epoch) (decide.Recruit, error) {
	rec := decide.Recruit{
		Node: r.self, Instance: r.sentinel.Instance(), Promise: e,
		PromotionObstacle: r.findPromotionObstacle(), Fault: r.health.Fault().Code,
	}
	local, err := r.store.Local()
	if err != nil {
		return rec, err
	}
	if local.Unmanaged {
		return r.describeUnmanagedPrimary(ctx, t, rec)
	}
	if err := r.configurator.PromiseEpoch(ctx, t, e); err != nil {
		return rec, fmt.Errorf("could not record its participation in the election (lease epoch %s): %w", e, err)
	}
	end, err := r.replayer.FindWALEnd(ctx)
	if err != nil {
		return rec, fmt.Errorf("could not determine the end of its WAL: %w", err)
	}
	local, err = r.store.Local() // IsOlderCopy is known only after the server was first observed.
	if err != nil {
		return rec, err
	}
	rec.Timeline = end.Timeline
	rec.LSN = end.LSN
	rec.Extent = end.Extent
	rec.Backlog = end.Backlog
	rec.ReplayBlocked = end.ReplayBlocker != ""
	rec.HostFault = end.HostFault
	rec.Lineage = local.LineageOf(end.Timeline)
	rec.IsOlderCopy, rec.StoppedAsPrimary = local.IsOlderCopy, local.StoppedAsPrimary
	if last, ok := t.Group.LastGrant(); ok && last.Holder == r.self && last.Timeline == 0 && rec.Lineage == last.Epoch {
		return rec, r.recordInterruptedPromotion(ctx, t, end.Timeline, last.Epoch)
	}
	return r.recordInterruptedAdoption(t, rec)
}

// describeUnmanagedPrimary fills in the election answer for a running primary that Matriarch did not start and has yet
// to adopt.
func (r *recruiter) describeUnmanagedPrimary(
	ctx context.Context, t Topology, rec decide.Recruit,
) (decide.Recruit, error) {
	pg := r.observer.Observe(ctx, t).PG
	if !pg.Reachable {
		return rec, fmt.Errorf("the running server is not responding: %s", pg.UnreachableReason)
	}
	if pg.InRecovery {
		return rec, message.Errorf("the running server is a standby;\nHINT: stop it, and Matriarch will start it again")
	}
	local, err := r.store.Local() // The observation may have found that the server has lost WAL.
	if err != nil {
		return rec, err
	}
	rec.Primary = true
	rec.Timeline = pg.Timeline
	rec.LSN = pg.LSN
	rec.Lineage, rec.IsOlderCopy = local.LineageOf(pg.Timeline), local.IsOlderCopy
	return r.recordInterruptedAdoption(t, rec)
}

// recordInterruptedPromotion adds a timeline to the cluster state. This node created the timeline in an earlier
// promotion, but failed before it could record the timeline. The data on the timeline is valid, and may be the only
// copy.
func (r *recruiter) recordInterruptedPromotion(ctx context.Context, t Topology, tl fsm.Timeline, e fsm.Epoch) error {
	parent, fork, err := r.replayer.FindTimelineFork(ctx, tl)
	if err != nil {
		return fmt.Errorf("could not determine where timeline %d started: %w", tl, err)
	}
	// So far this timeline has its epoch only through the default entry for unlisted timelines, which the next
	// promotion overwrites.
	if err := r.store.setTimelineEpoch(tl, e); err != nil {
		return fmt.Errorf("could not record the server's timeline: %w", err)
	}
	done := fsm.Promoted{Group: t.Group.ID, Epoch: e, Timeline: tl, Parent: parent, Fork: fork}
	return r.submitPromotion(ctx, r.slots, t, done)
}

// recordInterruptedAdoption completes the takeover of a running primary that the agent did not finish. It stores on
// disk that the server's timeline belongs to the epoch of that takeover, and returns the updated election answer. This
// is safe because a takeover creates no timeline, so this data directory has all WAL of the epoch.
func (r *recruiter) recordInterruptedAdoption(t Topology, rec decide.Recruit) (decide.Recruit, error) {
	last, ok := t.Group.LastGrant()
	wasAdopted := ok && last.Holder == r.self && last.Timeline == rec.Timeline && last.Parent == last.Timeline
	if !wasAdopted || rec.Lineage == last.Epoch {
		return rec, nil
	}
	if err := r.store.setTimelineEpoch(rec.Timeline, last.Epoch); err != nil {
		return rec, fmt.Errorf("could not record the server's current timeline: %w", err)
	}
	rec.Lineage = last.Epoch
	return rec, nil
}
