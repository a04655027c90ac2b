package backup

import (
	"time"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// CheckRepository is the RPC that checks that a node can run the backup tool, and that the repositories are ready for
// the node's group. The request may carry new backup settings, which name a program for the node to run. The handler
// therefore records such a request in the history before it runs the program.
var CheckRepository = rpc.Declare(rpc.Call[RepositoryCheck, rpc.None]{
	Name: "backup_check", Timeout: 20 * time.Second, ErrorFormat: "%s: %w",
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
	Name: "backup_prepare", Timeout: 20 * time.Second, ErrorFormat: "%s: %w",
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
	Name: "backup_point", Timeout: 20 * time.Second, ErrorFormat: "%s: %w",
	Purpose: "create a restore point", Allowed: rpc.OperatorLevel, IsChange: true,
})
