package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// Node decides what a node does about its PostgreSQL. It applies the first matching rule of NodeRules.
func Node(v View) Plan { return evaluate(NodeRules, nodeFacts(v)) }

// SentinelSilence is how long a sentinel may leave a ping unanswered before the agent stops renewing the lease.
const SentinelSilence = 500 * time.Millisecond

// NodeRules is the agent's rule table. In order, its rules cover maintenance, fencing, running actions, the data
// directory, promotion, the primary, and standbys.
var NodeRules = slices.Concat(maintenanceRules, startingRules, promotionRules, primaryRules, standbyRules)

// startingRules fence an unsafe primary, prepare the data directory, and start PostgreSQL.
var startingRules = []NodeRule{
	rule(
		"R100", "lease expired and the sentinel is not responding",
		"a hung sentinel cannot stop the primary, so the agent must kill it",
		func(f Facts) bool { return f.Running && f.isSentinelSilent() && f.LeaseLeft <= 0 && f.couldBePrimary() },
		func(f Facts) (Action, fsm.Reason) {
			return KillAll{}, because("killing_after_silence", round(f.Sentinel.SinceAnswer))
		},
	),
	rule(
		"R105", "sentinel exited",
		"PostgreSQL received SIGQUIT when the sentinel exited; remaining processes are killed before a new sentinel "+
			"starts",
		func(f Facts) bool { return !f.Sentinel.Connected },
		fixedDecision(KillAll{}, because("sentinel_gone")),
	),
	rule(
		"R110", "primary's lease has expired", "a primary must not accept writes once another node could be elected",
		func(f Facts) bool { return f.Primary && f.LeaseLeft <= 0 },
		func(f Facts) (Action, fsm.Reason) {
			return Fence{Late: true}, because("writable_without_lease", f.Sentinel.Epoch)
		},
	),
	rule(
		"R112", "primary does not hold the current lease",
		"a promotion is valid for one epoch only, and a revoked lease is never renewed",
		func(f Facts) bool {
			return f.Primary && !f.StateIsStale && (!f.HoldsValidLease || f.Sentinel.Epoch != f.Epoch)
		},
		func(f Facts) (Action, fsm.Reason) {
			return Fence{}, because("writable_in_other_epoch", f.Sentinel.Epoch, f.explainLease())
		},
	),
	rule(
		"R113", "primary waits for the current cluster state",
		"a restarted agent first reads the Raft log; meanwhile the sentinel enforces the lease",
		func(f Facts) bool {
			return f.Primary && (f.StateIsStale || !f.StateIsFresh) && !f.Removed && !f.Superseded
		},
		func(f Facts) (Action, fsm.Reason) {
			if !f.StateIsStale {
				return nil, because("awaiting_leader_answer", f.Sentinel.Epoch)
			}
			return nil, because("awaiting_newer_state", f.Sentinel.Epoch, f.Group.Epoch)
		},
	),
	rule(
		"R114", "maintenance mode has ended",
		"a server that an operator promoted is stopped, unless it is now the recorded primary",
		func(f Facts) bool { return (f.Sentinel.InMaintenance || f.Local.MaintenanceNumber != 0) && f.Job == "" },
		fixedDecision(EndMaintenance{}, because("maintenance_over")),
	),
	rule(
		"R115", "release the lease after PostgreSQL has exited",
		"the lease is released as soon as the last process has exited; a lease from before a reboot must expire "+
			"instead, because this host may be a copy of the primary's host",
		func(f Facts) bool {
			return f.MayRelease && !f.Removed && !f.Running && !f.Local.Unmanaged && f.Sentinel.Connected &&
				!f.isSentinelSilent()
		},
		func(f Facts) (Action, fsm.Reason) {
			return Release{f.Epoch}, because("no_process_left", f.Sentinel.Exit.Or(because("not_running")))
		},
	),
	rule(
		"R116", "cluster was replaced by a recovery",
		"after 'matriarch recover', nodes of the old cluster must not serve clients",
		func(f Facts) bool { return f.Superseded && (f.Primary || f.Job == "") },
		func(f Facts) (Action, fsm.Reason) {
			switch {
			case f.Primary:
				return Fence{}, because("superseded_primary")
			case f.Running:
				return StopPG{}, because("superseded_running")
			case f.Local.Unmanaged:
				return KillAll{}, because("superseded_unmanaged")
			}
			return nil, because("superseded_stopped")
		},
	),
	rule(
		"R117", "stop for a switchover or restart",
		"a clean shutdown sends all WAL to the standbys; clients wait meanwhile",
		func(f Facts) bool {
			return f.Primary && f.HoldsValidLease && f.Group.Op.IsDemoting(f.Epoch) && f.Job == ""
		},
		func(f Facts) (Action, fsm.Reason) {
			return StepDown{f.Epoch}, because("stepping_down", f.Group.Op.Kind, f.Group.Op.By)
		},
	),
	rule(
		"R118", "stop PostgreSQL to release the lease",
		"a lease cannot be renewed if it was revoked or belongs to a previous sentinel process",
		func(f Facts) bool {
			return f.MayRelease && !f.HoldsValidLease && !f.StateIsStale && f.Running && f.Job == ""
		},
		func(f Facts) (Action, fsm.Reason) {
			return Fence{}, because("stopping_to_release", f.Epoch, f.explainLease())
		},
	),
	rule(
		"R119", "already promoted once in this epoch",
		"each epoch has one timeline, so a primary that has stopped must be elected again before its next promotion",
		func(f Facts) bool {
			return f.HoldsValidLease && !f.Primary && !f.StateIsStale && f.Running && f.epochAlreadyPromoted() &&
				f.Job == ""
		},
		func(f Facts) (Action, fsm.Reason) {
			return Fence{}, because("grant_used_up", f.Epoch)
		},
	),
	rule(
		"R120", "action in progress", "the agent runs one action at a time",
		func(f Facts) bool { return f.Job != "" },
		func(f Facts) (Action, fsm.Reason) { return nil, because("job_running", f.Job) },
	).withInterval(100 * time.Millisecond),
	rule(
		"R122", "node was removed from the cluster", "a removed node stops PostgreSQL and then its agent",
		func(f Facts) bool { return f.Removed },
		func(f Facts) (Action, fsm.Reason) {
			if f.Running {
				return StopPG{}, because("removed_stopping")
			}
			return Exit{}, because("removed")
		},
	),
	rule(
		"R124", "waiting for the cluster state", "this node has not received the Raft log yet",
		func(f Facts) bool { return !f.IsMember },
		fixedDecision(nil, because("awaiting_state")),
	),
	convertRule,
	rule(
		"R126", "waiting to retry a failed action", "a failed action is retried after a delay",
		func(f Facts) bool { return f.Backoff > 0 && !f.Primary }, // A primary's other rules must still apply.
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("backing_off", round(f.Backoff), f.LastFailure)
		},
	),
	installUpgradeRule,
	rule(
		"R128", "kill a suspended unmanaged server",
		"the agent suspends a postmaster before killing it; if the agent exits in between, the postmaster stays "+
			"suspended",
		func(f Facts) bool { return f.Local.Unmanaged && f.Local.Frozen && f.HasGrant },
		fixedDecision(KillAll{}, because("killing_frozen")),
	),
	formerDataRule,
	rule(
		"R130", "data directory belongs to a different database cluster",
		"its system identifier differs from the recorded one",
		func(f Facts) bool {
			return f.Group.SystemID != "" && f.Local.SystemID != "" && f.Local.SystemID != f.Group.SystemID
		},
		func(f Facts) (Action, fsm.Reason) {
			var a Action
			if f.Running {
				a = StopPG{}
			}
			return a, because("foreign_data", f.Local.SystemID, f.Group.SystemID)
		},
	).withClass(ClassNeedsOperator),
	rule(
		"R136", "rewind failed, waiting for an operator", "rewind_failure is set to stop",
		func(f Facts) bool {
			return f.Settings.RewindFailure == RewindStop && !f.Running && f.Local.RewindFailed
		},
		func(f Facts) (Action, fsm.Reason) {
			return nil, fsm.ReasonRewindStopped.With(f.Local.Unfinished, f.Node.Name)
		},
	).withClass(ClassNeedsOperator),
	installCopyRule,
	rule(
		"R139", "data directory is damaged, waiting for an operator",
		"PostgreSQL cannot start without its control file and PG_VERSION; an operator repairs them or requests a clone",
		func(f Facts) bool {
			resumesClone := f.Local.CloneInterrupted && f.CanClone
			return f.Local.Damage != "" && !f.Running && !f.Local.Unmanaged && !resumesClone
		},
		func(f Facts) (Action, fsm.Reason) { return nil, because("damaged_data", f.Local.Damage, f.Node.Name) },
	).withClass(ClassDamagedData),
	rule(
		"R140", "create the first data directory", "the Raft leader chose this node, and no other, to run initdb",
		func(f Facts) bool { return !f.Local.HasData && f.Group.SystemID == "" && f.Group.ClaimedBy == f.Self },
		func(f Facts) (Action, fsm.Reason) {
			return InitDB{}, because("creating_data")
		},
	),
	rule(
		"R142", "record the system identifier", "every member's data directory must have this identifier",
		func(f Facts) bool {
			return f.Local.HasUsableData() && f.Group.SystemID == "" && f.Group.ClaimedBy == f.Self
		},
		func(f Facts) (Action, fsm.Reason) {
			return RecordSystemID{}, because("recording_system_id", f.Local.SystemID)
		},
	),
	rule(
		"R143", "kill a writable server that has no lease",
		"a server that another program started would accept writes alongside the primary",
		func(f Facts) bool {
			// A server that refuses the agent may still serve clients.
			writable := f.Local.Writable || f.PG.Reachable && !f.PG.InRecovery
			return f.Local.Unmanaged && writable && f.Group.HasHolder() && !f.NamedAsHolder && !f.StateIsStale
		},
		func(f Facts) (Action, fsm.Reason) {
			return KillAll{}, because("killing_unmanaged", f.explainLease())
		},
	),
	rule(
		"R144", "clone", "a node without usable data needs a copy of the primary's data",
		func(f Facts) bool {
			return f.CanClone && (f.needsClone() || f.Local.CloneInterrupted) &&
				(!f.Running || f.Local.Unfinished != "")
		},
		func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			return Clone{from, f.Epoch}, because("cloning", f.cloneReason(), f.State.Name(from))
		},
	),
	rule(
		"R145", "monitor a manually started standby", "a standby needs no lease",
		func(f Facts) bool { return f.Local.Unmanaged && f.PG.Reachable && f.PG.InRecovery },
		fixedDecision(WatchUnmanaged{}, because("watching_standby")),
	),
	rule(
		"R146", "waiting for a primary to clone", "",
		func(f Facts) bool { return f.needsClone() && !f.Running },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_clone_source", f.explainMissingData())
		},
	).withClass(ClassNoData),
	rule(
		"R147", "adopt a running server",
		"the sentinel monitors the server without being its parent process until the next restart",
		func(f Facts) bool { return f.Local.Unmanaged && f.HoldsValidLease && f.LeaseLeft > 0 },
		func(f Facts) (Action, fsm.Reason) {
			return Adopt{f.Epoch}, because("adopting", f.Epoch)
		},
	),
	rule(
		"R148", "waiting for the lease to adopt a running server", "",
		func(f Facts) bool { return f.Local.Unmanaged },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_adoption", f.explainLease())
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R149", "repair Matriarch's database roles",
		"only a primary can repair the roles; the last primary repairs them while it is stopped, if no standby has "+
			"more WAL",
		func(f Facts) bool {
			return f.PG.RefusesLogins && !f.Group.HasHolder() && f.isLastWriter() && !f.Local.IsOlderCopy &&
				!f.StateIsStale
		},
		func(f Facts) (Action, fsm.Reason) {
			return RepairRoles{f.LastGrant.Epoch}, because("repairing_roles")
		},
	),
	rule(
		"R150", "start PostgreSQL", "PostgreSQL always starts as a standby, and becomes writable only by promotion",
		func(f Facts) bool { return !f.Running },
		func(f Facts) (Action, fsm.Reason) {
			return StartPG{}, because("starting_standby", f.explainLastExit())
		},
	).withInterval(50 * time.Millisecond),
	rule(
		"R151", "rejoin although Matriarch cannot log in",
		"the primary's WAL contains the repaired roles; a node that may have diverged gets them by a rewind",
		func(f Facts) bool { return f.PG.RefusesLogins && f.CanFollow },
		func(f Facts) (Action, fsm.Reason) {
			a, how := f.rejoinWithoutLogin()
			return a, because("rejoining_without_login", f.PG.UnreachableReason, how, f.holderName())
		},
	),
	rule(
		"R152", "PostgreSQL is not responding yet",
		"a former primary that shut down cleanly is configured to follow the new primary while it starts, because "+
			"commits may be waiting for it",
		func(f Facts) bool { return !f.PG.Reachable },
		func(f Facts) (Action, fsm.Reason) {
			if f.canFollowWhileStarting() {
				return ConfigureStarting{f.wantStandbyConf()}, because("following_while_starting", f.holderName())
			}
			return nil, because("server_unreachable", f.PG.UnreachableReason)
		},
	).withInterval(10 * time.Millisecond),
	rule(
		"R155", "parameters are lower than on the primary",
		"replay stops unless max_connections and similar parameters are at least the primary's; a restart raises them",
		func(f Facts) bool { return f.PG.InRecovery && f.PG.LimitsTooLow },
		func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, because("raising_limits", f.PG.LSN)
		},
	),
}

// primaryRules apply to a promoted server. They record its timeline, and maintain its synchronous standbys,
// configuration, slots and roles.
var primaryRules = []NodeRule{
	rule(
		"R210", "record the new timeline", "standbys follow a timeline only after it is recorded in the cluster state",
		func(f Facts) bool { return f.Primary && f.LastGrant.Timeline == 0 },
		func(f Facts) (Action, fsm.Reason) {
			return RecordTimeline{f.Epoch}, because("recording_timeline", f.Epoch)
		},
	),
	rule(
		"R212", "restore synchronous_standby_names",
		"an election must not rely on synchronous standbys for which commits did not wait",
		func(f Facts) bool { return f.Primary && f.PG.SyncOverridden && !f.hasAsyncSet() },
		func(f Facts) (Action, fsm.Reason) {
			return RestoreSync{f.Epoch, f.wantPrimaryConf()}, because("restoring_sync")
		},
	),
	rule(
		"R215", "change the synchronous standbys",
		"disconnected standbys are removed and streaming standbys are added, one at a time",
		func(f Facts) bool { _, _, ok := f.nextSyncChange(); return f.Primary && ok },
		func(f Facts) (Action, fsm.Reason) {
			p, why, _ := f.nextSyncChange()
			return ProposeSync{f.Epoch, p, why}, why
		},
	),
	rule(
		"R218", "create slots for the synchronous standbys",
		"a new member cannot stream without its slot, so strict synchronous replication would block commits "+
			"indefinitely",
		func(f Facts) bool {
			t := f.Group.Sync.Target()
			return f.Primary && f.PG.SlotsOutdated && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) &&
				f.countUsableStandbys(t.S) < t.K
		},
		fixedDecision(ReconcileSlots{}, because("slots_block_sync")),
	),
	rule(
		"R220", "wait for the synchronous standbys",
		"a change is complete only when the new standbys have all earlier WAL; after a failover, clients can connect "+
			"once the first commit is acknowledged",
		func(f Facts) bool { return f.Primary && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) },
		func(f Facts) (Action, fsm.Reason) {
			t := f.Group.Sync.Target()
			return ConfirmSync{f.Epoch, t, f.wantPrimaryConf(), f.commitsMayNotWait()},
				because("confirming_sync", f.explainSyncSet(t))
		},
	),
	rule(
		"R230", "configure the primary", "",
		func(f Facts) bool { return f.Primary && !f.Conf.Equal(f.wantPrimaryConf()) },
		func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantPrimaryConf()}, f.explainConf(f.wantPrimaryConf())
		},
	),
	rule(
		"R235", "make members eligible for failover",
		"with failsafe enabled, only members that the primary knows can be elected, because it needs their promise "+
			"to remain standbys",
		func(f Facts) bool { return f.Primary && f.LeaseConfirmed && f.hasUnlistedMember() },
		func(f Facts) (Action, fsm.Reason) {
			return MakeEligible{f.Epoch, f.memberIDs()}, because("making_eligible")
		},
	),
	rule(
		"R240", "update the members' replication slots", "each member streams through its own slot",
		func(f Facts) bool { return f.Primary && f.PG.SlotsOutdated },
		fixedDecision(ReconcileSlots{}, because("reconciling_slots")),
	),
	rule(
		"R245", "create missing roles and databases", "every primary has the same managed roles and databases",
		func(f Facts) bool { return f.Primary && f.RolesEnsuredEpoch != f.Epoch },
		func(f Facts) (Action, fsm.Reason) {
			return EnsureRolesAndDatabases{f.Epoch}, because("ensuring_roles")
		},
	),
	rule(
		"R250", "running as primary", "",
		func(f Facts) bool { return f.Primary },
		func(f Facts) (Action, fsm.Reason) {
			t := f.Group.Sync.Target()
			return nil, because("primary_running", f.Epoch, f.PG.Timeline, round(f.LeaseLeft), f.explainSyncSet(t))
		},
	),
}

// RewindStop is the value of the setting rewind_failure with which a node waits for an operator after a failed rewind,
// instead of cloning.
const RewindStop = "stop"
