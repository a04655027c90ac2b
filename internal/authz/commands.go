package authz

import (
	"reflect"
	"slices"

	"matriarch/fsm"
)

// commandRules is the part of the permission table for the commands of the state machine. A condition for operators
// names the fields that they may set, so that a new field requires the admin role until it is added here.
var commandRules = []Rule{
	{
		Name: "operation_put", Purpose: "switch over, fail over or restart", Allowed: operatorLevel,
		covers: ifCommand(setsOnlyOperatorFields),
	},
	{Name: "operation_put", Purpose: "accept data loss, or trust a data directory", Allowed: adminLevel},
	{
		Name: "operation_drop", Purpose: "cancel an operation", Allowed: operatorLevel,
		covers: ifCommand(func(_ Request, c fsm.OperationDrop) bool { return c.Cancel }),
	},
	{Name: "operation_drop", Purpose: "abort an operation in any phase", Allowed: DatabaseNode},
	{
		Name: "group_set", Purpose: "turn automatic failover off or on", Allowed: operatorLevel,
		covers: ifCommand(func(_ Request, c fsm.GroupSet) bool {
			return c == fsm.GroupSet{Group: c.Group, Paused: c.Paused, By: c.By}
		}),
	},
	{Name: "group_set", Purpose: "change other settings of a group", Allowed: adminLevel},
	{
		Name: "parameters_put", Purpose: "change allow-listed parameters", Allowed: operatorLevel,
		covers: ifCommand(changesOnlyAllowedParameters),
	},
	{Name: "parameters_put", Purpose: "change other parameters or access rules", Allowed: adminLevel},
	{
		Name: "maintenance_set", Purpose: "begin or end a maintenance", Allowed: operatorLevel,
		covers: ifCommand(func(_ Request, c fsm.MaintenanceSet) bool {
			return c == fsm.MaintenanceSet{Group: c.Group, On: c.On, For: c.For, By: c.By, Number: c.Number}
		}),
	},
	{Name: "maintenance_set", Purpose: "name the next primary, or accept data loss", Allowed: adminLevel},
	{
		Name: "slot_put", Purpose: "add a physical slot, or one with an allow-listed plugin", Allowed: operatorLevel,
		Audit: "permanent replication slot",
		covers: ifCommand(func(_ Request, c fsm.SlotPut) bool {
			return c.Slot.Plugin == "" || slices.Contains(operatorPlugins, c.Slot.Plugin)
		}),
	},
	{
		Name: "slot_put", Purpose: "add a slot with another plugin", Allowed: adminLevel,
		Audit: "permanent replication slot",
	},
	{Name: "slot_drop", Purpose: "drop a slot", Allowed: operatorLevel, Audit: "end of a permanent replication slot"},
	{
		Name: "slot_safe", Purpose: "clear the report of an unsafe slot", Allowed: operatorLevel,
		Audit: "end of the report of an unsafe slot",
	},
	{Name: "backup_begin", Purpose: "create a backup", Allowed: operatorLevel},
	{Name: "restore_test_begin", Purpose: "test a restore", Allowed: operatorLevel, Audit: "restore test"},
	{Name: "restore_begin", Purpose: "restore to a point in time", Allowed: adminLevel},
	{Name: "restore_move", Purpose: "abort or advance a restore", Allowed: adminLevel, Audit: "end of a restore"},
	{
		Name: "settings_put", Purpose: "change the cluster's settings", Allowed: adminLevel,
		Audit: "change of the cluster's settings",
	},
	{Name: "token_put", Purpose: "create a join token", Allowed: adminLevel, Audit: "join token"},
	{Name: "token_drop", Purpose: "revoke a join token", Allowed: adminLevel, Audit: "end of a join token"},
	{Name: "user_put", Purpose: "add or change a user", Allowed: adminLevel},
	{Name: "user_drop", Purpose: "remove a user", Allowed: adminLevel},
	{Name: "gate_set", Purpose: "finish an upgrade", Allowed: adminLevel, Audit: "end of the upgrade"},
	{
		Name: "node_put", Purpose: "update an arbiter's entry (an arbiter: only its own)",
		Allowed: adminLevel | arbiters,
		Audit:   "change of the tags of",
		covers: ifCommand(func(r Request, c fsm.NodePut) bool {
			_, isNameAnID := r.State.Nodes[fsm.NodeID(c.Node.Name)] // Commands would mistake the name for that node.
			return c.Node.ID == r.From && !isNameAnID && c.Node.Arbiter() && c.Node.Postgres == ""
		}),
	},
	{Name: "node_put", Purpose: "update any other entry", Allowed: adminLevel, Audit: "change of the tags of"},
	{
		Name: "node_remove", Purpose: "remove a node (an arbiter: only itself)", Allowed: adminLevel | arbiters,
		Audit:  "removal of",
		covers: ifCommand(func(r Request, c fsm.NodeRemove) bool { return c.Node == r.From }),
	},
	{Name: "node_remove", Purpose: "remove any other node", Allowed: adminLevel, Audit: "removal of"},

	{Name: "join", Purpose: "add a host that has shown a join token", Allowed: DatabaseNode},
	{Name: "user_login", Purpose: "record the key of a user who has shown a token", Allowed: DatabaseNode},
	{Name: "asked", Purpose: "record a user's request in the history", Allowed: DatabaseNode},
	{Name: "claim", Purpose: "claim the right to run initdb", Allowed: DatabaseNode},
	{Name: "initialised", Purpose: "record a group's system identifier", Allowed: DatabaseNode},
	{Name: "grant", Purpose: "grant a lease", Allowed: DatabaseNode},
	{Name: "release", Purpose: "release a lease", Allowed: DatabaseNode},
	{Name: "revoke", Purpose: "revoke a lease", Allowed: DatabaseNode},
	{Name: "promoted", Purpose: "record a new timeline", Allowed: DatabaseNode},
	{Name: "sync_propose", Purpose: "begin a change of the synchronous standbys", Allowed: DatabaseNode},
	{Name: "sync_confirm", Purpose: "complete a change of the synchronous standbys", Allowed: DatabaseNode},
	{Name: "sync_overridden", Purpose: "record an override of synchronous_standby_names", Allowed: DatabaseNode},
	{Name: "eligible_set", Purpose: "make members eligible in failsafe mode", Allowed: DatabaseNode},
	{Name: "operation_move", Purpose: "advance an operation", Allowed: DatabaseNode},
	{Name: "timed", Purpose: "record how long a failover took", Allowed: DatabaseNode},
	{Name: "maintenance_over", Purpose: "record that a maintenance has ended", Allowed: DatabaseNode},
	{Name: "slot_made", Purpose: "record that a slot exists", Allowed: DatabaseNode},
	{Name: "backup_over", Purpose: "record the result of a backup", Allowed: DatabaseNode},
	{Name: "restore_test_over", Purpose: "record the result of a restore test", Allowed: DatabaseNode},
	{Name: "archive_checked", Purpose: "record the contents of the repository", Allowed: DatabaseNode},
	{Name: "point_made", Purpose: "record a restore point", Allowed: DatabaseNode},
	{Name: "superseded", Purpose: "stop this cluster after a recovery elsewhere", Allowed: DatabaseNode},

	// Only the Raft leader itself appends these commands. No caller can propose them.
	{Name: "bootstrap", Purpose: "begin the Raft log"},
	{Name: "recovered", Purpose: "begin a new incarnation"},
	{Name: "tick", Purpose: "renew leases and record reports"},
	{Name: "expire", Purpose: "end a lease whose time is over"},
}

func setsOnlyOperatorFields(_ Request, c fsm.OperationPut) bool {
	op := c.Operation
	return reflect.DeepEqual(op, fsm.Operation{
		ID: op.ID, Kind: op.Kind, To: op.To, Force: op.Force, By: op.By, At: op.At, Due: op.Due, Anyway: op.Anyway,
		WaitMoves: op.WaitMoves,
	})
}

// changesOnlyAllowedParameters compares the command with the state. The state machine refuses the command if the scope
// has changed since c.Base, so the comparison stays valid unless c.Base lies in the future.
func changesOnlyAllowedParameters(r Request, c fsm.ParametersPut) bool {
	tuning := r.State.Cluster.Tuning
	return c.Base <= tuning.Revision && len(privilegedChanges(tuning.Scopes[c.Scope], c.Parameters)) == 0 &&
		(c.Undoes == 0 || hasOnlyAllowedChangesSince(tuning, c.Undoes-1))
}

// hasOnlyAllowedChangesSince checks the revisions that a rollback claims to undo. The next rollback skips them, so a
// false claim would make an admin restore older privileged values.
func hasOnlyAllowedChangesSince(tuning fsm.Tuning, revision uint64) bool {
	earlier, isKnown := tuning.At(revision)
	for scope, current := range tuning.Scopes {
		if len(privilegedChanges(earlier[scope], current)) > 0 {
			return false
		}
	}
	return isKnown
}
