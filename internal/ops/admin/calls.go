package admin

import (
	"encoding/json"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/util/message"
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
	Command: decodeCommand, SetAuthor: setCommandAuthor, IsChange: true,
	HasFailed: func(r fsm.Result) bool { return !r.OK },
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
	Name: "status", Timeout: shortTimeout, ToArbiter: true,
	WrapError: func(node string, err error) error {
		return message.Errorf("could not query node %s: %w;\nHINT: check that matriarch is running on that node",
			node, err)
	},
	Purpose: "read the cluster state and the node's status", Allowed: rpc.ViewerLevel,
	Redact: authz.RedactStatus,
})

// CheckDataDir is the RPC that checks the owner and the mode of a node's data directory. It returns the condition
// fsm.DataDirPermissions, or the zero Condition.
var CheckDataDir = rpc.Declare(rpc.Call[rpc.None, fsm.Condition]{
	Name: "check_data_dir", Purpose: "check the data directory's owner and mode", Allowed: rpc.OperatorLevel,
})

// UnloggedTables is the RPC that lists the unlogged tables of a node's PostgreSQL.
var UnloggedTables = rpc.Declare(rpc.Call[rpc.None, []unlogged.Table]{
	Name: "unlogged_tables", Purpose: "list the unlogged tables", Allowed: rpc.OperatorLevel,
})

// Checkpoint is the RPC that prepares a server's shutdown with checkpoints, or with restartpoints on a standby. It
// lasts for as long as they make progress.
var Checkpoint = rpc.Declare(rpc.Call[rpc.None, Position]{
	Name: "checkpoint", Timeout: rpc.NoTimeout, Purpose: "run a checkpoint before a switchover or restart",
	Allowed: rpc.DatabaseNode | rpc.OperatorLevel,
})

// Position is a server's WAL position and replication state. It is the answer to the RPC Checkpoint.
type Position struct {
	LSN     fsm.LSN `json:"lsn"`
	Standby bool    `json:"standby"`
}

// RestartStandby is the RPC that begins a restart of a node's PostgreSQL, which must be a standby.
var RestartStandby = rpc.Declare(rpc.Call[RestartRequest, rpc.None]{
	Name: "restart_standby", Timeout: shortTimeout, WrapError: rpc.NameNode,
	Purpose: "restart a standby", Allowed: rpc.OperatorLevel, Audit: fsm.AuditRestart, AuditNamesNode: true,
})

// RestartRequest asks a standby to restart PostgreSQL.
type RestartRequest struct {
	Force bool `json:"force,omitempty"` // Force restarts even during a switchover or a restart of the primary.
}

// Reload is the RPC that makes a node start to reload its configuration file, if the file is valid.
var Reload = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "reload", Timeout: shortTimeout, ToArbiter: true, WrapError: rpc.SayFailed("reload"),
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
	Name: authz.ValidationCall, Timeout: longTimeout, WrapError: rpc.SayFailed("validate parameters on"),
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
})

// LocalParameters is the RPC that returns the PostgreSQL parameters in a node's configuration file, except the
// parameters whose values are file names.
var LocalParameters = rpc.Declare(rpc.Call[rpc.None, fsm.Parameters]{
	Name: "local_parameters", Timeout: shortTimeout, WrapError: rpc.SayFailed("read parameters from"),
	Purpose: "read the parameters in the node's configuration file", Allowed: rpc.AdminLevel,
})

// DrainClients is the RPC that makes a node do for its clients what it does before a stop. The node then serves none
// until its next start.
var DrainClients = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "drain_clients", Timeout: time.Minute,
	Purpose: "move a node's clients away before its removal", Allowed: rpc.AdminLevel,
})

// Snapshot is the RPC that returns the newest committed replicated state, including the hashes of secrets, in the
// format of fsm.WriteSnapshot.
var Snapshot = rpc.Declare(rpc.Call[rpc.None, json.RawMessage]{
	Name: "snapshot", Timeout: longTimeout, WrapError: rpc.SayFailed("read the cluster state from"),
	Purpose: "save a snapshot of the cluster state", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditSnapshot, AuditNamesNode: true,
})

// CheckRepository is the RPC that checks that a node can run the backup tool, and that the repositories are ready for
// the node's group. The request may carry new backup settings, which name a program for the node to run. The handler
// therefore records such a request in the history before it runs the program.
var CheckRepository = rpc.Declare(rpc.Call[RepositoryCheck, rpc.None]{
	Name: "backup_check", Timeout: longTimeout, WrapError: rpc.NameNode,
	Purpose: "check a backup program or backup settings other than the configured ones", Allowed: rpc.AdminLevel,
	Exceptions: []rpc.Exception[RepositoryCheck]{{
		Purpose: "check the configured backup repository", Allowed: rpc.OperatorLevel,
		If: func(_ rpc.Request, c RepositoryCheck) bool { return c.Backups == fsm.Backups{} },
	}},
	SetAuthor: func(user string, c RepositoryCheck) (RepositoryCheck, error) {
		c.By = fsm.UserAuthor(user)
		return c, nil
	},
})

// RepositoryCheck holds the backup settings that a node should test, and the user who requests the test.
type RepositoryCheck struct {
	fsm.Backups // The zero value stands for the current settings.

	By fsm.Author `json:"by"`
	// MayBeMissing accepts a repository that can be read, but has not been initialized for the group.
	MayBeMissing bool `json:"may_be_missing,omitempty"`
}

// CreateRepository is the RPC that makes a primary initialize each backup repository that is not yet set up for its
// group. The request holds the backup settings to use; the zero value selects the current settings.
var CreateRepository = rpc.Declare(rpc.Call[fsm.Backups, rpc.None]{
	Name: "backup_prepare", Timeout: longTimeout, WrapError: rpc.NameNode,
	Purpose: "create a backup repository", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditRepositoryCreation, AuditNamesNode: true,
})
