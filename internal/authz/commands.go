package authz

import (
	"maps"
	"reflect"
	"slices"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// commandRules says who may propose each Raft command. The first rule that covers a command applies. A rule for
// operators lists the fields that they may set, so a new field requires the admin role until it is added here.
var commandRules = []rpc.Rule{
	allowIf(rpc.OperatorLevel, "switch over, fail over or restart", setsOnlyOperatorFields),
	allow[fsm.OperationPut](rpc.AdminLevel, "accept data loss, or trust a data directory"),
	allowIf(rpc.OperatorLevel, "cancel an operation",
		func(_ rpc.Request, c fsm.OperationDrop) bool { return c.Cancel }),
	allowNodes[fsm.OperationDrop]("abort an operation in any phase"),
	allowIf(rpc.OperatorLevel, "turn automatic failover off or on", func(_ rpc.Request, c fsm.GroupSet) bool {
		c.Values = maps.Clone(c.Values)
		delete(c.Values, fsm.AutomaticFailover)
		return len(c.Values) == 0 && reflect.DeepEqual(c, fsm.GroupSet{Group: c.Group, Values: c.Values, By: c.By})
	}),
	allow[fsm.GroupSet](rpc.AdminLevel, "change other settings of a group"),
	allowIf(rpc.OperatorLevel, "change allow-listed parameters", changesOnlyAllowedParameters),
	allow[fsm.ParametersPut](rpc.AdminLevel, "change other parameters or access rules"),
	allowIf(rpc.OperatorLevel, "start or end maintenance mode", func(_ rpc.Request, c fsm.MaintenanceSet) bool {
		return c == fsm.MaintenanceSet{Group: c.Group, On: c.On, For: c.For, By: c.By, Number: c.Number}
	}),
	allow[fsm.MaintenanceSet](rpc.AdminLevel, "choose the primary when maintenance mode ends, or accept data loss"),
	allowIf(rpc.OperatorLevel, "add a physical replication slot, or a logical slot with an allow-listed plugin",
		func(_ rpc.Request, c fsm.SlotPut) bool {
			return c.Slot.Plugin == "" || slices.Contains(operatorPlugins, c.Slot.Plugin)
		}).AuditedAs(fsm.AuditSlotPut),
	allow[fsm.SlotPut](rpc.AdminLevel, "add a logical replication slot with any "+
		"other plugin").AuditedAs(fsm.AuditSlotPut),
	allow[fsm.SlotDrop](rpc.OperatorLevel, "drop a replication slot").AuditedAs(fsm.AuditSlotDrop),
	allow[fsm.SlotClearUnsafe](rpc.OperatorLevel, "clear the warning about an unsafe replication slot").
		AuditedAs(fsm.AuditSlotClearUnsafe),
	allow[fsm.BackupBegin](rpc.OperatorLevel, "create a backup"),
	allow[fsm.RestoreTestBegin](rpc.OperatorLevel, "test a restore").AuditedAs(fsm.AuditRestoreTest),
	allow[fsm.RestoreBegin](rpc.AdminLevel, "restore to a point in time"),
	allow[fsm.RestoreMove](rpc.AdminLevel, "abort or advance a restore").AuditedAs(fsm.AuditRestoreAbort),
	allow[fsm.SettingsPut](rpc.AdminLevel, "change the cluster's settings").
		AuditedAs(fsm.AuditSettings),
	allowIf(rpc.OperatorLevel, "change the parameters of several scopes together, if each part is allowed",
		func(_ rpc.Request, c fsm.ConfigChange) bool { return len(fsm.Parts(c)) == len(c.Parameters) }),
	allow[fsm.ConfigChange](rpc.AdminLevel, "change settings, parameters and replication slots together").
		AuditedAs(fsm.AuditConfigChange),
	allow[fsm.DeclarationPut](rpc.AdminLevel, "record which declaration the containers have applied"),
	allow[fsm.TakeoverSuccessorSet](rpc.AdminLevel, "replace a lost primary while a takeover is undone"),
	allow[fsm.TakeoverMove](rpc.AdminLevel, "advance or undo the takeover of a Patroni cluster"),
	allow[fsm.UpgradeBegin](rpc.AdminLevel, "start a major upgrade of PostgreSQL"),
	allow[fsm.UpgradeFail](rpc.AdminLevel, "abort a major upgrade").AuditedAs(fsm.AuditUpgradeAbort),
	allow[fsm.SiteMoveBegin](rpc.AdminLevel, "start a site switchover"),
	allow[fsm.SiteMoveEnd](rpc.AdminLevel, "complete a site switchover"),
	allow[fsm.SiteResume](rpc.AdminLevel, "confirm the active site after an outage"),
	allow[fsm.TokenPut](rpc.AdminLevel, "create a join token").AuditedAs(fsm.AuditTokenPut),
	allow[fsm.TokenDrop](rpc.AdminLevel, "revoke a join token").AuditedAs(fsm.AuditTokenDrop),
	allow[fsm.UserPut](rpc.AdminLevel, "add or change a user"),
	allow[fsm.UserDrop](rpc.AdminLevel, "remove a user"),
	allow[fsm.ProtocolSet](rpc.AdminLevel, "finish an upgrade").AuditedAs(fsm.AuditUpgradeFinish),
	allowIf(rpc.AdminLevel|rpc.Arbiters, "tag a node for its removal (an arbiter: only itself)",
		func(r rpc.Request, c fsm.NodeTagsSet) bool { return c.Node == r.From }).AuditedAs(fsm.AuditNodeTags),
	allow[fsm.NodeTagsSet](rpc.AdminLevel, "tag any other node for its removal").AuditedAs(fsm.AuditNodeTags),
	allowIf(rpc.AdminLevel|rpc.Arbiters, "remove a node (an arbiter: only itself)",
		func(r rpc.Request, c fsm.NodeRemove) bool { return c.Node == r.From }).
		AuditedAs(fsm.AuditNodeRemoval),
	allow[fsm.NodeRemove](rpc.AdminLevel, "remove any other node").AuditedAs(fsm.AuditNodeRemoval),

	allowIf(rpc.Members, "update an arbiter's node record (an arbiter: only its own)", describesCallingArbiter),
	allowNodes[fsm.NodePut]("update any other node record"),
	allowNodes[fsm.Join]("add a host that has presented a join token"),
	allowNodes[fsm.UserLogin]("record the key of a user who has presented a login token"),
	allowNodes[fsm.RecordRequest]("record a user's request in the history"),
	allowNodes[fsm.Claim]("claim the right to run initdb"),
	allowNodes[fsm.Initialised]("record a group's system identifier"),
	allowNodes[fsm.GrantLease]("grant a lease"),
	allowNodes[fsm.Release]("release a lease"),
	allowNodes[fsm.Revoke]("revoke a lease"),
	allowNodes[fsm.Promoted]("record a new timeline"),
	allowNodes[fsm.SyncPropose]("start a change of the synchronous standbys"),
	allowNodes[fsm.SyncConfirm]("complete a change of the synchronous standbys"),
	allowNodes[fsm.SyncOverridden]("record an override of synchronous_standby_names"),
	allowNodes[fsm.EligibleSet]("make members eligible in failsafe mode"),
	allowNodes[fsm.OperationMove]("advance an operation"),
	allowNodes[fsm.UpgradeAdvance]("advance a major upgrade"),
	allowNodes[fsm.UpgradeClaim]("give up a standby's data from before a major upgrade"),
	allowNodes[fsm.RecordTiming]("record how long a failover took"),
	allowNodes[fsm.RecordSessions]("record the sessions that a switchover has ended"),
	allowNodes[fsm.RecordTermination]("record a transaction that a failover has terminated"),
	allowNodes[fsm.FormerAddressesSettle]("record that pg_dist_node lists no former address"),
	allowNodes[fsm.RecordClone]("record why a node is cloned"),
	allowNodes[fsm.MaintenanceOver]("record that maintenance mode has ended"),
	allowNodes[fsm.SlotCreated]("record that a replication slot exists"),
	allowNodes[fsm.SlotsObserved]("record the replication slots of a primary"),
	allowNodes[fsm.HostNeedsObserved]("record what the catalogs of a primary need from a host"),
	allowNodes[fsm.BackupOver]("record the result of a backup"),
	allowNodes[fsm.RestoreTestOver]("record the result of a restore test"),
	allowNodes[fsm.ArchiveChecked]("record the contents of the backup repository"),
	allowNodes[fsm.RestorePointCreated]("record a restore point"),
	allowNodes[fsm.SiteHold]("let the standby site replay up to a restore point"),
	allowNodes[fsm.Superseded]("stop this cluster after 'matriarch recover' has replaced it"),

	// Only the Raft leader itself appends these commands. No caller can propose them.
	denyAll[fsm.Bootstrap]("initialize the Raft log"),
	denyAll[fsm.Recovered]("record a recovery of the cluster state"),
	denyAll[fsm.ColdStart]("record a start of the whole cluster"),
	denyAll[fsm.Tick]("record status reports"),
	denyAll[fsm.Expire]("expire a lease"),
}

// allow returns a permission rule that lets the given callers propose any Raft command of type C.
func allow[C fsm.Command](allowed rpc.Caller, purpose string) rpc.Rule {
	var c C
	return rpc.Rule{Name: c.Kind(), Purpose: purpose, Allowed: allowed}
}

// allowNodes returns a permission rule under which only database nodes may propose Raft commands of type C.
func allowNodes[C fsm.Command](purpose string) rpc.Rule { return allow[C](rpc.DatabaseNode, purpose) }

// denyAll returns a permission rule that lets no caller propose Raft commands of type C.
func denyAll[C fsm.Command](purpose string) rpc.Rule { return allow[C](0, purpose) }

// allowIf returns a permission rule that applies only to those Raft commands of type C for which the function covers
// returns true.
func allowIf[C fsm.Command](allowed rpc.Caller, purpose string, covers func(rpc.Request, C) bool) rpc.Rule {
	rule := allow[C](allowed, purpose)
	rule.Covers = func(r rpc.Request, content any) bool { return covers(r, content.(C)) }
	return rule
}

// isCommandForUsers reports whether any rule lets an admin submit Raft commands of this kind. Only nodes may submit the
// other kinds.
func isCommandForUsers(kind string) bool {
	return slices.ContainsFunc(commandRules, func(r rpc.Rule) bool {
		return r.Name == kind && r.Allowed&rpc.Admin != 0
	})
}

// describesCallingArbiter reports whether the command updates only the caller's own record, and claims neither a
// server nor a proxy.
func describesCallingArbiter(r rpc.Request, c fsm.NodePut) bool {
	_, isNameAnID := r.State.Nodes[fsm.NodeID(c.Node.Name)] // Commands would confuse the name with that ID.
	return c.Node.ID == r.From && !isNameAnID && c.Node.IsArbiter() && c.Node.Postgres == "" &&
		len(c.Displaces) == 0 && !c.Node.Proxy.RoutesToCoordinator && !c.Node.Proxy.RoutesToWorkers
}

func setsOnlyOperatorFields(_ rpc.Request, c fsm.OperationPut) bool {
	op := c.Operation
	return reflect.DeepEqual(op, fsm.Operation{
		ID: op.ID, Kind: op.Kind, To: op.To, Force: op.Force, By: op.By, At: op.At, Due: op.Due,
		OverridesFailoverOff: op.OverridesFailoverOff,
		ShardMoveWait:        op.ShardMoveWait,
	})
}

// changesOnlyAllowedParameters reports whether the command changes only PostgreSQL parameters that the operator role
// may set.
//
// It compares the command with this node's copy of the cluster state, which may be stale. That is safe, because the
// state machine refuses the command if the parameters have changed since c.Base, the revision on which the command is
// based. That protection does not cover a c.Base that this node has not seen yet, so the result is false for such a
// command.
func changesOnlyAllowedParameters(r rpc.Request, c fsm.ParametersPut) bool {
	params := r.State.Cluster.Parameters
	return c.Base <= params.Revision && len(privilegedChanges(params.Scopes[c.Scope], c.Parameters)) == 0 &&
		(c.Undoes == 0 || hasOnlyAllowedChangesSince(params, c.Undoes-1))
}

// hasOnlyAllowedChangesSince reports whether the current PostgreSQL parameters differ from the given revision only in
// values that the operator role may set.
//
// It is used to verify a rollback by an operator, which marks the later revisions as undone. Later rollbacks skip the
// revisions that are marked as undone. An operator who could mark an admin's revision could therefore trick the admin
// into restoring old values of privileged parameters.
func hasOnlyAllowedChangesSince(params fsm.ClusterParameters, revision uint64) bool {
	earlier, isKnown := params.ScopesAt(revision)
	for scope, current := range params.Scopes {
		if len(privilegedChanges(earlier[scope], current)) > 0 {
			return false
		}
	}
	return isKnown
}
