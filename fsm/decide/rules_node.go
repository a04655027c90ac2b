package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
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
	{
		ID: "R100", Name: "lease expired and the sentinel is not responding",
		Why:  "a hung sentinel cannot stop the primary, so the agent must kill it",
		When: func(f Facts) bool { return f.Running && f.isSentinelSilent() && f.LeaseLeft <= 0 && f.couldBePrimary() },
		Then: func(f Facts) (Action, fsm.Reason) {
			return KillAll{}, becausef("the sentinel (fencing process) has not responded for %s and the lease has "+
				"expired: killing all PostgreSQL processes", formatRounded(f.Sentinel.SinceAnswer))
		},
	},
	{
		ID: "R105", Name: "sentinel exited",
		Why: "PostgreSQL received SIGQUIT when the sentinel exited; remaining processes are killed before a new " +
			"sentinel starts",
		When:   func(f Facts) bool { return !f.Sentinel.Connected },
		Action: KillAll{},
		Reason: becausef("the sentinel (fencing process) has exited: killing any remaining PostgreSQL processes and " +
			"starting a new sentinel"),
	},
	{
		ID: "R110", Name: "primary's lease has expired",
		Why:  "a primary must not accept writes once another node could be elected",
		When: func(f Facts) bool { return f.Primary && f.LeaseLeft <= 0 },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Fence{Late: true}, becausef("PostgreSQL is still writable, but its lease (epoch %s) has expired",
				f.Sentinel.Epoch)
		},
	},
	{
		ID: "R112", Name: "primary does not hold the current lease",
		Why: "a promotion is valid for one epoch only, and a revoked lease is never renewed",
		When: func(f Facts) bool {
			return f.Primary && !f.StateIsStale && (!f.HoldsValidLease || f.Sentinel.Epoch != f.Epoch)
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return Fence{}, becausef("PostgreSQL is writable under the lease of epoch %s, but the lease is now %s",
				f.Sentinel.Epoch, f.explainLease())
		},
	},
	{
		ID: "R113", Name: "primary waits for the current cluster state",
		Why: "a restarted agent first reads the Raft log; meanwhile the sentinel enforces the lease",
		When: func(f Facts) bool {
			return f.Primary && (f.StateIsStale || !f.StateIsFresh) && !f.Removed && !f.Superseded
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			if !f.StateIsStale {
				return nil, becausef("PostgreSQL is the primary (lease epoch %s); waiting for the Raft leader to "+
					"respond and for the local cluster state to catch up", f.Sentinel.Epoch)
			}
			return nil, becausef("PostgreSQL is the primary (lease epoch %s); waiting for the local cluster state, "+
				"which is at epoch %s, to catch up", f.Sentinel.Epoch, f.Group.Epoch)
		},
	},
	{
		ID: "R114", Name: "maintenance mode has ended",
		Why: "a server that an operator promoted is stopped, unless it is now the recorded primary",
		When: func(f Facts) bool {
			return (f.Sentinel.InMaintenance || f.Local.MaintenanceNumber != 0) && f.Job == ""
		},
		Action: EndMaintenance{},
		Reason: becausef("maintenance mode has ended: Matriarch manages PostgreSQL again"),
	},
	{
		ID: "R115", Name: "release the lease after PostgreSQL has exited",
		Why: "the lease is released as soon as the last process has exited; a lease from before a reboot is left " +
			"to the Raft leader, because this host may be a copy of the primary's host",
		When: func(f Facts) bool {
			return f.MayRelease && !f.Removed && !f.Running && !f.Local.Unmanaged && f.Sentinel.Connected &&
				!f.isSentinelSilent()
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return Release{f.Epoch}, becausef("releasing the lease because all PostgreSQL processes have exited: %s",
				f.Sentinel.Exit.Or(becausef("PostgreSQL is not running")))
		},
	},
	{
		ID: "R116", Name: "cluster was replaced by a recovery",
		Why:  "after 'matriarch recover', nodes of the old cluster must not serve clients",
		When: func(f Facts) bool { return f.Superseded && (f.Primary || f.Job == "") },
		Then: func(f Facts) (Action, fsm.Reason) {
			switch {
			case f.Primary:
				return Fence{}, becausef("a new cluster has replaced this one: stopping the primary")
			case f.Running:
				return StopPG{}, becausef("a new cluster has replaced this one: stopping PostgreSQL")
			case f.Local.Unmanaged:
				return KillAll{}, becausef("a new cluster has replaced this one: killing a PostgreSQL server that " +
					"Matriarch did not start")
			}
			return nil, becausef("a new cluster has replaced this one: PostgreSQL stays stopped until this node " +
				"joins the recovered cluster")
		},
	},
	{
		ID: "R117", Name: "stop for a switchover or restart",
		Why: "a clean shutdown sends all WAL to the standbys; clients wait meanwhile",
		When: func(f Facts) bool {
			return f.Primary && f.HoldsValidLease && f.Group.Op.IsDemoting(f.Epoch) && f.Job == ""
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return StepDown{f.Epoch}, becausef("a %s was requested by %s: shutting down PostgreSQL cleanly",
				f.Group.Op.Kind, f.Group.Op.By)
		},
	},
	{
		ID: "R118", Name: "stop PostgreSQL to release the lease",
		Why: "a lease cannot be renewed if it was revoked or belongs to a previous sentinel process",
		When: func(f Facts) bool {
			return f.MayRelease && !f.HoldsValidLease && !f.StateIsStale && f.Running && f.Job == ""
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return Fence{}, becausef("the lease of epoch %s is %s: stopping PostgreSQL to release the lease", f.Epoch,
				f.explainLease())
		},
	},
	{
		ID: "R119", Name: "already promoted once in this epoch",
		Why: "each epoch has one timeline, so a primary that has stopped must be elected again before its next " +
			"promotion",
		When: func(f Facts) bool {
			return f.HoldsValidLease && !f.Primary && !f.StateIsStale && f.Running && f.epochAlreadyPromoted() &&
				f.Job == ""
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return Fence{}, becausef("PostgreSQL was already promoted once under this lease (epoch %s), and needs a "+
				"new election to be promoted again: stopping it to release the lease", f.Epoch)
		},
	},
	{
		ID: "R120", Name: "action in progress",
		Why:      "the agent runs one action at a time",
		When:     func(f Facts) bool { return f.Job != "" },
		Then:     func(f Facts) (Action, fsm.Reason) { return nil, becausef("action in progress: %s", f.Job.Phrase()) },
		Interval: 100 * time.Millisecond,
	},
	suspendedRule,
	{
		ID: "R122", Name: "node was removed from the cluster",
		Why:  "a removed node stops PostgreSQL and then its agent",
		When: func(f Facts) bool { return f.Removed },
		Then: func(f Facts) (Action, fsm.Reason) {
			if f.Running {
				return StopPG{}, becausef("this node was removed from the cluster: stopping PostgreSQL")
			}
			return Exit{}, becausef("this node was removed from the cluster permanently")
		},
	},
	{
		ID: "R124", Name: "waiting for the cluster state",
		Why:    "this node has not received the Raft log yet",
		When:   func(f Facts) bool { return !f.IsMember },
		Reason: becausef("waiting to receive the cluster state"),
	},
	convertRule,
	{
		ID: "R126", Name: "waiting to retry a failed action",
		Why:  "a failed action is retried after a delay",
		When: func(f Facts) bool { return f.Backoff > 0 && !f.Primary }, // A primary's other rules must still apply.
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("retrying in %s after this error: %s", formatRounded(f.Backoff), f.LastFailure)
		},
	},
	installUpgradeRule,
	{
		ID: "R128", Name: "kill a suspended unmanaged server",
		Why: "the agent suspends a postmaster before killing it; if the agent exits in between, the postmaster " +
			"stays suspended",
		When:   func(f Facts) bool { return f.Local.Unmanaged && f.Local.Frozen && f.HasGrant },
		Action: KillAll{},
		Reason: becausef("a PostgreSQL server that Matriarch did not start is suspended by a signal and cannot " +
			"respond: killing it"),
	},
	formerDataRule,
	{
		ID: "R130", Name: "data directory belongs to a different database cluster",
		Why: "its system identifier differs from the recorded one",
		When: func(f Facts) bool {
			return f.Group.SystemID != "" && f.Local.SystemID != "" && f.Local.SystemID != f.Group.SystemID
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			var a Action
			if f.Running {
				a = StopPG{}
			}
			return a, becausef("the data directory belongs to a different database cluster: its system identifier is "+
				"%s instead of %s; move the directory away, and this node will clone the primary", f.Local.SystemID,
				f.Group.SystemID)
		},
		Class: ClassNeedsOperator,
	},
	{
		ID: "R136", Name: "rewind failed, waiting for an operator",
		Why: "rewind_failure is set to stop",
		When: func(f Facts) bool {
			return f.Settings.RewindFailure == RewindStop && !f.Running && f.Local.RewindFailed &&
				!f.mayContinueRewind()
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, fsm.ReasonRewindStopped.With(f.Local.Unfinished, coded.Node(f.Node.Name))
		},
		Class: ClassNeedsOperator,
	},
	installCopyRule,
	{
		ID: "R139", Name: "data directory is damaged, waiting for an operator",
		Why: "PostgreSQL cannot start without its control file and PG_VERSION; an operator repairs them or requests " +
			"a clone",
		When: func(f Facts) bool {
			resumesClone := f.Local.CloneInterrupted && f.CanClone
			return f.Local.Damage != "" && !f.Running && !f.Local.Unmanaged && !resumesClone
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("%s; repair that, or run 'matriarch reinit %s' while there is a primary",
				f.Local.Damage, f.Node.Name)
		},
		Class: ClassDamagedData,
	},
	{
		ID: "R140", Name: "create the first data directory",
		Why:  "the Raft leader chose this node, and no other, to run initdb",
		When: func(f Facts) bool { return !f.Local.HasData && f.Group.SystemID == "" && f.Group.ClaimedBy == f.Self },
		Then: func(f Facts) (Action, fsm.Reason) {
			return InitDB{}, becausef("no member has a data directory yet: running initdb on this node")
		},
	},
	{
		ID: "R141", Name: "continue an interrupted rewind",
		Why:  "a rewind can be repeated unless pg_rewind was interrupted while it changed files",
		When: func(f Facts) bool { return f.CanClone && f.mayContinueRewind() && !f.Local.Unmanaged },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Rewind{f.Group.Lease.Holder, f.Epoch, f.Local.PendingRewind.Fork},
				becausef("a rewind was interrupted: continuing it from primary %s", f.holderName())
		},
	},
	{
		ID: "R142", Name: "record the system identifier",
		Why: "every member's data directory must have this identifier",
		When: func(f Facts) bool {
			return f.Local.HasUsableData() && f.Group.SystemID == "" && f.Group.ClaimedBy == f.Self
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return RecordSystemID{}, becausef("recording system identifier %s in the cluster state", f.Local.SystemID)
		},
	},
	{
		ID: "R143", Name: "kill a writable server that has no lease",
		Why: "a server that another program started would accept writes alongside the primary",
		When: func(f Facts) bool {
			// A server that refuses the agent may still serve clients.
			writable := f.Local.Writable || f.PG.Reachable && !f.PG.InRecovery
			return f.Local.Unmanaged && writable && f.Group.HasHolder() && !f.NamedAsHolder && !f.StateIsStale
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return KillAll{}, becausef("killing a writable PostgreSQL server that Matriarch did not start, because "+
				"the lease is %s; disable the service that starts this server", f.explainLease())
		},
	},
	{
		ID: "R144", Name: "clone",
		Why: "a node without usable data needs a copy of the primary's data",
		When: func(f Facts) bool {
			return f.CanClone && (f.needsClone() || f.Local.CloneInterrupted) &&
				(!f.Running || f.Local.Unfinished != "")
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			from := f.cloneSource()
			return Clone{from, f.Epoch}, fsm.ReasonCloning.With(f.cloneReason(), f.State.Name(from))
		},
	},
	{
		ID: "R145", Name: "monitor a manually started standby",
		Why:    "a standby needs no lease",
		When:   func(f Facts) bool { return f.Local.Unmanaged && f.PG.Reachable && f.PG.InRecovery },
		Action: WatchUnmanaged{},
		Reason: becausef("monitoring a standby that Matriarch did not start"),
	},
	{
		ID: "R146", Name: "waiting for a primary to clone",
		When: func(f Facts) bool { return f.needsClone() && !f.Running },
		Then: func(f Facts) (Action, fsm.Reason) {
			if f.mayContinueRewind() {
				return nil, becausef("a rewind was interrupted; waiting for a primary to continue it")
			}
			return nil, becausef("this node has no usable data (%s); waiting for a primary to clone from",
				f.explainMissingData())
		},
		Class: ClassNoData,
	},
	{
		ID: "R147", Name: "adopt a running server",
		Why:  "the sentinel monitors the server without being its parent process until the next restart",
		When: func(f Facts) bool { return f.Local.Unmanaged && f.HoldsValidLease && f.LeaseLeft > 0 },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Adopt{f.Epoch}, becausef("adopting the running server as the primary (lease epoch %s)", f.Epoch)
		},
	},
	{
		ID: "R148", Name: "waiting for the lease to adopt a running server",
		When: func(f Facts) bool { return f.Local.Unmanaged },
		Then: func(f Facts) (Action, fsm.Reason) {
			return nil, becausef("waiting for the lease before adopting the running PostgreSQL server; the lease is %s",
				f.explainLease())
		},
		Interval: 100 * time.Millisecond,
	},
	{
		ID: "R149", Name: "repair Matriarch's database roles",
		Why: "only a primary can repair the roles; the last primary repairs them while it is stopped, if no standby " +
			"has more WAL",
		When: func(f Facts) bool {
			return f.PG.RefusesLogins && !f.Group.HasHolder() && f.isLastWriter() && !f.Local.IsOlderCopy &&
				!f.StateIsStale
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			return RepairRoles{f.LastGrant.Epoch}, becausef("PostgreSQL rejects all of Matriarch's logins, and there " +
				"is no primary to repair the roles: restarting PostgreSQL to repair them")
		},
	},
	{
		ID: "R150", Name: "start PostgreSQL",
		Why:  "PostgreSQL always starts as a standby, and becomes writable only by promotion",
		When: func(f Facts) bool { return !f.Running },
		Then: func(f Facts) (Action, fsm.Reason) {
			return StartPG{}, becausef("PostgreSQL is not running%s: starting it as a standby", f.explainLastExit())
		},
		Interval: 50 * time.Millisecond,
	},
	{
		ID: "R151", Name: "rejoin although Matriarch cannot log in",
		Why:  "the primary's WAL contains the repaired roles; a node that may have diverged gets them by a rewind",
		When: func(f Facts) bool { return f.PG.RefusesLogins && f.CanFollow },
		Then: func(f Facts) (Action, fsm.Reason) {
			if len(f.Local.Lineage) == 0 {
				return f.cloneUnknownData()
			}
			a, how := f.rejoinWithoutLogin()
			return a, becausef("PostgreSQL rejects Matriarch's logins (%s), but the roles are intact on the primary: "+
				"%s %s", f.PG.UnreachableReason, how, f.holderName())
		},
	},
	{
		ID: "R152", Name: "PostgreSQL is not responding yet",
		Why: "a former primary that shut down cleanly is configured to follow the new primary while it starts, " +
			"because commits may be waiting for it",
		When: func(f Facts) bool { return !f.PG.Reachable },
		Then: func(f Facts) (Action, fsm.Reason) {
			if f.canFollowWhileStarting() {
				return ConfigureStarting{f.wantStandbyConf()}, becausef("PostgreSQL is starting after a clean "+
					"shutdown: following %s, which has all its WAL", f.holderName())
			}
			return nil, becausef("PostgreSQL is not responding: %s", f.PG.UnreachableReason)
		},
		Interval: 10 * time.Millisecond,
	},
	{
		ID: "R155", Name: "parameters are lower than on the primary",
		Why: "replay stops unless max_connections and similar parameters are at least the primary's; a restart " +
			"raises them",
		When: func(f Facts) bool { return f.PG.InRecovery && f.PG.LimitsTooLow },
		Then: func(f Facts) (Action, fsm.Reason) {
			return StopPG{}, becausef("replay stopped at %s because a parameter such as max_connections is lower "+
				"than on the primary: restarting with the primary's values", f.PG.LSN)
		},
	},
}

// primaryRules apply to a promoted server. They record its timeline, and maintain its synchronous standbys,
// configuration, slots and roles.
var primaryRules = []NodeRule{
	{
		ID: "R210", Name: "record the new timeline",
		Why:  "standbys follow a timeline only after it is recorded in the cluster state",
		When: func(f Facts) bool { return f.Primary && f.LastGrant.Timeline == 0 },
		Then: func(f Facts) (Action, fsm.Reason) {
			return RecordTimeline{f.Epoch}, becausef("recording the new timeline in the cluster state (lease epoch %s)",
				f.Epoch)
		},
	},
	{
		ID: "R212", Name: "restore synchronous_standby_names",
		Why:  "an election must not rely on synchronous standbys for which commits did not wait",
		When: func(f Facts) bool { return f.Primary && f.PG.SyncOverridden && !f.hasAsyncSet() },
		Then: func(f Facts) (Action, fsm.Reason) {
			return RestoreSync{f.Epoch, f.wantPrimaryConf()},
				becausef("commits may not have waited for the synchronous standbys: recording that, and restoring " +
					"synchronous_standby_names")
		},
	},
	{
		ID: "R215", Name: "change the synchronous standbys",
		Why:  "disconnected standbys are removed and streaming standbys are added, one at a time",
		When: func(f Facts) bool { _, _, ok := f.nextSyncChange(); return f.Primary && ok },
		Then: func(f Facts) (Action, fsm.Reason) {
			p, why, _ := f.nextSyncChange()
			return ProposeSync{f.Epoch, p, why}, why
		},
	},
	{
		ID: "R218", Name: "create slots for the synchronous standbys",
		Why: "a new member cannot stream without its slot, so commits that need it would wait indefinitely",
		When: func(f Facts) bool {
			t := f.Group.Sync.Target()
			return f.Primary && f.PG.SlotsOutdated && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) &&
				f.countUsableStandbys(t.S) < t.K
		},
		Action: ReconcileSlots{},
		Reason: becausef("too few standbys are streaming to acknowledge commits: updating the members' replication " +
			"slots"),
	},
	{
		ID: "R220", Name: "wait for the synchronous standbys",
		Why: "a change is complete only when the new standbys have all earlier WAL; after a failover, clients can " +
			"connect once the first commit is acknowledged",
		When: func(f Facts) bool { return f.Primary && (f.Group.Sync.IsJoint() || !f.Group.IsSyncEstablished()) },
		Then: func(f Facts) (Action, fsm.Reason) {
			t := f.Group.Sync.Target()
			return ConfirmSync{f.Epoch, t, f.wantPrimaryConf(), f.commitsMayNotWait()},
				becausef("waiting until the new synchronous_standby_names is in effect: %s", f.explainSyncSet(t))
		},
	},
	{
		ID: "R230", Name: "configure the primary",
		When: func(f Facts) bool { return f.Primary && !f.Conf.Equal(f.wantPrimaryConf()) },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.wantPrimaryConf()}, f.explainConf(f.wantPrimaryConf())
		},
	},
	{
		ID: "R235", Name: "make members eligible for failover",
		Why: "with failsafe enabled, only members that the primary knows can be elected, because it needs their " +
			"promise to remain standbys",
		When: func(f Facts) bool { return f.Primary && f.LeaseConfirmed && f.hasUnlistedMember() },
		Then: func(f Facts) (Action, fsm.Reason) {
			return MakeEligible{f.Epoch, f.memberIDs()}, becausef("failsafe mode is enabled: recording the members " +
				"that this primary knows, because only they may be promoted in a failover")
		},
	},
	{
		ID: "R240", Name: "update the members' replication slots",
		Why:    "each member streams through its own slot",
		When:   func(f Facts) bool { return f.Primary && f.PG.SlotsOutdated },
		Action: ReconcileSlots{},
		Reason: becausef("updating the members' replication slots"),
	},
	{
		ID: "R245", Name: "create missing roles and databases",
		Why:  "every primary has the same managed roles and databases",
		When: func(f Facts) bool { return f.Primary && f.RolesEnsuredEpoch != f.Epoch },
		Then: func(f Facts) (Action, fsm.Reason) {
			return EnsureRolesAndDatabases{f.Epoch}, becausef("checking roles and databases")
		},
	},
	{
		ID: "R250", Name: "running as primary",
		When: func(f Facts) bool { return f.Primary },
		Then: func(f Facts) (Action, fsm.Reason) {
			t := f.Group.Sync.Target()
			return nil, becausef("running as primary in lease epoch %s on timeline %d; the lease is valid for %s; %s",
				f.Epoch, f.PG.Timeline, formatRounded(f.LeaseLeft), f.explainSyncSet(t))
		},
	},
}

// RewindStop is the value of the setting rewind_failure with which a node waits for an operator after a failed rewind,
// instead of cloning.
const RewindStop = "stop"
