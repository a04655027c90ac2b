package authz

import (
	"fmt"
	"reflect"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/admin"
)

// commandRules is the part of the permission table for the commands of the state machine. A condition for operators
// names the fields that they may set, so that a new field requires the admin role until it is added here.
var commandRules = []Rule{
	allowIf(operatorLevel, "switch over, fail over or restart", setsOnlyOperatorFields),
	allow[fsm.OperationPut](adminLevel, "accept data loss, or trust a data directory"),
	allowIf(operatorLevel, "cancel an operation", func(_ Request, c fsm.OperationDrop) bool { return c.Cancel }),
	allow[fsm.OperationDrop](DatabaseNode, "abort an operation in any phase"),
	allowIf(operatorLevel, "turn automatic failover off or on", func(_ Request, c fsm.GroupSet) bool {
		return c == fsm.GroupSet{Group: c.Group, Paused: c.Paused, By: c.By}
	}),
	allow[fsm.GroupSet](adminLevel, "change other settings of a group"),
	allowIf(operatorLevel, "change allow-listed parameters", changesOnlyAllowedParameters),
	allow[fsm.ParametersPut](adminLevel, "change other parameters or access rules"),
	allowIf(operatorLevel, "begin or end a maintenance", func(_ Request, c fsm.MaintenanceSet) bool {
		return c == fsm.MaintenanceSet{Group: c.Group, On: c.On, For: c.For, By: c.By, Number: c.Number}
	}),
	allow[fsm.MaintenanceSet](adminLevel, "name the next primary, or accept data loss"),
	allowIf(operatorLevel, "add a physical slot, or one with an allow-listed plugin",
		func(_ Request, c fsm.SlotPut) bool {
			return c.Slot.Plugin == "" || slices.Contains(operatorPlugins, c.Slot.Plugin)
		}).auditedAs("permanent replication slot"),
	allow[fsm.SlotPut](adminLevel, "add a slot with another plugin").auditedAs("permanent replication slot"),
	allow[fsm.SlotDrop](operatorLevel, "drop a slot").auditedAs("end of a permanent replication slot"),
	allow[fsm.SlotClearUnsafe](operatorLevel, "clear the report of an unsafe slot").
		auditedAs("end of the report of an unsafe slot"),
	allow[fsm.BackupBegin](operatorLevel, "create a backup"),
	allow[fsm.RestoreTestBegin](operatorLevel, "test a restore").auditedAs("restore test"),
	allow[fsm.RestoreBegin](adminLevel, "restore to a point in time"),
	allow[fsm.RestoreMove](adminLevel, "abort or advance a restore").auditedAs("end of a restore"),
	allow[fsm.SettingsPut](adminLevel, "change the cluster's settings").auditedAs("change of the cluster's settings"),
	allow[fsm.TokenPut](adminLevel, "create a join token").auditedAs("join token"),
	allow[fsm.TokenDrop](adminLevel, "revoke a join token").auditedAs("end of a join token"),
	allow[fsm.UserPut](adminLevel, "add or change a user"),
	allow[fsm.UserDrop](adminLevel, "remove a user"),
	allow[fsm.GateSet](adminLevel, "finish an upgrade").auditedAs("end of the upgrade"),
	allowIf(adminLevel|arbiters, "update an arbiter's entry (an arbiter: only its own)",
		func(r Request, c fsm.NodePut) bool {
			_, isNameAnID := r.State.Nodes[fsm.NodeID(c.Node.Name)] // Commands would mistake the name for that node.
			return c.Node.ID == r.From && !isNameAnID && c.Node.Arbiter() && c.Node.Postgres == ""
		}).auditedAs("change of the tags of"),
	allow[fsm.NodePut](adminLevel, "update any other entry").auditedAs("change of the tags of"),
	allowIf(adminLevel|arbiters, "remove a node (an arbiter: only itself)",
		func(r Request, c fsm.NodeRemove) bool { return c.Node == r.From }).
		auditedAs("removal of"),
	allow[fsm.NodeRemove](adminLevel, "remove any other node").auditedAs("removal of"),

	allow[fsm.Join](DatabaseNode, "add a host that has shown a join token"),
	allow[fsm.UserLogin](DatabaseNode, "record the key of a user who has shown a token"),
	allow[fsm.Asked](DatabaseNode, "record a user's request in the history"),
	allow[fsm.Claim](DatabaseNode, "claim the right to run initdb"),
	allow[fsm.Initialised](DatabaseNode, "record a group's system identifier"),
	allow[fsm.GrantCmd](DatabaseNode, "grant a lease"),
	allow[fsm.Release](DatabaseNode, "release a lease"),
	allow[fsm.Revoke](DatabaseNode, "revoke a lease"),
	allow[fsm.Promoted](DatabaseNode, "record a new timeline"),
	allow[fsm.SyncPropose](DatabaseNode, "begin a change of the synchronous standbys"),
	allow[fsm.SyncConfirm](DatabaseNode, "complete a change of the synchronous standbys"),
	allow[fsm.SyncOverridden](DatabaseNode, "record an override of synchronous_standby_names"),
	allow[fsm.EligibleSet](DatabaseNode, "make members eligible in failsafe mode"),
	allow[fsm.OperationMove](DatabaseNode, "advance an operation"),
	allow[fsm.Timed](DatabaseNode, "record how long a failover took"),
	allow[fsm.MaintenanceOver](DatabaseNode, "record that a maintenance has ended"),
	allow[fsm.SlotMade](DatabaseNode, "record that a slot exists"),
	allow[fsm.BackupOver](DatabaseNode, "record the result of a backup"),
	allow[fsm.RestoreTestOver](DatabaseNode, "record the result of a restore test"),
	allow[fsm.ArchiveChecked](DatabaseNode, "record the contents of the repository"),
	allow[fsm.PointMade](DatabaseNode, "record a restore point"),
	allow[fsm.Superseded](DatabaseNode, "stop this cluster after a recovery elsewhere"),

	// Only the Raft leader itself appends these commands. No caller can propose them.
	allow[fsm.Bootstrap](0, "begin the Raft log"),
	allow[fsm.Recovered](0, "begin a new incarnation"),
	allow[fsm.Tick](0, "renew leases and record reports"),
	allow[fsm.Expire](0, "end a lease whose time is over"),
}

// allow returns a rule that covers every command of type C.
func allow[C fsm.Command](allowed Caller, purpose string) Rule {
	var c C
	return Rule{Name: c.Kind(), Purpose: purpose, Allowed: allowed}
}

// allowIf returns a rule that covers the commands of type C that meet a condition.
func allowIf[C fsm.Command](allowed Caller, purpose string, covers func(Request, C) bool) Rule {
	rule := allow[C](allowed, purpose)
	rule.covers = func(r Request, content any) bool { return covers(r, content.(C)) }
	return rule
}

func (r Rule) auditedAs(text string) Rule {
	r.Audit = text
	return r
}

// decodeUserCommand returns the command of an administrative call. Such a call may carry only the kinds of commands that
// some user may send, even if the caller is a node.
func decodeUserCommand(env fsm.Envelope) (fsm.Command, error) {
	isForUsers := func(rule Rule) bool { return rule.Name == env.Type && rule.Allowed&Admin != 0 }
	c, err := admin.DecodeCommand(env)
	if err == nil && !slices.ContainsFunc(commandRules, isForUsers) {
		return nil, deny(0, 0, fmt.Sprintf("%q as an administrative command", env.Type))
	}
	return c, err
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
