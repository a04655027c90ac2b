package admin

import (
	"encoding/json"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/proxy"
	"matriarch/internal/security/authz"
	"matriarch/internal/security/certificates"
	"matriarch/internal/view"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
	"matriarch/transport/rpc"
)

const (
	shortTimeout = 5 * time.Second
	longTimeout  = 20 * time.Second
)

// Submit is the RPC that makes a node validate a command and propose it to the Raft leader.
var Submit = rpc.Declare(rpc.Call[fsm.Envelope, fsm.Result]{
	Name: "admin", Timeout: longTimeout, NoAnswerHint: "'matriarch list'",
	Purpose: "submit a command, if the next table allows it", Allowed: rpc.ViewerLevel,
	Command: decodeCommand, SetAuthor: setCommandAuthor,
})

// CheckPermission is the RPC that succeeds if the caller may submit the given Raft command. It changes nothing.
var CheckPermission = rpc.Declare(rpc.Call[fsm.Envelope, rpc.None]{
	Name: "check_permission", Command: decodeCommand, SkipAudit: true,
	Purpose: "check whether a command is allowed", Allowed: rpc.ViewerLevel,
})

// CheckCommand is the RPC that runs the checks which the receiving node makes before it submits the given Raft command.
// It changes nothing.
var CheckCommand = rpc.Declare(rpc.Call[fsm.Envelope, rpc.None]{
	Name: "check_command", Timeout: Submit.Timeout, Command: decodeCommand, SkipAudit: true,
	Purpose: "dry run of a command that the caller may submit", Allowed: rpc.ViewerLevel,
})

// Status is the RPC that returns a node's status, including its copy of the replicated state.
var Status = rpc.Declare(rpc.Call[rpc.None, view.Status]{
	Name: "status", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "could not query node %s: %w; " +
		"check that matriarch is running on that node",
	Purpose: "read the cluster state and the node's status", Allowed: rpc.ViewerLevel,
	Redact: authz.RedactStatus, Unredacted: rpc.OperatorLevel,
})

// Page is the RPC that returns a single-use code for logging in to the node's web page.
var Page = rpc.Declare(rpc.Call[PageRequest, PageLink]{
	Name: "page", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "could not get a login code from %s: %w",
	Purpose: "log in to the web page", Allowed: rpc.ViewerLevel &^ rpc.Arbiter,
	SetAuthor: func(user string, _ PageRequest) (PageRequest, error) { return PageRequest{By: user, User: true}, nil },
})

// PageRequest names the user for whom a login code for the web page is requested.
type PageRequest struct {
	By string `json:"by"`
	// User is true if By names a Matriarch user, whose role then applies. Otherwise By names an operating system
	// account on a node.
	User bool `json:"user,omitempty"`
}

// PageLink holds a single-use login code for a node's web page, and the URL at which to enter it.
type PageLink struct {
	URL         string `json:"url"` // of the login form
	Code        string `json:"code"`
	Fingerprint string `json:"sha256"` // of the TLS certificate that the web page presents
	Writes      bool   `json:"writes"` // The page allows changes (api.writes).
}

// WouldSwitch is the RPC for the dry run of a switchover. The Raft leader returns the node that would become primary.
var WouldSwitch = rpc.Declare(rpc.Call[SwitchoverCheck, fsm.NodeID]{
	Name: "would_switch", Purpose: "dry run of a switchover", Allowed: rpc.OperatorLevel,
})

// SessionQuery selects the sessions that a completed switchover or restart has ended. Without an operation's ID, it
// selects the sessions that a switchover would end now.
type SessionQuery struct {
	Group     fsm.GroupID `json:"group"`
	Operation string      `json:"operation,omitempty"`
}

// ListUnmovable is the RPC that lists the sessions of a node's proxy which cannot move to the next primary.
var ListUnmovable = rpc.Declare(rpc.Call[SessionQuery, proxy.HoldResult]{
	Name: "list_unmovable", Timeout: 7 * time.Second,
	Purpose: "list the sessions that a switchover ends", Allowed: rpc.OperatorLevel,
})

// ListSessions is the RPC that lists the sessions of a node's proxy, with the addresses of their clients.
var ListSessions = rpc.Declare(rpc.Call[rpc.None, proxy.SessionList]{
	Name: "list_sessions", Timeout: 7 * time.Second, Purpose: "list the proxy's sessions", Allowed: rpc.OperatorLevel,
})

// SwitchoverCheck describes the switchover for which a dry run is requested. If To is empty, the Raft leader chooses
// the standby.
type SwitchoverCheck struct {
	Group fsm.GroupID `json:"group"`
	To    fsm.NodeID  `json:"to"`
	Force bool        `json:"force,omitempty"` // The switchover would end blocking transactions.
}

// CheckDataDir is the RPC that checks the owner and the mode of a node's data directory. It returns the condition
// fsm.DataDirPermissions, or the zero Condition.
var CheckDataDir = rpc.Declare(rpc.Call[rpc.None, fsm.Condition]{
	Name: "check_data_dir", Purpose: "check the data directory's owner and mode", Allowed: rpc.OperatorLevel,
})

// UnloggedTables is the RPC that lists the unlogged tables of a node's PostgreSQL.
var UnloggedTables = rpc.Declare(rpc.Call[rpc.None, []unlogged.Table]{
	Name: "unlogged_tables", Purpose: "list the unlogged tables", Allowed: rpc.OperatorLevel,
})

// Support is the RPC that collects a node's logs and diagnostics for a support bundle. It returns the contents by file
// name, without secrets.
var Support = rpc.Declare(rpc.Call[rpc.None, map[string]string]{
	Name: "support", Timeout: 40 * time.Second, ToArbiter: true,
	ErrorFormat: "could not collect files from %s: %w; run 'matriarch support-bundle --local' on that node",
	Purpose:     "collect logs for a support bundle", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
})

// Logs is the RPC that reads a part of a node's log. Unlike Support, it removes no secrets, so it requires an admin.
var Logs = rpc.Declare(rpc.Call[logs.Request, logs.Excerpt]{
	Name: "logs", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "could not read the log of %s: %w",
	Purpose: "read unredacted logs", Allowed: rpc.AdminLevel,
})

// RestartStandby is the RPC that begins a restart of a node's PostgreSQL, which must be a standby.
var RestartStandby = rpc.Declare(rpc.Call[RestartRequest, rpc.None]{
	Name: "restart_standby", Timeout: shortTimeout, ErrorFormat: "%s: %w",
	Purpose: "restart a standby", Allowed: rpc.OperatorLevel, Audit: fsm.AuditRestart, AuditNamesNode: true,
})

// RestartRequest asks a standby to restart PostgreSQL.
type RestartRequest struct {
	Force bool `json:"force,omitempty"` // Force restarts even during a switchover or a restart of the primary.
}

// Reinit is the RPC that makes a standby start to replace its data directory with a new clone.
var Reinit = rpc.Declare(rpc.Call[agent.ReinitRequest, rpc.None]{
	Name: "reinit", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "clone a standby again", Allowed: rpc.OperatorLevel, Audit: fsm.AuditReinit, AuditNamesNode: true,
})

// Reload is the RPC that makes a node start to reload its configuration file, if the file is valid.
var Reload = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "reload", Timeout: shortTimeout, ToArbiter: true, ErrorFormat: "could not reload %s: %w",
	Purpose: "reload the node's configuration file", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
	Audit: fsm.AuditReload, AuditNamesNode: true,
	// The reload proceeds even if it cannot be recorded in the history, because it only reads the node's own file. It
	// must work without a Raft leader, and on an arbiter, which may not write the history.
	ProceedIfAuditFails: true,
})

// TransferLeader is the RPC that makes the Raft leader transfer its leadership to the given node. If the ID is empty,
// the leader chooses a voter. The answer is the new leader.
var TransferLeader = rpc.Declare(rpc.Call[fsm.NodeID, fsm.NodeID]{
	Name: "transfer_leader", Timeout: shortTimeout, ToArbiter: true,
	Purpose: "transfer Raft leadership", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
	Audit: fsm.AuditLeaderTransfer, AuditNamesNode: true,
})

// ValidateParameters is the RPC that validates PostgreSQL parameters on a node without applying them. The answer lists
// the settings that would change.
var ValidateParameters = rpc.Declare(rpc.Call[fsm.Parameters, []settings.Change]{
	Name: "validate_parameters", Timeout: longTimeout, ErrorFormat: "could not validate parameters on %s: %w",
	Purpose: "validate other parameters or access rules", Allowed: rpc.AdminLevel,
	Exceptions: []rpc.Exception[fsm.Parameters]{{
		Purpose: "validate a change of allow-listed parameters", Allowed: rpc.OperatorLevel,
		If: authz.DiffersOnlyInAllowedParameters,
	}},
	// If the node has not yet applied an admin's earlier change, the answer includes that change too. It may then show
	// values from the node's configuration file, which an operator must not see.
	Redact: func(changes []settings.Change) []settings.Change {
		return slices.DeleteFunc(changes, func(c settings.Change) bool { return !authz.MayOperatorSet(c.Name) })
	},
	Unredacted: rpc.AdminLevel,
})

// LocalParameters is the RPC that returns the PostgreSQL parameters in a node's configuration file, except the
// parameters whose values are file names.
var LocalParameters = rpc.Declare(rpc.Call[rpc.None, fsm.Parameters]{
	Name: "local_parameters", Timeout: shortTimeout, ErrorFormat: "could not read parameters from %s: %w",
	Purpose: "read the parameters in the node's configuration file", Allowed: rpc.AdminLevel,
})

// CheckRepository is the RPC that checks that a node can run the backup tool, and that the repositories are ready for
// the node's group. The request may carry new backup settings, which name a program for the node to run. The handler
// therefore records such a request in the history before it runs the program.
var CheckRepository = rpc.Declare(rpc.Call[RepositoryCheck, rpc.None]{
	Name: "backup_check", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "check a backup program or backup settings other than the configured ones", Allowed: rpc.AdminLevel,
	Exceptions: []rpc.Exception[RepositoryCheck]{{
		Purpose: "check the configured backup repository", Allowed: rpc.OperatorLevel,
		If: func(_ rpc.Request, c RepositoryCheck) bool { return c.Backups == fsm.Backups{} },
	}},
	SetAuthor: func(user string, c RepositoryCheck) (RepositoryCheck, error) {
		return RepositoryCheck{c.Backups, fsm.UserAuthor(user)}, nil
	},
})

// RepositoryCheck holds the backup settings that a node should test, and the user who requests the test.
type RepositoryCheck struct {
	fsm.Backups // The zero value stands for the current settings.

	By fsm.Author `json:"by"`
}

// CreateRepository is the RPC that makes a primary initialize each backup repository that is not yet set up for its
// group. The request holds the backup settings to use; the zero value selects the current settings.
var CreateRepository = rpc.Declare(rpc.Call[fsm.Backups, rpc.None]{
	Name: "backup_prepare", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "create a backup repository", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditRepositoryCreation, AuditNamesNode: true,
})

// VerifyBackups is the RPC that makes the backup tool verify the whole repository. The answer lists the problems that
// the tool found.
var VerifyBackups = rpc.Declare(rpc.Call[rpc.None, []string]{
	Name: "backup_verify", Timeout: 24 * time.Hour, ErrorFormat: "%s: %w",
	Purpose: "verify backups", Allowed: rpc.OperatorLevel,
})

// CreateRestorePoint is the RPC that makes the Raft leader create a restore point with the given name in all groups.
var CreateRestorePoint = rpc.Declare(rpc.Call[string, fsm.RestorePoint]{
	Name: "backup_point", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "create a restore point", Allowed: rpc.OperatorLevel,
})

// CitusCall is the type of the RPCs that read or change the Citus metadata. The result has one answer for each
// database.
type CitusCall = rpc.Call[CitusRequest, []CitusAnswer]

// citusWorkTimeout limits the RPCs that plan or start shard moves. It is long, because planning queries the shard sizes
// on every node, for one database after another.
const citusWorkTimeout = 3 * time.Minute

const citusDrainName, citusUndrainName = "citus_drain", "citus_undrain"

// These RPCs only read from Citus. Any node with a PostgreSQL can answer them.
var (
	CitusStatus = rpc.Declare(CitusCall{
		Name: "citus_status", Timeout: 15 * time.Second, Purpose: "read the status of Citus", Allowed: rpc.ViewerLevel,
	})
	CitusProgress = rpc.Declare(CitusCall{
		Name: "citus_progress", Timeout: 15 * time.Second,
		Purpose: "read the progress of a rebalance", Allowed: rpc.ViewerLevel,
	})
	CitusPlan = rpc.Declare(CitusCall{
		Name: "citus_plan", Timeout: citusWorkTimeout,
		Purpose: "dry run of a worker group's removal", Allowed: rpc.AdminLevel,
		Exceptions: []rpc.Exception[CitusRequest]{{
			Purpose: "dry run of a rebalance", Allowed: rpc.OperatorLevel,
			If: func(_ rpc.Request, r CitusRequest) bool {
				return len(r.LostGroups) == 0 &&
					(r.DryRunOf == "" || r.DryRunOf == citusDrainName || r.DryRunOf == citusUndrainName)
			},
		}},
	})
)

// These RPCs change the Citus metadata. Only the Raft leader answers them, because each change is fenced by the
// leader's Raft term.
var (
	CitusRebalance = declareCitusChange("citus_rebalance", "start a rebalance", rpc.OperatorLevel,
		fsm.AuditCitusRebalance)
	CitusStop    = declareCitusChange("citus_stop", "stop a rebalance", rpc.OperatorLevel, fsm.AuditCitusStop)
	CitusDrain   = declareCitusChange(citusDrainName, "drain a worker group", rpc.OperatorLevel, fsm.AuditCitusDrain)
	CitusUndrain = declareCitusChange(citusUndrainName, "allow shards on a drained worker group again",
		rpc.OperatorLevel,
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

// CitusRequest holds the arguments of the RPCs for Citus, such as a rebalance or the removal of a worker group.
type CitusRequest struct {
	Database string                 `json:"database,omitempty"` // empty: all managed databases
	Group    fsm.GroupID            `json:"group,omitempty"`
	Options  citus.RebalanceOptions `json:"options,omitzero"`
	// DropCopies allows the removal of a group to drop those of its shard placements that have a replica in another
	// group.
	DropCopies bool `json:"drop_copies,omitempty"`
	// LostGroups makes CitusRemove remove these groups without their data.
	LostGroups []fsm.GroupID `json:"lost_groups,omitempty"`
	// DryRunOf makes CitusPlan run the checks of CitusDrain, CitusUndrain or CitusRemove, instead of planning a
	// rebalance. It holds the name of that RPC.
	DryRunOf string `json:"dry_run_of,omitempty"`
}

// CitusAnswer is the result of an RPC for Citus in one database. Each RPC sets only the fields that apply to it.
type CitusAnswer struct {
	Database string                `json:"database"`
	Error    string                `json:"error,omitempty"`
	Job      int64                 `json:"job,omitempty"` // the job that was started or stopped; 0: none
	Moves    []citus.Move          `json:"moves,omitempty"`
	Progress *citus.Progress       `json:"progress,omitempty"`
	Status   *citus.DatabaseStatus `json:"status,omitempty"`
	Loss     *citus.Loss           `json:"loss,omitempty"`
}

// CitusVersions is the RPC that reads the versions of Citus on a node's server, and on a primary in every database.
var CitusVersions = rpc.Declare(rpc.Call[rpc.None, upgrade.Installation]{
	Name: "citus_versions", Timeout: time.Minute, ErrorFormat: "%s: %w",
	Purpose: "read the versions of Citus for an upgrade", Allowed: rpc.AdminLevel,
})

// CitusUpdate is the RPC that makes a primary update the extensions of Citus to the installed package's version, in
// every database. The request is the version that the package must have.
var CitusUpdate = rpc.Declare(rpc.Call[fsm.CitusVersion, rpc.None]{
	Name: "citus_update", Timeout: 30 * time.Minute, ErrorFormat: "%s: %w",
	NoAnswerHint: "'matriarch upgrade citus --dry-run'",
	Purpose:      "update the Citus extension", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditCitusUpdate, AuditNamesNode: true,
})

// CitusFinishUpgrade is the RPC that makes the coordinator's primary call citus_finish_citus_upgrade in every database.
var CitusFinishUpgrade = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "citus_finish_upgrade", Timeout: 30 * time.Minute, ErrorFormat: "%s: %w",
	Purpose: "finish an upgrade of Citus", Allowed: rpc.AdminLevel, Audit: fsm.AuditCitusUpdate, AuditNamesNode: true,
})

// Certificates is the RPC that describes a node's certificates, and optionally renews them first. Neither the request
// nor the answer holds a secret.
var Certificates = rpc.Declare(rpc.Call[CertificatesRequest, certificates.Report]{
	Name: "certificates", Timeout: longTimeout, ToArbiter: true, ErrorFormat: "%s: %w",
	Purpose: "renew the node's certificates", Allowed: rpc.AdminLevel | rpc.LocalArbiter,
	Audit: fsm.AuditCertificateRenewal,
	Exceptions: []rpc.Exception[CertificatesRequest]{{
		Purpose: "describe the node's certificates", Allowed: rpc.ViewerLevel,
		If: func(_ rpc.Request, r CertificatesRequest) bool { return r == CertificatesRequest{} },
	}},
})

// CertificatesRequest says whether a node should renew its certificates before it describes them.
type CertificatesRequest struct {
	// Renew makes the node renew its certificates first. An arbiter also starts to trust the CAs that the other nodes
	// trust.
	Renew bool `json:"renew,omitempty"`
}

// Keys is the RPC that carries out one step of a rotation of the CA or of the database passwords.
var Keys = rpc.Declare(rpc.Call[KeysRequest, KeysAnswer]{
	Name: "keys", Timeout: longTimeout, ErrorFormat: "%s: %w",
	Purpose: "read or replace the CA's key and the passwords", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditKeyRotation,
})

// CitusCheckPooler is the RPC that tests whether a node's connection pooler is ready for the next step of a CA
// rotation. It succeeds if the cluster has no poolers.
var CitusCheckPooler = rpc.Declare(rpc.Call[PoolerRequest, rpc.None]{
	Name: "citus_check_pooler", Timeout: 15 * time.Second, ErrorFormat: "%s: %w",
	Purpose: "test the connection pool with a new CA", Allowed: rpc.AdminLevel,
})

// PoolerRequest says what a connection pooler must do to pass a test.
type PoolerRequest struct {
	CA          string `json:"ca"`                     // the fingerprint of the CA whose clients it must accept
	MustPresent bool   `json:"must_present,omitempty"` // It must also present a certificate from that CA.
}

// Snapshot is the RPC that returns the newest committed replicated state, including the hashes of secrets, in the
// format of fsm.WriteSnapshot.
var Snapshot = rpc.Declare(rpc.Call[rpc.None, json.RawMessage]{
	Name: "snapshot", Timeout: longTimeout, ErrorFormat: "could not read the cluster state from %s: %w",
	Purpose: "save a snapshot of the cluster state", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditSnapshot, AuditNamesNode: true,
})
