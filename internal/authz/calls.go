package authz

import (
	"slices"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/admin"
)

// callRules is the part of the permission table for the calls of the peer port.
var callRules = []Rule{
	// These calls carry a command, which commandRules must allow as well.
	{Name: admin.CallAdmin, Purpose: "have a command carried out, if the next table allows it", Allowed: viewerLevel},
	{Name: admin.CallCheckPermission, Purpose: "ask whether a command is allowed", Allowed: viewerLevel},
	{Name: consensus.CallPropose, Purpose: "propose a command to the Raft leader", Allowed: members},

	{Name: admin.CallStatus, Purpose: "read the state and the node's status", Allowed: viewerLevel},
	{Name: admin.CallPage, Purpose: "log in to the web page", Allowed: viewerLevel &^ Arbiter},
	{Name: admin.CallWouldSwitch, Purpose: "dry run of a switchover", Allowed: operatorLevel},
	{Name: admin.CallUnloggedTables, Purpose: "list the unlogged tables", Allowed: operatorLevel},
	{Name: admin.CallSupport, Purpose: "collect logs for a support bundle", Allowed: operatorLevel | LocalArbiter},
	{
		Name: admin.CallRestart, Purpose: "restart a standby", Allowed: operatorLevel,
		Audit: "restart", AuditNamesNode: true,
	},
	{
		Name: admin.CallReinit, Purpose: "clone a standby again", Allowed: operatorLevel,
		Audit: "reinit", AuditNamesNode: true,
	},
	{
		Name: admin.CallReload, Purpose: "reload the node's file", Allowed: operatorLevel | LocalArbiter,
		Audit: "reload", AuditNamesNode: true,
	},
	{
		Name: admin.CallTransfer, Purpose: "transfer Raft's leadership", Allowed: operatorLevel | LocalArbiter,
		Audit: "transfer of Raft's leadership", AuditNamesNode: true,
	},
	{
		Name: admin.CallJudge, Purpose: "validate a change of allow-listed parameters", Allowed: operatorLevel,
		covers: ifBody(validatesOnlyAllowedParameters),
	},
	{Name: admin.CallJudge, Purpose: "validate other parameters or access rules", Allowed: adminLevel},
	{Name: admin.CallOwn, Purpose: "read the parameters in the node's file", Allowed: adminLevel},
	{
		Name: admin.CallBackups, Purpose: "list, check or verify backups; create a restore point",
		Allowed: operatorLevel,
		covers:  ifBody(usesConfiguredRepository),
	},
	{
		Name: admin.CallBackups, Purpose: "create a repository", Allowed: adminLevel,
		Audit: "creation of the backup repository", AuditNamesNode: true,
		covers: ifBody(func(_ Request, b admin.BackupsRequest) bool { return b.Do == admin.BackupsPrepare }),
	},
	{Name: admin.CallBackups, Purpose: "run another backup program, or use other settings", Allowed: adminLevel},
	citusRule(admin.CitusStatus, "read the status of Citus", viewerLevel, ""),
	citusRule(admin.CitusProgress, "read the progress of a rebalance", viewerLevel, ""),
	citusRule(admin.CitusPlan, "dry run of a rebalance", operatorLevel, ""),
	citusRule(admin.CitusRebalance, "start a rebalance", operatorLevel, "citus rebalance"),
	citusRule(admin.CitusStop, "stop a rebalance", operatorLevel, "citus stop"),
	citusRule(admin.CitusDrain, "drain a worker group", operatorLevel, "citus drain"),
	citusRule(admin.CitusUndrain, "let a worker group take shards again", operatorLevel, "citus undrain"),
	citusRule(admin.CitusRemove, "remove a worker group", adminLevel, "removal of a worker group"),
	{
		Name: admin.CallCertificates, Purpose: "describe the node's certificates", Allowed: viewerLevel,
		covers: ifBody(func(_ Request, c admin.CertificatesRequest) bool { return c == admin.CertificatesRequest{} }),
	},
	{
		Name: admin.CallCertificates, Purpose: "renew the node's certificates", Allowed: adminLevel | LocalArbiter,
		Audit: "renewal of certificates",
	},
	{
		Name: admin.CallKeys, Purpose: "read or replace the CA's key and the passwords", Allowed: adminLevel,
		Audit: "work on certificates or passwords",
	},
	{
		Name: admin.CallSnapshot, Purpose: "save the whole state", Allowed: adminLevel,
		Audit: "snapshot of the control plane", AuditNamesNode: true,
	},

	{Name: "keepalive", Purpose: "report on the caller itself, and renew its lease", Allowed: members},
	{Name: "read", Purpose: "learn the leader's commit index", Allowed: members},
	{Name: "identify", Purpose: "detect a copy of the caller's host", Allowed: members},
	{Name: "issue_certificate", Purpose: "renew the caller's own certificate", Allowed: arbiters},
	{Name: "removed", Purpose: "ask whether the caller was removed", Allowed: members | RemovedNode},
	{Name: "recruit", Purpose: "stop streaming for an election", Allowed: DatabaseNode},
	{Name: "probe", Purpose: "ask whether the primary can be reached", Allowed: DatabaseNode},
	{Name: "word", Purpose: "pledge support to a primary in failsafe mode", Allowed: DatabaseNode},
	{Name: "write_out", Purpose: "run a checkpoint before a switchover", Allowed: DatabaseNode},
	{Name: "reach", Purpose: "wait until a WAL position is replayed", Allowed: DatabaseNode},
	{Name: "wait_open", Purpose: "wait until a new primary takes writes", Allowed: DatabaseNode},
	{Name: "summarize_wal", Purpose: "describe the node's WAL", Allowed: DatabaseNode},
}

func citusRule(do admin.CitusDo, purpose string, allowed Caller, audit string) Rule {
	return Rule{
		Name: admin.CallCitus, Purpose: purpose, Allowed: allowed, Audit: audit,
		covers: ifBody(func(_ Request, c admin.CitusRequest) bool { return c.Do == do }),
	}
}

func usesConfiguredRepository(_ Request, b admin.BackupsRequest) bool {
	allowed := []string{admin.BackupsList, admin.BackupsCheck, admin.BackupsVerify, admin.BackupsPoint}
	return slices.Contains(allowed, b.Do) && b == admin.BackupsRequest{Do: b.Do, Name: b.Name}
}

// validatesOnlyAllowedParameters compares the parameters to validate with those that the state has for the node.
func validatesOnlyAllowedParameters(r Request, next fsm.Parameters) bool {
	current := r.State.ParametersOf(r.To, r.State.RevisionOf(r.To))
	trialChanges := privilegedChanges(fsm.Parameters{Values: current.Tried}, fsm.Parameters{Values: next.Tried})
	return len(privilegedChanges(current, next)) == 0 && len(trialChanges) == 0
}
