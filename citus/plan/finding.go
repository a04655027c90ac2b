package plan

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

// Finding is one diagnostic about the Citus metadata: a difference from the wanted state, a problem, or a reason to
// wait. It consists of a code and arguments, which package cituswording turns into a sentence. Users with the viewer
// role may read findings, so the arguments must not contain secrets.
type Finding struct {
	Code     FindingCode `json:"code"`
	Args     []string    `json:"args,omitempty"`
	Database string      `json:"database,omitempty"` // set only in a list that covers several databases
	Rows     []Row       `json:"rows,omitempty"`     // for the code RowWrong: the actual and the wanted row
	Holder   LockHolder  `json:"holder,omitzero"`    // for the code RowsLocked: the blocking transaction
}

// FindingCode identifies the kind of a diagnostic about the Citus metadata. The comment of each code lists its
// arguments. There, "read on" is the group on whose primary the table was read.
type FindingCode string

// These codes report differences between the observed and the wanted metadata, which Matriarch corrects by itself.
const (
	ExtensionMissing      FindingCode = "extension_missing"       // group
	CoordinatorRowMissing FindingCode = "coordinator_row_missing" // wanted address
	PrimaryRowMissing     FindingCode = "primary_row_missing"     // group, wanted address
	StandbyRowMissing     FindingCode = "standby_row_missing"     // group, wanted address
	GroupSequenceBehind   FindingCode = "group_sequence_behind"   // highest group
	RowInactive           FindingCode = "row_inactive"            // nodeid, group, address
	RowSurplus            FindingCode = "row_surplus"             // nodeid, group, address
	RowDeleted            FindingCode = "row_deleted"             // nodeid, address
	RowWrong              FindingCode = "row_wrong"               // nodeid
	AddressWrong          FindingCode = "address_wrong"           // nodeid, group, address, wanted address
	CopyAddressWrong      FindingCode = "copy_address_wrong"      // nodeid, read on, address, wanted address
	CopyRowMissing        FindingCode = "copy_row_missing"        // nodeid, read on, address
	CopyRowSurplus        FindingCode = "copy_row_surplus"        // nodeid, read on, address
	PoolEntryWrong        FindingCode = "pool_entry_wrong"        // nodeid, read on, wanted entry
	PoolEntrySurplus      FindingCode = "pool_entry_surplus"      // nodeid, read on
	RecoveryDue           FindingCode = "recovery_due"            // group
	BlocksUnrecorded      FindingCode = "blocks_unrecorded"       // group
)

// These codes report problems of the metadata that need an operator.
const (
	WrongServer          FindingCode = "wrong_server"        // group, address, in recovery, timeline, wanted timeline
	DatabaseDropped      FindingCode = "database_dropped"    // group, address, database
	ExtensionDropped     FindingCode = "extension_dropped"   // group, address
	ShardsOrphaned       FindingCode = "shards_orphaned"     // group, number of shards, one of them
	WrongLocalGroup      FindingCode = "wrong_local_group"   // group, the server's own group number
	MetadataLost         FindingCode = "metadata_lost"       // group, nodeid
	VersionMismatch      FindingCode = "version_mismatch"    // group, library, package, extension
	MemberIsClone        FindingCode = "member_is_clone"     // nodeid, member, its group, host, port
	MemberHasShards      FindingCode = "member_has_shards"   // nodeid, member, its group, the row's group
	ForeignClone         FindingCode = "foreign_clone"       // nodeid, address, group, host, port
	ForeignPrimary       FindingCode = "foreign_primary"     // nodeid, address, group, host, port
	ForeignSecondary     FindingCode = "foreign_secondary"   // nodeid, address, group, host, port
	OwnerCannotLogIn     FindingCode = "owner_cannot_log_in" // role, table, group, address, quoted role
	OwnerWithoutPassword FindingCode = "owner_no_password"   // role, table, group, address, quoted role
	PoolsFail            FindingCode = "pools_fail"          // errors, one line for each node
	TaskFailed           FindingCode = "task_failed"         // task, retries, message
)

// These codes say what must happen before Matriarch can bring the metadata in sync.
const (
	NoCoordinator      FindingCode = "no_coordinator"
	RowAwaitsPrimaries FindingCode = "row_awaits_primaries" // group, groups without a primary
	RowAwaitsSync      FindingCode = "row_awaits_sync"      // group
	SyncPending        FindingCode = "sync_pending"         // group
	AdoptionAwaited    FindingCode = "adoption_awaited"     // group, address
	RestoreAwaited     FindingCode = "restore_awaited"      // group, address
	RowsLocked         FindingCode = "rows_locked"
)

// These codes say why a server's metadata could not be read.
const (
	ReadFailed      FindingCode = "read_failed" // error
	NoPrimary       FindingCode = "no_primary"  // group
	DatabaseGone    FindingCode = "database_gone"
	DatabasePending FindingCode = "database_pending"
)

// These codes say why clients cannot be paused for a switchover.
const (
	UnexpectedPrimary FindingCode = "unexpected_primary" // group, address
	AddressStale      FindingCode = "address_stale"      // nodeid, group, address, read on, wanted address
	Unsynced          FindingCode = "unsynced"           // group
	MovesUnknown      FindingCode = "moves_unknown"      // error
	JobActive         FindingCode = "job_active"         // job, database, state, finished moves, all moves
	ShardMoving       FindingCode = "shard_moving"       // shard, table, database, source, target
)

// With returns a Finding that has this code and the given arguments, each formatted with fmt.Sprint.
func (code FindingCode) With(args ...any) Finding {
	f := Finding{Code: code}
	for _, arg := range args {
		f.Args = append(f.Args, fmt.Sprint(arg))
	}
	return f
}

// FailsQueries reports whether the finding is a problem that makes the distributed queries of clients fail.
func (f Finding) FailsQueries() bool {
	switch f.Code {
	case DatabaseDropped, ExtensionDropped, MetadataLost, OwnerWithoutPassword:
		return true
	}
	return false
}

// InDatabase returns a copy of findings with the Database field of each element set to database.
func InDatabase(database string, findings []Finding) (out []Finding) {
	for _, f := range findings {
		f.Database = database
		out = append(out, f)
	}
	return out
}

// LockHolder is a transaction that holds a lock for which Matriarch waits.
type LockHolder struct {
	Database string        `json:"database"`
	Group    fsm.GroupID   `json:"group"` // the group whose primary has the transaction
	Node     Addr          `json:"node"`
	Pid      int           `json:"pid,omitempty"` // 0: a prepared transaction
	GID      string        `json:"gid,omitempty"` // of a prepared transaction
	User     string        `json:"user"`
	App      string        `json:"app"`
	State    string        `json:"state"`   // as in pg_stat_activity
	Command  string        `json:"command"` // only the first word of its last statement
	Move     bool          `json:"move"`    // the statement moves shards
	Age      time.Duration `json:"age"`     // of the transaction
}
