package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// Node decides what a node does about its PostgreSQL. It applies the first matching rule of NodeRules.
func Node(v View) Plan { return evaluate(NodeRules, nodeFacts(v)) }

// SentinelSilence is how long a sentinel may leave a heartbeat unanswered before the agent stops renewing the lease.
const SentinelSilence = 500 * time.Millisecond

// NodeRules is the agent's rule table. In order, its rules cover maintenance, fencing, running actions, the data
// directory, promotion, the primary, and standbys.
var NodeRules = slices.Concat(maintenanceRules, startingRules, promotionRules, primaryRules, standbyRules)

// startingRules fence an unsafe primary, prepare the data directory, and start PostgreSQL.
var startingRules = []NodeRule{
	rule(
		"R100", "sentinel silent while primary, lease over", "a frozen sentinel cannot fence: the agent must",
		func(f Facts) bool { return f.Running && f.isSentinelSilent() && f.LeaseLeft <= 0 && f.couldBePrimary() },
		func(f Facts) (Action, fsm.Reason) {
			return KillAll{}, because("killing_after_silence", round(f.Sentinel.SinceAnswer))
		},
	),
	rule(
		"R105", "sentinel lost", "PostgreSQL got SIGQUIT when its parent died; "+
			"what is left is killed before another sentinel starts",
		func(f Facts) bool { return !f.Sentinel.Connected },
		fixedDecision(KillAll{}, because("sentinel_gone")),
	),
	rule(
		"R110", "primary without a lease", "a primary must not write once another node could be elected",
		func(f Facts) bool { return f.Primary && f.LeaseLeft <= 0 },
		func(f Facts) (Action, fsm.Reason) {
			return Fence{Late: true}, because("writable_without_lease", f.Sentinel.Epoch)
		},
	),
	rule(
		"R112", "primary under another epoch", "one promotion belongs to one epoch; a revoked one is never renewed",
		func(f Facts) bool {
			return f.Primary && !f.StateIsStale && (!f.HoldsValidLease || f.Sentinel.Epoch != f.Epoch)
		},
		func(f Facts) (Action, fsm.Reason) {
			return Fence{}, because("writable_in_other_epoch", f.Sentinel.Epoch, f.Group.ID, f.explainLease())
		},
	),
	rule(
		"R113", "primary, the state is older",
		"after a restart of the agent the Raft log is read first; the sentinel keeps the deadline",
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
		"R114", "maintenance over", "a server that an operator made writable, without being the group's primary, stops",
		func(f Facts) bool { return (f.Sentinel.InMaintenance || f.Local.MaintenanceNumber != 0) && f.Job == "" },
		fixedDecision(EndMaintenance{}, because("maintenance_over")),
	),
	rule(
		"R115", "holder without PostgreSQL",
		"a lease is given back at once when the last process is known to be gone; "+
			"a lease from before a boot must expire, because this host may be a copy",
		func(f Facts) bool {
			return f.MayRelease && !f.Removed && !f.Running && !f.Local.Unmanaged && f.Sentinel.Connected &&
				!f.isSentinelSilent()
		},
		func(f Facts) (Action, fsm.Reason) {
			return Release{f.Epoch}, because("no_process_left", f.Sentinel.Exit.Or(because("not_running")))
		},
	),
	rule(
		"R116", "node superseded",
		"the cluster that a recovery replaced must not serve its successor's clients",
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
		"clients wait meanwhile; the standbys get everything up to the last record",
		func(f Facts) bool {
			return f.Primary && f.HoldsValidLease && f.Group.Op.IsDemoting(f.Epoch) && f.Job == ""
		},
		func(f Facts) (Action, fsm.Reason) {
			return StepDown{f.Epoch}, because("stepping_down", f.Group.Op.Kind, f.Group.Op.By)
		},
	),
	rule(
		"R118", "holder must release the lease", "a revoked lease, or one of an earlier sentinel, cannot be renewed",
		func(f Facts) bool {
			return f.MayRelease && !f.HoldsValidLease && !f.StateIsStale && f.Running && f.Job == ""
		},
		func(f Facts) (Action, fsm.Reason) {
			return Fence{}, because("stopping_to_release", f.Epoch, f.explainLease())
		},
	),
	rule(
		"R119", "the grant is used up",
		"one epoch, one timeline: PostgreSQL that stopped under a lease needs another Grant to be promoted again",
		func(f Facts) bool {
			return f.HoldsValidLease && !f.Primary && !f.StateIsStale && f.Running && f.epochAlreadyPromoted() &&
				f.Job == ""
		},
		func(f Facts) (Action, fsm.Reason) {
			return Fence{}, because("grant_used_up", f.Epoch)
		},
	),
	rule(
		"R120", "action under way", "one action at a time",
		func(f Facts) bool { return f.Job != "" },
		func(f Facts) (Action, fsm.Reason) { return nil, because("job_running", f.Job) },
	).withInterval(100 * time.Millisecond),
	rule(
		"R122", "node removed", "a node taken out permanently stops its PostgreSQL and itself",
		func(f Facts) bool { return f.Removed },
		func(f Facts) (Action, fsm.Reason) {
			if f.Running {
				return StopPG{}, because("removed_stopping")
			}
			return Exit{}, because("removed")
		},
	),
	rule(
		"R124", "not a member yet", "the Raft log has not reached this node",
		func(f Facts) bool { return !f.IsMember },
		fixedDecision(nil, because("awaiting_state")),
	),
	rule(
		"R126", "backing off", "a failed action is not repeated at once",
		func(f Facts) bool { return f.Backoff > 0 && !f.Primary }, // A primary's other rules must still apply.
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("backing_off", round(f.Backoff), f.LastFailure)
		},
	),
	rule(
		"R128", "frozen unmanaged server",
		"a kill freezes the postmaster first; an agent that dies in between leaves it so",
		func(f Facts) bool { return f.Local.Unmanaged && f.Local.Frozen && f.HasGrant },
		fixedDecision(KillAll{}, because("killing_frozen")),
	),
	rule(
		"R130", "foreign data directory", "another system identifier is another database",
		func(f Facts) bool {
			return f.Group.SystemID != "" && f.Local.SystemID != "" && f.Local.SystemID != f.Group.SystemID
		},
		func(f Facts) (Action, fsm.Reason) {
			var a Action
			if f.Running {
				a = StopPG{}
			}
			return a, because("foreign_data", f.Local.SystemID, f.Group.ID, f.Group.SystemID)
		},
	).withClass(ClassNeedsOperator),
	rule(
		"R136", "failed rewind, waiting for an operator", "by the setting rewind_failure",
		func(f Facts) bool {
			return f.Settings.RewindFailure == RewindStop && !f.Running && f.Local.RewindFailed
		},
		func(f Facts) (Action, fsm.Reason) {
			return nil, fsm.ReasonRewindStopped.With(f.Local.Unfinished, f.Node.Name)
		},
	).withClass(ClassNeedsOperator),
	installCopyRule,
	rule(
		"R140", "create the group's first data directory",
		"the leader let this node, and only this one, initialise the group",
		func(f Facts) bool { return !f.Local.HasData && f.Group.SystemID == "" && f.Group.ClaimedBy == f.Self },
		func(f Facts) (Action, fsm.Reason) {
			return InitDB{}, because("creating_data", f.Group.ID)
		},
	),
	rule(
		"R142", "announce the data directory", "the system identifier decides who belongs to the group",
		func(f Facts) bool {
			return f.Local.HasData && f.Local.Unfinished == "" && f.Group.SystemID == "" && f.Group.ClaimedBy == f.Self
		},
		func(f Facts) (Action, fsm.Reason) {
			return RecordSystemID{}, because("recording_system_id", f.Local.SystemID, f.Group.ID)
		},
	),
	rule(
		"R143", "writable server outside the lease",
		"a server that something else started would take writes beside the group's primary",
		func(f Facts) bool {
			// A server that refuses the agent may still serve clients.
			writable := f.Local.Writable || f.PG.Reachable && !f.PG.InRecovery
			return f.Local.Unmanaged && writable && f.Group.HasHolder() && !f.NamedAsHolder && !f.StateIsStale
		},
		func(f Facts) (Action, fsm.Reason) {
			return KillAll{}, because("killing_unmanaged", f.Group.ID, f.explainLease())
		},
	),
	rule(
		"R144", "clone", "a node without usable data copies the primary's",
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
		"R145", "watch a standby started by hand", "it needs no lease",
		func(f Facts) bool { return f.Local.Unmanaged && f.PG.Reachable && f.PG.InRecovery },
		fixedDecision(WatchUnmanaged{}, because("watching_standby")),
	),
	rule(
		"R146", "waiting for a primary to clone", "",
		func(f Facts) bool { return f.needsClone() && !f.Running },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_clone_source", f.explainMissingData(), f.Group.ID)
		},
	),
	rule(
		"R147", "adopt a running server", "it is watched from outside until its next restart",
		func(f Facts) bool { return f.Local.Unmanaged && f.HoldsValidLease && f.LeaseLeft > 0 },
		func(f Facts) (Action, fsm.Reason) {
			return Adopt{f.Epoch}, because("adopting", f.Epoch)
		},
	),
	rule(
		"R148", "waiting to adopt", "",
		func(f Facts) bool { return f.Local.Unmanaged },
		func(f Facts) (Action, fsm.Reason) {
			return nil, because("awaiting_adoption", f.explainLease())
		},
	).withInterval(100 * time.Millisecond),
	rule(
		"R149", "Matriarch cannot log in",
		"only a primary can repair the roles; the last primary does so while stopped, if no standby has more WAL",
		func(f Facts) bool {
			return f.PG.RefusesLogins && !f.Group.HasHolder() && f.isLastWriter() && !f.Local.IsOlderCopy &&
				!f.StateIsStale
		},
		func(f Facts) (Action, fsm.Reason) {
			return RepairRoles{f.LastGrant.Epoch}, because("repairing_roles")
		},
	),
	rule(
		"R150", "start PostgreSQL", "always as a standby; it becomes writable by promotion only",
		func(f Facts) bool { return !f.Running },
		func(f Facts) (Action, fsm.Reason) {
			return StartPG{}, because("starting_standby", f.explainLastExit())
		},
	).withInterval(50 * time.Millisecond),
	rule(
		"R151", "follow without a login",
		"the primary's WAL brings the repaired roles; where the primary may lack some of what is here, a rewind does",
		func(f Facts) bool { return f.PG.RefusesLogins && f.CanFollow },
		func(f Facts) (Action, fsm.Reason) {
			a, how := f.rejoinWithoutLogin()
			return a, because("rejoining_without_login", f.PG.UnreachableReason, how, f.holderName())
		},
	),
	rule(
		"R152", "PostgreSQL does not answer yet",
		"a former primary that stopped cleanly gets its upstream meanwhile: commits may wait for it",
		func(f Facts) bool { return !f.PG.Reachable },
		func(f Facts) (Action, fsm.Reason) {
			if f.canFollowWhileStarting() {
				return ConfigureStarting{f.wantStandbyConf()}, because("following_while_starting", f.holderName())
			}
			return nil, because("server_unreachable", f.PG.UnreachableReason)
		},
	).withInterval(10 * time.Millisecond),
	rule(
		"R155", "limits too low for the WAL",
		"max_connections and others must be at least the primary's, or replay stops; the next start raises them",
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
		"R210", "record the new timeline", "no standby follows a timeline before it is recorded",
		func(f Facts) bool { return f.Primary && f.LastGrant.Timeline == 0 },
		func(f Facts) (Action, fsm.Reason) {
			return RecordTimeline{f.Epoch}, because("recording_timeline", f.Epoch)
		},
	),
	rule(
		"R212", "restore synchronous_standby_names",
		"elections must not rely on a synchronous set that was not in force",
		func(f Facts) bool { return f.Primary && f.PG.SyncOverridden && !f.hasAsyncSet() },
		func(f Facts) (Action, fsm.Reason) {
			return RestoreSync{f.Epoch, f.wantPrimaryConf()}, because("restoring_sync")
		},
	),
	rule(
		"R215", "change the synchronous set", "a missing standby leaves, a streaming one enters, one at a time",
		func(f Facts) bool { _, _, ok := f.nextSyncChange(); return f.Primary && ok },
		func(f Facts) (Action, fsm.Reason) {
			p, why, _ := f.nextSyncChange()
			return ProposeSync{f.Epoch, p, why}, why
		},
	),
	rule(
		"R218", "slots for synchronous standbys",
		"without its slot a new member streams nothing, and a strict group would wait for ever",
		func(f Facts) bool {
			t := f.Group.Sync.Target()
			return f.Primary && f.PG.SlotsOutdated && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) &&
				f.countUsableStandbys(t.S) < t.K
		},
		fixedDecision(ReconcileSlots{}, because("slots_block_sync")),
	),
	rule(
		"R220", "confirm the synchronous set",
		"a change ends only after its barrier; after a failure clients connect after the first synchronous commit",
		func(f Facts) bool { return f.Primary && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) },
		func(f Facts) (Action, fsm.Reason) {
			t := f.Group.Sync.Target()
			return ConfirmSync{f.Epoch, t, f.wantPrimaryConf(), f.commitsMayNotWait()},
				because("confirming_sync", t.K, f.nameList(t.S))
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
		"with failsafe, only members that the primary would ask for a pledge can be elected",
		func(f Facts) bool { return f.Primary && f.LeaseConfirmed && f.hasUnlistedMember() },
		func(f Facts) (Action, fsm.Reason) {
			return MakeEligible{f.Epoch, f.memberIDs()}, because("making_eligible")
		},
	),
	rule(
		"R240", "slots of the members", "a member always streams through its own slot",
		func(f Facts) bool { return f.Primary && f.PG.SlotsOutdated },
		fixedDecision(ReconcileSlots{}, because("reconciling_slots")),
	),
	rule(
		"R245", "roles and databases", "every group has the same roles and databases",
		func(f Facts) bool { return f.Primary && f.RolesEnsuredEpoch != f.Epoch },
		func(f Facts) (Action, fsm.Reason) {
			return EnsureRolesAndDatabases{f.Epoch}, because("ensuring_roles")
		},
	),
	rule(
		"R250", "primary", "",
		func(f Facts) bool { return f.Primary },
		func(f Facts) (Action, fsm.Reason) {
			t := f.Group.Sync.Target()
			return nil, because("primary_running", f.Group.ID, f.Epoch, f.PG.Timeline, round(f.LeaseLeft), t.K,
				f.nameList(t.S))
		},
	),
}

// RewindStop is the value of the setting rewind_failure with which a node waits for an operator after a failed rewind,
// instead of cloning.
const RewindStop = "stop"
