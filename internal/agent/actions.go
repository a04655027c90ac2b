package agent

import (
	"context"
	"fmt"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// act starts an action in the background. It does nothing if the action is backing off after a failure, or if a job of
// at least the same priority is running.
func (a *Agent) act(ctx context.Context, v decide.View, plan decide.Plan) {
	if plan.Action == nil {
		return
	}
	j := a.jobFor(v, plan)
	if v.Backoff > 0 && j.name == a.jobs.failedJob {
		return // Safety rules match before the rule that waits out the backoff, so their jobs are delayed here.
	}
	if j.name == fsm.StateStarting && !a.starter.admitAttempt() {
		return
	}
	if a.jobs.current != nil {
		if j.priority <= a.jobs.current.priority {
			return
		}
		a.jobs.abort()
	}
	a.jobs.start(ctx, j)
}

// jobFor returns the background job that carries out an action. A job that can do harm first checks that the epoch for
// which the action was chosen is still current.
//
//nolint:revive // The function is one switch over all actions.
func (a *Agent) jobFor(v decide.View, plan decide.Plan) job {
	t := a.control.topology(v.State)
	switch x := plan.Action.(type) {
	case decide.Fence:
		run := a.stopper.stopImmediately
		if x.Late {
			run = a.stopper.fenceAfterDeadline
		}
		return job{fsm.StateFencing, priorityFence, actionTimeout, run}
	case decide.KillAll:
		return job{fsm.StateKilling, priorityKill, actionTimeout, a.stopper.killAll}
	case decide.StopPG:
		return job{fsm.StateStopping, priorityFence, noTimeout, a.stopper.stopUnplanned}
	case decide.RepairRoles:
		return job{fsm.StateRepairingRoles, priorityFence, noTimeout, bind(a.stopper.repairRoles, t, x.Epoch)}
	case decide.StepDown:
		checkpointLimit, senders := decide.RestartCheckpointLimit, walSenders{consumers: a.observed.ConsumerPIDs}
		if t.Group.Op != nil && t.Group.Op.Kind == fsm.Switchover {
			checkpointLimit, senders.candidate = decide.SwitchoverCheckpointLimit, a.observed.SenderPIDs[t.Group.Op.To]
		}
		run := bind(a.stopper.stepDown, senders, checkpointLimit)
		return job{fsm.StateSteppingDown, priorityRoutine, slowActionTimeout, run}
	case decide.StartPG:
		return newShortJob(fsm.StateStarting, bind1(a.starter.start, t))
	case decide.Release:
		return newShortJob(fsm.StateReleasing, func(ctx context.Context) error {
			reason := a.reads.explainExit(x.Epoch, explainPrimaryExit(v, t.Group.Lease))
			return a.releaser.release(ctx, t.Group.ID, x.Epoch, reason)
		})
	case decide.DeclineGrant:
		return newShortJob(fsm.StateReleasing, bind(a.releaser.declineIfReplayIncomplete, t, x))
	case decide.Configure:
		return newShortJob(fsm.StateConfiguring, a.newConfigureStep(t, x.Conf, a.cfg.Configurator.Configure))
	case decide.ConfigureStarting:
		return newShortJob(fsm.StateConfiguring, a.newConfigureStep(t, x.Conf, a.cfg.Configurator.PrepareStart))
	case decide.RecordLineage:
		return newShortJob(fsm.StateConfiguring, func(context.Context) error {
			return a.store.SetLineage(t.Group.TimelineEpochs())
		})
	case decide.CompareWAL:
		return job{fsm.StateConfiguring, priorityRoutine, slowActionTimeout, bind(a.rebuilder.compareWAL, t, x)}
	case decide.UnblockReplay:
		return newShortJob(fsm.StateUnblockingReplay, a.cfg.Replayer.UnblockReplay)
	case decide.ReconcileSlots:
		return newShortJob(fsm.StateReconcilingSlots, bind1(a.cfg.Slots.EnsureMemberSlots, t))

	case decide.InitDB:
		return job{fsm.StateInitializing, priorityRoutine, noTimeout, bind1(a.rebuilder.initDB, t)}
	case decide.RecordSystemID:
		return newShortJob(fsm.StateRecordingSystemID, bind1(a.rebuilder.announceSystemID, t))
	case decide.Clone:
		return job{fsm.StateCloning, priorityRoutine, noTimeout, func(ctx context.Context) error {
			return a.rebuilder.clone(ctx, v, x, plan.Reason)
		}}
	case decide.Rewind:
		return job{fsm.StateRewinding, priorityRoutine, noTimeout, bind(a.rebuilder.rewind, v, x)}
	case decide.TrimWAL:
		return job{fsm.StateTrimmingWAL, priorityRoutine, noTimeout, bind(a.rebuilder.trimWAL, t, x)}
	case decide.InstallRestoredCopy:
		return job{
			fsm.StateInstallingRestore, priorityRoutine, noTimeout, bind(a.rebuilder.installRestore, t, x.ID),
		}

	case decide.RunUpgradePhase:
		return job{fsm.StateUpgrading, priorityRoutine, noTimeout, bind(a.runUpgradePhase, v, x)}
	case decide.Relink:
		return job{fsm.StateUpgrading, priorityRoutine, noTimeout, bind(a.relink, v, x)}
	case decide.InstallUpgrade:
		run := bind1(a.cfg.Converter.Install, t.Group.TimelineEpochs())
		return job{fsm.StateUpgrading, priorityRoutine, noTimeout, run}
	case decide.Promote:
		return job{fsm.StatePromoting, priorityRoutine, slowActionTimeout, bind(a.promoter.promote, t, x)}
	case decide.Adopt:
		return newShortJob(fsm.StateAdopting, bind(a.promoter.adopt, t, x.Epoch))
	case decide.RecordTimeline:
		return newShortJob(fsm.StateRecordingTimeline,
			bind(a.promoter.recordPromotion, t, decide.Promote{Epoch: x.Epoch}))
	case decide.ConfirmSync:
		return job{fsm.StateConfirmingSync, priorityRoutine, noTimeout, bind(a.promoter.confirmSyncSet, t, x)}
	case decide.EnsureRolesAndDatabases:
		return job{fsm.StateProvisioning, priorityRoutine, slowActionTimeout, bind(a.promoter.provision, t, x.Epoch)}
	case decide.ProposeSync:
		var cmd fsm.Command = fsm.SyncPropose{Group: t.Group.ID, Epoch: x.Epoch, SyncSet: x.SyncSet, Reason: x.Reason}
		return newShortJob(fsm.StateProposingSync, bind1(a.control.submit, cmd))
	case decide.RestoreSync:
		return newShortJob(fsm.StateRestoringSync, bind(a.overrides.restoreSetting, t, x))
	case decide.MakeEligible:
		return newShortJob(fsm.StateMakingEligible, bind(a.failsafe.makeEligible, t, x))

	case decide.BeginMaintenance:
		return newShortJob(fsm.StateBeginningMaintenance, bind(a.maintenance.begin, t, x.Maintenance))
	case decide.EndMaintenanceAsHolder:
		return newShortJob(fsm.StateEndingMaintenance, bind(a.maintenance.endAsHolder, t, x.Maintenance))
	case decide.EndMaintenance:
		return newShortJob(fsm.StateEndingMaintenance, a.maintenance.endAsStandby)
	case decide.WatchUnmanaged:
		return newShortJob(fsm.StateWatching, bind1(a.maintenance.watchUnmanaged, x.Epoch))
	case decide.ReplaceSentinel:
		return newShortJob(fsm.StateReplacingSentinel, a.maintenance.replaceSentinel)
	}
	return newShortJob(fsm.StateUnknownAction, func(context.Context) error {
		return fmt.Errorf("action %T has no executor", plan.Action)
	})
}

// newShortJob returns a routine job with the default timeout.
func newShortJob(name fsm.NodeState, run func(context.Context) error) job {
	return job{name, priorityRoutine, actionTimeout, run}
}

// bind returns a function that calls f with a context and the arguments a and b.
func bind[A, B any](f func(context.Context, A, B) error, a A, b B) func(context.Context) error {
	return func(ctx context.Context) error { return f(ctx, a, b) }
}

// bind1 returns a function that calls f with a context and the argument a.
func bind1[A any](f func(context.Context, A) error, a A) func(context.Context) error {
	return func(ctx context.Context) error { return f(ctx, a) }
}

// newConfigureStep returns a function that applies the configuration c. If c makes the standby follow a primary, the
// function first stores on disk which epoch created each of the primary's timelines. The node thus knows the origin of
// all WAL that it receives.
func (a *Agent) newConfigureStep(
	t Topology, c decide.Conf, apply func(context.Context, Topology, decide.Conf) error,
) func(context.Context) error {
	return func(ctx context.Context) error {
		a.starter.cleanStart.Store(nil)
		if c.Upstream != "" {
			local, err := a.store.Local()
			if err != nil {
				return err
			}
			last, _ := t.Group.LastGrant()
			if c.Epoch.Less(local.Promise) || last.Epoch != c.Epoch || last.Timeline == 0 {
				return errRetry
			}
			// The whole lineage is recorded, because the standby may stop on any of its timelines.
			if err := a.store.SetLineage(t.Group.TimelineEpochs()); err != nil {
				return fmt.Errorf("could not record the timeline history of the primary: %w", err)
			}
		}
		return apply(ctx, t, c)
	}
}
