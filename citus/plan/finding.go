package plan

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

// Finding is a fact about the Citus metadata: a difference, a problem, or a reason to wait. Package citusview has its
// sentence. Viewers may read findings, so the arguments must not contain secrets.
type Finding struct {
	Code     FindingCode `json:"code"`
	Args     []string    `json:"args,omitempty"`
	Database string      `json:"database,omitempty"` // Database is set only in a list for several databases.
	Rows     []Row       `json:"rows,omitempty"`     // Rows has the actual and the wanted row of RowWrong.
	Holder   LockHolder  `json:"holder,omitzero"`    // Holder is the transaction of RowsLocked.
}

// FindingCode identifies the kind of a Finding. The comment of each code lists its arguments. "Copy" is the group on
// whose primary a row was read.
type FindingCode string

// Differences, each of which a Step corrects.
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
	CopyAddressWrong      FindingCode = "copy_address_wrong"      // nodeid, copy, address, wanted address
	CopyRowMissing        FindingCode = "copy_row_missing"        // nodeid, copy, address
	CopyRowSurplus        FindingCode = "copy_row_surplus"        // nodeid, copy, address
	PoolEntryWrong        FindingCode = "pool_entry_wrong"        // nodeid, copy, wanted entry
	PoolEntrySurplus      FindingCode = "pool_entry_surplus"      // nodeid, copy
	RecoveryDue           FindingCode = "recovery_due"            // group
	BlocksUnrecorded      FindingCode = "blocks_unrecorded"       // group
)

// Problems, which need an operator.
const (
	WrongServer        FindingCode = "wrong_server"         // group, address, in recovery, timeline, wanted timeline
	DatabaseDropped    FindingCode = "database_dropped"     // group, address, database
	WrongLocalGroup    FindingCode = "wrong_local_group"    // group, the server's own group number
	MetadataLost       FindingCode = "metadata_lost"        // group, nodeid
	MemberIsClone      FindingCode = "member_is_clone"      // nodeid, member, its group, host, port
	MemberHasShards    FindingCode = "member_has_shards"    // nodeid, member, its group, the row's group
	ForeignClone       FindingCode = "foreign_clone"        // nodeid, address, group, host, port
	ForeignPrimary     FindingCode = "foreign_primary"      // nodeid, address, group, host, port
	ForeignSecondary   FindingCode = "foreign_secondary"    // nodeid, address, group, host, port
	OwnerLacksLogin    FindingCode = "owner_lacks_login"    // role, table, group, address, quoted role
	OwnerLacksLinkRole FindingCode = "owner_lacks_linkrole" // role, table, group, address, quoted role
	OwnerLacksPassword FindingCode = "owner_lacks_password" // role, table, group, address, quoted role
	PoolsFail          FindingCode = "pools_fail"           // errors, one line for each node
	TaskFailed         FindingCode = "task_failed"          // task, retries, message
)

// Obstacles that no step can remove now.
const (
	NoCoordinator      FindingCode = "no_coordinator"
	RowAwaitsPrimaries FindingCode = "row_awaits_primaries" // group, groups without a primary
	RowAwaitsSync      FindingCode = "row_awaits_sync"      // group
	SyncPending        FindingCode = "sync_pending"         // group
	AdoptionAwaited    FindingCode = "adoption_awaited"     // group, address
	RestoreAwaited     FindingCode = "restore_awaited"      // group, address
	RowsLocked         FindingCode = "rows_locked"
)

// Reasons why a server's metadata could not be read.
const (
	ReadFailed      FindingCode = "read_failed" // error
	NoPrimary       FindingCode = "no_primary"  // group
	DatabaseGone    FindingCode = "database_gone"
	DatabasePending FindingCode = "database_pending"
)

// Reasons why a pause cannot begin.
const (
	UnexpectedPrimary FindingCode = "unexpected_primary" // group, address
	AddressStale      FindingCode = "address_stale"      // nodeid, group, address, copy, wanted address
	Unsynced          FindingCode = "unsynced"           // group
	MovesUnknown      FindingCode = "moves_unknown"      // error
	JobActive         FindingCode = "job_active"         // job, database, state, finished moves, all moves
	ShardMoving       FindingCode = "shard_moving"       // shard, table, database, source, target
)

// With returns a finding with the given arguments.
func (code FindingCode) With(args ...any) Finding {
	f := Finding{Code: code}
	for _, arg := range args {
		f.Args = append(f.Args, fmt.Sprint(arg))
	}
	return f
}

// InDatabase returns a copy of the findings in which each names the database.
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
	Group    fsm.GroupID   `json:"group"` // on whose primary
	Node     Addr          `json:"node"`
	Pid      int           `json:"pid,omitempty"` // 0: a prepared transaction
	GID      string        `json:"gid,omitempty"` // of a prepared transaction
	User     string        `json:"user"`
	App      string        `json:"app"`
	State    string        `json:"state"`   // as in pg_stat_activity
	Command  string        `json:"command"` // first word of its last statement, no more
	Move     bool          `json:"move"`    // it moves shards
	Age      time.Duration `json:"age"`     // of the transaction
}
