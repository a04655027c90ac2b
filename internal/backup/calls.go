package backup

import (
	"time"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// VerifyBackups is the RPC that makes the backup tool verify the whole repository. The answer lists the problems that
// the tool found.
var VerifyBackups = rpc.Declare(rpc.Call[rpc.None, []string]{
	Name: "backup_verify", Timeout: rpc.NoTimeout, WrapError: rpc.NameNode,
	Purpose: "verify backups", Allowed: rpc.OperatorLevel,
})

// CreateRestorePoint is the RPC that makes the Raft leader create a restore point with the given name in all groups.
var CreateRestorePoint = rpc.Declare(rpc.Call[string, fsm.RestorePoint]{
	Name: "backup_point", Timeout: 20 * time.Second, WrapError: rpc.NameNode,
	Purpose: "create a restore point", Allowed: rpc.OperatorLevel, IsChange: true,
})

// ArchiveCurrentWAL is the RPC that makes a primary archive all WAL that it has written so far. The answer is the end
// of the archive. A backlog may take any time, so the caller limits only a standstill.
var ArchiveCurrentWAL = rpc.Declare(rpc.Call[rpc.None, fsm.LSN]{
	Name: "backup_archive_wal", Timeout: rpc.NoTimeout, WrapError: rpc.NameNode,
	Purpose: "archive the current WAL", Allowed: rpc.OperatorLevel,
})
