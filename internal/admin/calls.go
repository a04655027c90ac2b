package admin

import (
	"encoding/json"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/authz"
	"matriarch/internal/certificates"
	"matriarch/internal/view"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
	"matriarch/transport/rpc"
)

const (
	shortTimeout = 5 * time.Second
	longTimeout  = 20 * time.Second
)

// Submit has a node check a command and propose it to the Raft leader.
var Submit = rpc.Declare(rpc.Call[fsm.Envelope, fsm.Result]{
	Name: "admin", Timeout: longTimeout, NoAnswerHint: "'matriarch list'",
	Purpose: "have a command carried out, if the next table allows it", Allowed: rpc.ViewerLevel,
	Command: decodeCommand, SetAuthor: setCommandAuthor,
})

// CheckPermission succeeds if the caller may submit a command. It changes nothing.
var CheckPermission = rpc.Declare(rpc.Call[fsm.Envelope, rpc.None]{
	Name: "check_permission", Command: decodeCommand, SkipAudit: true,
	Purpose: "ask whether a command is allowed", Allowed: rpc.ViewerLevel,
})

// Status returns a node's status, with its copy of the state.
var Status = rpc.Declare(rpc.Call[rpc.None, view.Status]{
	Name: "status", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "ask %s: %w; is matriarch running there?",
	Purpose: "read the state and the node's status", Allowed: rpc.ViewerLevel,
	Redact: authz.RedactStatus, Unredacted: rpc.OperatorLevel,
})

// Page returns a code that logs in to the node's web page once.
var Page = rpc.Declare(rpc.Call[PageRequest, PageLink]{
	Name: "page", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "ask %s for a login code: %w",
	Purpose: "log in to the web page", Allowed: rpc.ViewerLevel &^ rpc.Arbiter,
	SetAuthor: func(user string, _ PageRequest) (PageRequest, error) { return PageRequest{By: user, User: true}, nil },
})

// PageRequest says who wants to log in.
type PageRequest struct {
	By   string `json:"by"`
	User bool   `json:"user,omitempty"` // By is a user, whose role counts. Otherwise By is an account on a node.
}

// PageLink is the answer to Page.
type PageLink struct {
	URL         string `json:"url"` // of the login form
	Code        string `json:"code"`
	Fingerprint string `json:"sha256"` // of the certificate that the browser is shown
	Writes      bool   `json:"writes"` // The node offers actions.
}

// WouldSwitch asks the Raft leader which node a switchover would make primary. It changes nothing.
var WouldSwitch = rpc.Declare(rpc.Call[SwitchoverCheck, fsm.NodeID]{
	Name: "would_switch", Purpose: "dry run of a switchover", Allowed: rpc.OperatorLevel,
})

// SwitchoverCheck is the request of WouldSwitch.
type SwitchoverCheck struct {
	Group fsm.GroupID `json:"group"`
	To    fsm.NodeID  `json:"to"`
	Force bool        `json:"force,omitempty"` // as in fsm.Operation
}

// UnloggedTables lists the unlogged tables of a node's PostgreSQL.
var UnloggedTables = rpc.Declare(rpc.Call[rpc.None, []unlogged.Table]{
	Name: "unlogged_tables", Purpose: "list the unlogged tables", Allowed: rpc.OperatorLevel,
})

// Support returns the files about a node's host for a support bundle, by name and without secrets.
var Support = rpc.Declare(rpc.Call[rpc.None, map[string]string]{
	Name: "support", Timeout: 40 * time.Second, ToArbiter: true,
	ErrorFormat: "ask %s for its files: %w; run 'matriarch support-bundle --local' there",
	Purpose:     "collect logs for a support bundle", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
})

// RestartStandby begins a restart of a node's PostgreSQL, which must be a standby.
var RestartStandby = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "restart_standby", Timeout: shortTimeout, ErrorFormat: "%s: %w",
	Purpose: "restart a standby", Allowed: rpc.OperatorLevel, Audit: fsm.AuditRestart, AuditNamesNode: true,
})

// Reinit has a standby begin to replace its data directory with a new clone.
var Reinit = rpc.Declare(rpc.Call[agent.ReinitRequest, rpc.None]{
	Name: "reinit", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "clone a standby again", Allowed: rpc.OperatorLevel, Audit: fsm.AuditReinit, AuditNamesNode: true,
})

// Reload has a node begin to reload its configuration file, if the file is valid.
var Reload = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "reload", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "reload %s: %w",
	Purpose: "reload the node's file", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
	Audit: fsm.AuditReload, AuditNamesNode: true,
})

// TransferLeader has the Raft leader transfer its leadership to the given node, or to the best voter if the id is
// empty. The answer is the new leader.
var TransferLeader = rpc.Declare(rpc.Call[fsm.NodeID, fsm.NodeID]{
	Name: "transfer_leader", Timeout: shortTimeout, ToArbiter: true,
	Purpose: "transfer Raft's leadership", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
	Audit: fsm.AuditLeaderTransfer, AuditNamesNode: true,
})

// ValidateParameters returns what the given parameters would change on a node's PostgreSQL. It changes nothing.
var ValidateParameters = rpc.Declare(rpc.Call[fsm.Parameters, []settings.Change]{
	Name: "validate_parameters", Timeout: longTimeout, ErrorFormat: "ask %s: %w",
	Purpose: "validate other parameters or access rules", Allowed: rpc.AdminLevel,
	Exceptions: []rpc.Exception[fsm.Parameters]{{
		Purpose: "validate a change of allow-listed parameters", Allowed: rpc.OperatorLevel,
		If: authz.DiffersOnlyInAllowedParameters,
	}},
	// A node that has not yet applied an admin's change reports that change too, with values from its own file.
	Redact: func(changes []settings.Change) []settings.Change {
		return slices.DeleteFunc(changes, func(c settings.Change) bool { return !authz.MayOperatorSet(c.Name) })
	},
	Unredacted: rpc.AdminLevel,
})

// LocalParameters returns the PostgreSQL parameters in a node's configuration file, except those that name files.
var LocalParameters = rpc.Declare(rpc.Call[rpc.None, fsm.Parameters]{
	Name: "local_parameters", Timeout: shortTimeout, ErrorFormat: "ask %s: %w",
	Purpose: "read the parameters in the node's file", Allowed: rpc.AdminLevel,
})

// CheckRepository checks that a node can run the backup tool, and that the repositories are ready for its group. With
// other settings than the current ones, the node runs a program that the caller has named. So the handler first records
// the call in the history, whichever front end has made it.
var CheckRepository = rpc.Declare(rpc.Call[RepositoryCheck, rpc.None]{
	Name: "backup_check", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "run another backup program, or use other settings", Allowed: rpc.AdminLevel,
	Exceptions: []rpc.Exception[RepositoryCheck]{{
		Purpose: "check the configured repository", Allowed: rpc.OperatorLevel,
		If: func(_ rpc.Request, c RepositoryCheck) bool { return c.Backups == fsm.Backups{} },
	}},
	SetAuthor: func(user string, c RepositoryCheck) (RepositoryCheck, error) {
		return RepositoryCheck{c.Backups, fsm.UserAuthor(user)}, nil
	},
})

// RepositoryCheck is the request of CheckRepository.
type RepositoryCheck struct {
	fsm.Backups // The zero value stands for the current settings.

	By fsm.Author `json:"by"`
}

// CreateRepository has a primary create its group in the repositories that do not have it. The request holds the
// settings, as in RepositoryCheck.
var CreateRepository = rpc.Declare(rpc.Call[fsm.Backups, rpc.None]{
	Name: "backup_prepare", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "create a repository", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditRepositoryCreation, AuditNamesNode: true,
})

// VerifyBackups has the backup tool read the whole repository. The answer lists the problems that it found.
var VerifyBackups = rpc.Declare(rpc.Call[rpc.None, []string]{
	Name: "backup_verify", Timeout: 24 * time.Hour, ErrorFormat: "%s: %w",
	Purpose: "verify backups", Allowed: rpc.OperatorLevel,
})

// CreateRestorePoint has the Raft leader write a restore point with the given name in all groups.
var CreateRestorePoint = rpc.Declare(rpc.Call[string, fsm.RestorePoint]{
	Name: "backup_point", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "create a restore point", Allowed: rpc.OperatorLevel,
})

// CitusCall is a call that reads or changes the Citus metadata. It has one answer for each database.
type CitusCall = rpc.Call[CitusRequest, []CitusAnswer]

// citusWorkTimeout is long, because planning asks every node for shard sizes, in one database after the other.
const citusWorkTimeout = 3 * time.Minute

// Any database node answers these calls.
var (
	CitusStatus = rpc.Declare(CitusCall{
		Name: "citus_status", Timeout: 15 * time.Second, Purpose: "read the status of Citus", Allowed: rpc.ViewerLevel,
	})
	CitusProgress = rpc.Declare(CitusCall{
		Name: "citus_progress", Timeout: 15 * time.Second,
		Purpose: "read the progress of a rebalance", Allowed: rpc.ViewerLevel,
	})
	CitusPlan = rpc.Declare(CitusCall{
		Name: "citus_plan", Timeout: citusWorkTimeout, Purpose: "dry run of a rebalance", Allowed: rpc.OperatorLevel,
	})
)

// Only the Raft leader answers these calls, because every change of the metadata carries its term.
var (
	CitusRebalance = declareCitusChange("citus_rebalance", "start a rebalance", rpc.OperatorLevel, fsm.AuditCitusRebalance)
	CitusStop      = declareCitusChange("citus_stop", "stop a rebalance", rpc.OperatorLevel, fsm.AuditCitusStop)
	CitusDrain     = declareCitusChange("citus_drain", "drain a worker group", rpc.OperatorLevel, fsm.AuditCitusDrain)
	CitusUndrain   = declareCitusChange("citus_undrain", "let a worker group take shards again", rpc.OperatorLevel,
		fsm.AuditCitusUndrain)
	CitusRemove = declareCitusChange("citus_remove_group", "remove a worker group", rpc.AdminLevel,
		fsm.AuditCitusRemove)
)

func declareCitusChange(name, purpose string, allowed rpc.Caller, audit fsm.AuditKind) *CitusCall {
	return rpc.Declare(CitusCall{
		Name: name, Timeout: citusWorkTimeout, Purpose: purpose, Allowed: allowed, Audit: audit,
		NoAnswerHint: "'matriarch citus status' and 'matriarch citus rebalance --watch'",
	})
}

// CitusRequest is the request of a CitusCall.
type CitusRequest struct {
	Database string                 `json:"database,omitempty"` // empty: all managed databases
	Group    fsm.GroupID            `json:"group,omitempty"`
	Options  citus.RebalanceOptions `json:"options,omitzero"`
	// DropCopies lets CitusRemove drop the group's replicas of shards that other groups have too.
	DropCopies bool `json:"drop_copies,omitempty"`
}

// CitusAnswer is the result of a CitusCall in one database.
type CitusAnswer struct {
	Database string                `json:"database"`
	Error    string                `json:"error,omitempty"`
	Job      int64                 `json:"job,omitempty"` // the job that was started; 0: no shard has to move
	Moves    []citus.Move          `json:"moves,omitempty"`
	Progress *citus.Progress       `json:"progress,omitempty"`
	Status   *citus.DatabaseStatus `json:"status,omitempty"`
}

// Certificates describes a node's certificates, and can renew them first. Unlike Keys, it carries no secrets.
var Certificates = rpc.Declare(rpc.Call[CertificatesRequest, certificates.Report]{
	Name: "certificates", Timeout: longTimeout, ToArbiter: true, ErrorFormat: "%s: %w",
	Purpose: "renew the node's certificates", Allowed: rpc.AdminLevel | rpc.LocalArbiter,
	Audit: fsm.AuditCertificateRenewal,
	Exceptions: []rpc.Exception[CertificatesRequest]{{
		Purpose: "describe the node's certificates", Allowed: rpc.ViewerLevel,
		If: func(_ rpc.Request, r CertificatesRequest) bool { return r == CertificatesRequest{} },
	}},
})

// CertificatesRequest is the request of Certificates.
type CertificatesRequest struct {
	// Renew has the node issue its certificates again first. An arbiter also adopts the CAs that the others trust.
	Renew bool `json:"renew,omitempty"`
}

// Keys carries out one step of a rotation of the CA or of the passwords.
var Keys = rpc.Declare(rpc.Call[KeysRequest, KeysAnswer]{
	Name: "keys", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "read or replace the CA's key and the passwords", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditKeyRotation,
})

// Snapshot returns the newest committed state, including the hashes of secrets, in the format of fsm.WriteSnapshot.
var Snapshot = rpc.Declare(rpc.Call[rpc.None, json.RawMessage]{
	Name: "snapshot", Timeout: longTimeout, ErrorFormat: "read the state from %s: %w",
	Purpose: "save the whole state", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditSnapshot, AuditNamesNode: true,
})
