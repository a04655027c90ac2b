package majorupgrade

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/switchover"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

// pausedInterval is how often the cluster state is polled while clients are waiting.
const pausedInterval = 20 * time.Millisecond

// pauseUntilStopped makes the proxies hold their sessions. With Citus, it also blocks distributed transactions until
// all primaries have stopped, so that none stays prepared. It runs on the Raft leader.
func (j *Job) pauseUntilStopped(ctx context.Context, u fsm.MajorUpgrade, term uint64) error {
	var held *pause.Pause
	err := j.runPhase(ctx, u, func(ctx context.Context, _ *fsm.UpgradeAdvance) error {
		s, proxies := j.Env.State(), switchover.Planner{Env: j.Env}
		proxies.PrepareSessionsForUpgrade(ctx, s)
		if err := j.checkpointPrimaries(ctx, s); err != nil {
			return err
		}
		if !s.Cluster.Settings.Citus {
			proxies.HoldSessionsForUpgrade(ctx, s)
			return nil
		}
		wants, err := plan.WantAll(s)
		if err := errors.Join(err, j.checkNoShardMoves(ctx, s)); err != nil {
			return err
		}
		// The operator has agreed that the sessions end which cannot move.
		options := pause.Options{LockTimeout: s.Cluster.Settings.PauseLockTimeout, Force: true}
		held, err = pause.Prepare(ctx, j.Citus, term, wants, fsm.NoGroup, options)
		if err != nil {
			return err
		}
		proxies.HoldSessionsForUpgrade(ctx, s) // The lock on pg_dist_node would keep open transactions from finishing.
		return held.Hold(ctx)
	})
	if held == nil {
		return err
	}
	defer held.Cancel()
	return errors.Join(err, poll.Until(ctx, poll.Interval, func() (bool, error) {
		return j.Env.State().Cluster.Upgrade.Phase != fsm.UpgradeStopping, nil
	}))
}

// checkpointPrimaries leaves the primaries' shutdowns little to write. Clients have kept dirtying buffers while the
// slowest group was prepared.
func (j *Job) checkpointPrimaries(ctx context.Context, s *fsm.State) error {
	var calls errgroup.Group
	for _, part := range s.Cluster.Upgrade.Groups {
		calls.Go(func() error {
			_, err := admin.Checkpoint.Send(ctx, j.Env.Router, s.Nodes[part.Node], rpc.None{})
			return err
		})
	}
	return calls.Wait()
}

// startResuming starts resumeClients if this node is the Raft leader, and the clients wait for that.
func (j *Job) startResuming(ctx context.Context, u fsm.MajorUpgrade) {
	lead := j.Env.Leading.Load()
	if !u.AwaitsResume || lead == nil || !j.isResuming.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer j.isResuming.Store(false)
		ctx, cancel := poll.While(ctx, func() bool {
			return j.Env.Leading.Load() == lead && j.Env.State().Cluster.Upgrade.ID == u.ID
		})
		defer cancel()
		if err := j.resumeClients(ctx, u, lead.Term()); err != nil && ctx.Err() == nil {
			j.Env.Log.Warn("could not resume the clients after the major upgrade, retrying", "error", err)
		}
	}()
}

// resumeClients lets the proxies' clients return to a Citus cluster once their queries can reach every group. One group
// keeps them from the others for MaxPause at most.
func (j *Job) resumeClients(ctx context.Context, u fsm.MajorUpgrade, term uint64) error {
	err := poll.Until(ctx, pausedInterval, func() (bool, error) {
		return countReopenedGroups(j.Env.State()) > 0, nil
	})
	if err != nil {
		return err
	}
	waitCtx, cancel := context.WithTimeout(ctx, u.MaxPause)
	defer cancel()
	err = poll.Until(waitCtx, pausedInterval, func() (bool, error) {
		s := j.Env.State()
		if countReopenedGroups(s) < len(u.Groups) {
			return false, nil
		}
		// Only an abort gives the groups other primaries.
		return s.Cluster.Upgrade.Phase != fsm.UpgradeAborted || j.hasCurrentAddresses(waitCtx, s, term), nil
	})
	if err != nil && ctx.Err() == nil {
		j.Env.Log.Warn("resuming the clients after the major upgrade, although not all groups can serve them")
	}
	_, err = j.Env.Consensus.Submit(ctx, fsm.UpgradeAdvance{ID: u.ID, Phase: fsm.UpgradeResuming})
	return err
}

// countReopenedGroups counts the groups whose primary accepts writes again since the upgrade has stopped them.
func countReopenedGroups(s *fsm.State) (count int) {
	for id, part := range s.Cluster.Upgrade.Groups {
		n, isOpen := s.Primary(id)
		epoch := s.Groups[id].Epoch
		if isOpen && part.Epoch.Less(epoch) && n.Report.Open && n.Report.Role == fsm.RolePrimary &&
			n.Report.Epoch == epoch {
			count++
		}
	}
	return count
}

// hasCurrentAddresses reports whether every copy of pg_dist_node names the groups' primaries.
func (j *Job) hasCurrentAddresses(ctx context.Context, s *fsm.State, term uint64) bool {
	wants, err := plan.WantAll(s)
	if err != nil {
		return false
	}
	refusals, err := pause.Check(ctx, j.Citus, term, wants, fsm.NoGroup)
	failsQueries := func(r pause.Refusal) bool { return r.Kind != pause.RefusalMove }
	return err == nil && !slices.ContainsFunc(refusals, failsQueries)
}
