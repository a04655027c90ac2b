package plan

import (
	"fmt"
	"strings"
)

// These codes report differences between the observed and the wanted metadata, which Matriarch corrects by itself.
var (
	ExtensionMissing = declare("extension_missing", func(f Finding) string { // group
		return "the database, the citus extension or schema matriarch is missing or out of date on group " + f.arg(0)
	})
	CoordinatorRowMissing = declare("coordinator_row_missing", func(f Finding) string { // wanted address
		return "the coordinator has no row in pg_dist_node; expected " + f.arg(0)
	})
	PrimaryRowMissing = declare("primary_row_missing", func(f Finding) string { // group, wanted address
		return fmt.Sprintf("group %s has no row in pg_dist_node; expected %s", f.arg(0), f.arg(1))
	})
	AccessPending = declare("access_pending", func(f Finding) string { // group
		return fmt.Sprintf("group %s does not have the coordinator's privileges on the database yet", f.arg(0))
	})
	StandbyRowMissing = declare("standby_row_missing", func(f Finding) string { // group, wanted address
		return fmt.Sprintf("standby %s of group %s has no row in pg_dist_node", f.arg(1), f.arg(0))
	})
	GroupSequenceBehind = declare("group_sequence_behind", func(f Finding) string { // highest group
		return "pg_dist_groupid_seq must be advanced past group number " + f.arg(0)
	})
	RowInactive = declare("row_inactive", func(f Finding) string { // nodeid, group, address
		return fmt.Sprintf("pg_dist_node row %s of group %s at %s is inactive or has hasmetadata = false", f.arg(0),
			f.arg(1), f.arg(2))
	})
	RowSurplus = declare("row_surplus", func(f Finding) string { // nodeid, group, address
		return fmt.Sprintf("pg_dist_node row %s of group %s at %s must be removed", f.arg(0), f.arg(1), f.arg(2))
	})
	RowDeleted = declare("row_deleted", func(f Finding) string { // nodeid, address
		return fmt.Sprintf("pg_dist_node row %s at %s is missing on the coordinator", f.arg(0), f.arg(1))
	})
	RowWrong = declare("row_wrong", func(f Finding) string { // nodeid
		return fmt.Sprintf("pg_dist_node row %s has wrong attributes: %s", f.arg(0), describeRows(f.Rows))
	})
	AddressWrong = declare("address_wrong", func(f Finding) string { // nodeid, group, address, wanted address
		return fmt.Sprintf("pg_dist_node row %s of group %s points to %s; expected %s", f.arg(0), f.arg(1), f.arg(2),
			f.arg(3))
	})
	// The arguments of CopyAddressWrong are: nodeid, read on, address, wanted address.
	CopyAddressWrong = declare("copy_address_wrong", func(f Finding) string {
		return fmt.Sprintf("pg_dist_node row %s points to %s on group %s; expected %s", f.arg(0), f.arg(2), f.arg(1),
			f.arg(3))
	})
	CopyRowMissing = declare("copy_row_missing", func(f Finding) string { // nodeid, read on, address
		return fmt.Sprintf("pg_dist_node row %s at %s is missing on group %s", f.arg(0), f.arg(2), f.arg(1))
	})
	CopyRowSurplus = declare("copy_row_surplus", func(f Finding) string { // nodeid, read on, address
		return fmt.Sprintf("pg_dist_node row %s at %s on group %s does not match the coordinator's metadata", f.arg(0),
			f.arg(2), f.arg(1))
	})
	PoolEntryWrong = declare("pool_entry_wrong", func(f Finding) string { // nodeid, read on, wanted entry
		return fmt.Sprintf("pg_dist_poolinfo entry for node ID %s is missing or wrong on group %s; expected %s",
			f.arg(0), f.arg(1), f.arg(2))
	})
	PoolEntrySurplus = declare("pool_entry_surplus", func(f Finding) string { // nodeid, read on
		return fmt.Sprintf("pg_dist_poolinfo entry for node ID %s is no longer needed on group %s", f.arg(0), f.arg(1))
	})
	RecoveryDue = declare("recovery_due", func(f Finding) string { // group
		return fmt.Sprintf("prepared transactions of group %s are due for recovery", f.arg(0))
	})
	BlocksUnrecorded = declare("blocks_unrecorded", func(f Finding) string { // group
		return fmt.Sprintf("the sequence ranges that group %s has used must be recorded", f.arg(0))
	})
)

// These codes report problems of the metadata that need an operator.
var (
	// The arguments of WrongServer are: group, address, in recovery, timeline, wanted timeline.
	WrongServer = declare("wrong_server", func(f Finding) string {
		return fmt.Sprintf("the server of group %s at %s is not the expected primary (in recovery: %s, timeline %s, "+
			"expected timeline %s)", f.arg(0), f.arg(1), f.arg(2), f.arg(3), f.arg(4))
	})
	DatabaseDropped = declare("database_dropped", func(f Finding) string { // group, address, database
		return fmt.Sprintf("database %s was dropped on group %s at %s, and Matriarch does not recreate dropped "+
			"databases: create it there manually, or stop managing it with 'matriarch config set databases=...'",
			f.arg(2), f.arg(0), f.arg(1))
	})
	ExtensionDropped = declare("extension_dropped", func(f Finding) string { // group, address
		return fmt.Sprintf("extension citus was dropped on group %s at %s, and Matriarch does not recreate it: see "+
			"'matriarch runbook citus-metadata' before you do", f.arg(0), f.arg(1))
	})
	ShardsOrphaned = declare("shards_orphaned", func(f Finding) string { // group, number of shards, one of them
		return fmt.Sprintf("the orphaned shards on group %s still contain their data: %s in all, such as %s", f.arg(0),
			f.arg(1), f.arg(2))
	})
	WrongLocalGroup = declare("wrong_local_group", func(f Finding) string { // group, the server's own group number
		return fmt.Sprintf("the primary of group %s has group number %s in pg_dist_local_group: it was previously "+
			"registered as another group", f.arg(0), f.arg(1))
	})
	MetadataLost = declare("metadata_lost", func(f Finding) string { // group, nodeid
		// Activating the node manually would reset the worker's sequences to values that it has already used.
		return fmt.Sprintf("the primary of group %s is registered in pg_dist_node but has no Citus metadata: restore "+
			"it, or have Matriarch reactivate it by running UPDATE pg_dist_node SET isactive = false WHERE nodeid = "+
			"%s on the coordinator", f.arg(0), f.arg(1))
	})
	VersionMismatch = declare("version_mismatch", func(f Finding) string { // group, library, package, extension
		return fmt.Sprintf("distributed queries fail on the primary of group %s, which has Citus library %s, package "+
			"%s and extension %s: 'matriarch upgrade citus' loads the package and runs ALTER EXTENSION citus UPDATE",
			f.arg(0), f.arg(1), f.arg(2), f.arg(3))
	})
	MemberIsClone = declare("member_is_clone", func(f Finding) string { // nodeid, member, its group, host, port
		return fmt.Sprintf("pg_dist_node row %s registers %s, a member of group %s, as a Citus clone: do not promote "+
			"it; run SELECT citus_remove_clone_node('%s', %s) on the coordinator", f.arg(0), f.arg(1), f.arg(2),
			f.arg(3), f.arg(4))
	})
	// The arguments of MemberHasShards are: nodeid, member, its group, the row's group.
	MemberHasShards = declare("member_has_shards", func(f Finding) string {
		return fmt.Sprintf("pg_dist_node row %s registers %s, a member of group %s, as the primary of group %s, so "+
			"%s may have the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'", f.arg(0),
			f.arg(1), f.arg(2), f.arg(3), f.arg(1))
	})
	ForeignClone = declare("foreign_clone", func(f Finding) string { // nodeid, address, group, host, port
		return fmt.Sprintf("pg_dist_node row %s at %s belongs to group %s, which is not part of this cluster: it is "+
			"a Citus clone; remove it with citus_remove_clone_node('%s', %s)", f.arg(0), f.arg(1), f.arg(2), f.arg(3),
			f.arg(4))
	})
	ForeignPrimary = declare("foreign_primary", func(f Finding) string { // nodeid, address, group, host, port
		return fmt.Sprintf("pg_dist_node row %s at %s belongs to group %s, which is not part of this cluster: move "+
			"its shards away with citus_drain_node('%s', %s), then remove it with citus_remove_node('%s', %s)",
			f.arg(0), f.arg(1), f.arg(2), f.arg(3), f.arg(4), f.arg(3), f.arg(4))
	})
	ForeignSecondary = declare("foreign_secondary", func(f Finding) string { // nodeid, address, group, host, port
		return fmt.Sprintf("pg_dist_node row %s at %s belongs to group %s, which is not part of this cluster: remove "+
			"it with citus_remove_node('%s', %s)", f.arg(0), f.arg(1), f.arg(2), f.arg(3), f.arg(4))
	})
	// The arguments of OwnerCannotLogIn are: role, table, group, address, quoted role.
	OwnerCannotLogIn = declare("owner_cannot_log_in", func(f Finding) string {
		return fmt.Sprintf("role %s owns table %s, but Citus cannot log in as that role to group %s at %s, so "+
			"creating, copying and moving shards fails for all roles; run ALTER ROLE %s LOGIN on every group", f.arg(0),
			f.arg(1), f.arg(2), f.arg(3), f.arg(4))
	})
	// The arguments of OwnerWithoutPassword are: role, table, group, address, quoted role.
	OwnerWithoutPassword = declare("owner_no_password", func(f Finding) string {
		return fmt.Sprintf("role %s owns table %s, but Citus cannot log in as that role to group %s at %s, so "+
			"creating, copying and moving shards fails for all roles; store its password in pg_dist_authinfo with "+
			"'matriarch citus set-password %s'", f.arg(0), f.arg(1), f.arg(2), f.arg(3), f.arg(4))
	})
	PoolsFail = declare("pools_fail", func(f Finding) string { // errors, one line for each node
		return "Citus cannot connect through the connection pool of " + strings.ReplaceAll(strings.Join(f.Args, "\n"),
			"\n", ", nor of ")
	})
	TaskFailed = declare("task_failed", func(f Finding) string { // task, retries, message
		return fmt.Sprintf("rebalance task %s failed (retries: %s): %s", f.arg(0), f.arg(1), f.arg(2))
	})
)

// These codes say how a worker's database differs from the coordinator's.
var (
	AccessDiffers = declare("access_differs", func(f Finding) string { // group
		return fmt.Sprintf("group %s has another owner or other privileges", f.arg(0))
	})
	// The arguments of ConnectionLimitDiffers are: group, its limit, the coordinator's limit.
	ConnectionLimitDiffers = declare("connection_limit_differs", func(f Finding) string {
		return fmt.Sprintf("group %s has the connection limit %s instead of %s", f.arg(0), f.arg(1), f.arg(2))
	})
	LocaleDiffers = declare("locale_differs", func(f Finding) string { // group
		return fmt.Sprintf("group %s has another encoding or locale", f.arg(0))
	})
)

// These codes say what must happen before Matriarch can bring the metadata in sync.
var (
	NoCoordinator = declare("no_coordinator", func(Finding) string {
		return "the coordinator has no primary, so pg_dist_node cannot be checked"
	})
	RowAwaitsPrimaries = declare("row_awaits_primaries", func(f Finding) string { // group, groups without a primary
		return fmt.Sprintf("group %s is not in pg_dist_node yet: Citus can add a group only while every registered "+
			"group has a primary (groups without a primary: %s)", f.arg(0), f.arg(1))
	})
	RowAwaitsSync = declare("row_awaits_sync", func(f Finding) string { // group
		return fmt.Sprintf("group %s is not in pg_dist_node yet: Citus can add a group only when all other groups "+
			"are reachable and in sync", f.arg(0))
	})
	SyncPending = declare("sync_pending", func(f Finding) string { // group
		return fmt.Sprintf("Citus has not synced the metadata of group %s yet", f.arg(0))
	})
	AdoptionAwaited = declare("adoption_awaited", func(f Finding) string { // group, address
		return fmt.Sprintf("group %s (%s) is not managed yet: run 'matriarch join --adopt' on the host of its "+
			"primary, and start matriarch there", f.arg(0), f.arg(1))
	})
	RestoreAwaited = declare("restore_awaited", func(f Finding) string { // group, address
		return fmt.Sprintf("group %s (%s) is not managed yet: run 'matriarch join --from-backup --group %s' on a new "+
			"host, and start matriarch there", f.arg(0), f.arg(1), f.arg(0))
	})
	RowsLocked = declare("rows_locked", func(f Finding) string {
		return fmt.Sprintf("pg_dist_node is locked in %s: %s", DescribeHolder(f.Holder), DescribeRemedy(f.Holder))
	})
	UpkeepWaits = declare("upkeep_waits", func(f Finding) string {
		return "Matriarch continues when this transaction has ended: " + DescribeTransaction(f.Holder)
	})
	ActivationRuns = declare("activation_runs", func(f Finding) string { // group
		return fmt.Sprintf("Citus is copying its metadata to group %s; DDL, writes to reference tables, restore "+
			"points and rebalances wait for that", f.arg(0))
	})
	ActivationQueued = declare("activation_queued", func(f Finding) string { // database
		return fmt.Sprintf("Matriarch continues when Citus has copied the metadata of database %s", f.arg(0))
	})
	RecoveryRuns = declare("recovery_runs", func(Finding) string {
		return "Citus is recovering prepared transactions; new nodes and restore points wait for that"
	})
)

// These codes say why a server's metadata could not be read.
var (
	ReadFailed = declare("read_failed", func(f Finding) string { // error
		return f.arg(0)
	})
	NoPrimary = declare("no_primary", func(f Finding) string { // group
		return fmt.Sprintf("group %s has no primary", f.arg(0))
	})
	DatabaseGone = declare("database_gone", func(Finding) string {
		return "the database was dropped on this server"
	})
	DatabasePending = declare("database_pending", func(Finding) string {
		return "the database does not exist on this server yet"
	})
)

// These codes say why clients cannot be paused for a switchover.
var (
	UnexpectedPrimary = declare("unexpected_primary", func(f Finding) string { // group, address
		return fmt.Sprintf("the server of group %s at %s is not the expected primary", f.arg(0), f.arg(1))
	})
	AddressStale = declare("address_stale", func(f Finding) string { // nodeid, group, address, read on, wanted address
		return fmt.Sprintf("pg_dist_node row %s of group %s points to %s on group %s; expected %s", f.arg(0), f.arg(1),
			f.arg(2), f.arg(3), f.arg(4))
	})
	Unsynced = declare("unsynced", func(f Finding) string { // group
		return fmt.Sprintf("the Citus metadata of group %s is not in sync", f.arg(0))
	})
	MovesUnknown = declare("moves_unknown", func(f Finding) string { // error
		return "cannot determine whether shards are moving: " + f.arg(0)
	})
	JobActive = declare("job_active", func(f Finding) string { // job, database, state, finished moves, all moves
		return fmt.Sprintf("rebalance job %s of database %s is %s, %s of %s moves done ('matriarch citus rebalance "+
			"--stop' cancels it)", f.arg(0), f.arg(1), f.arg(2), f.arg(3), f.arg(4))
	})
	ShardMoving = declare("shard_moving", func(f Finding) string { // shard, table, database, source, target
		return fmt.Sprintf("shard %s of table %s in database %s is moving from %s to %s", f.arg(0), f.arg(1), f.arg(2),
			f.arg(3), f.arg(4))
	})
)
