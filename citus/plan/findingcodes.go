package plan

import (
	"fmt"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// These codes report differences between the observed and the wanted metadata, which Matriarch corrects by itself.
var (
	ExtensionMissing = coded.Declare1(findingCode("extension_missing"), func(group arg[fsm.GroupID]) string {
		return "the database, the citus extension or schema matriarch is missing or out of date on group " +
			string(group)
	})
	CoordinatorRowMissing = coded.Declare1(findingCode("coordinator_row_missing"), func(address arg[Addr]) string {
		return "the coordinator has no row in pg_dist_node; expected " + string(address)
	})
	PrimaryRowMissing = coded.Declare2(findingCode("primary_row_missing"), func(
		group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("group %s has no row in pg_dist_node; expected %s", group, address)
	})
	AccessPending = coded.Declare1(findingCode("access_pending"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("group %s does not have the coordinator's privileges on the database yet", group)
	})
	ShardsNotAllowed = coded.Declare1(findingCode("shards_not_allowed"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("group %s need no longer wait for standbys before it takes shards", group)
	})
	StandbyRowMissing = coded.Declare2(findingCode("standby_row_missing"), func(
		group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("standby %s of group %s has no row in pg_dist_node", address, group)
	})
	GroupSequenceBehind = coded.Declare1(findingCode("group_sequence_behind"), func(group arg[fsm.GroupID]) string {
		return "pg_dist_groupid_seq must be advanced past group number " + string(group)
	})
	RowInactive = coded.Declare3(findingCode("row_inactive"), func(
		nodeID arg[int], group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("pg_dist_node row %s of group %s at %s is inactive or has hasmetadata = false", nodeID,
			group, address)
	})
	RowSurplus = coded.Declare3(findingCode("row_surplus"), func(
		nodeID arg[int], group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("pg_dist_node row %s of group %s at %s must be removed", nodeID, group, address)
	})
	RowDeleted = coded.Declare2(findingCode("row_deleted"), func(nodeID arg[int], address arg[Addr]) string {
		return fmt.Sprintf("pg_dist_node row %s at %s is missing on the coordinator", nodeID, address)
	})
	// describeAttachment ends the sentence of RowWrong.
	RowWrong = coded.Declare1(findingCode("row_wrong"), func(nodeID arg[int]) string {
		return fmt.Sprintf("pg_dist_node row %s has wrong attributes: ", nodeID)
	})
	AddressWrong = coded.Declare4(findingCode("address_wrong"), func(
		nodeID arg[int], group arg[fsm.GroupID], address arg[Addr], wanted arg[coded.Expected[Addr]],
	) string {
		return fmt.Sprintf("pg_dist_node row %s of group %s points to %s; expected %s", nodeID, group, address, wanted)
	})
	CopyAddressWrong = coded.Declare4(findingCode("copy_address_wrong"), func(
		nodeID arg[int], on arg[OnGroup], address arg[Addr], wanted arg[coded.Expected[Addr]],
	) string {
		return fmt.Sprintf("pg_dist_node row %s points to %s on group %s; expected %s", nodeID, address, on, wanted)
	})
	CopyRowMissing = coded.Declare3(findingCode("copy_row_missing"), func(
		nodeID arg[int], on arg[OnGroup], address arg[Addr],
	) string {
		return fmt.Sprintf("pg_dist_node row %s at %s is missing on group %s", nodeID, address, on)
	})
	CopyRowSurplus = coded.Declare3(findingCode("copy_row_surplus"), func(
		nodeID arg[int], on arg[OnGroup], address arg[Addr],
	) string {
		return fmt.Sprintf("pg_dist_node row %s at %s on group %s does not match the coordinator's metadata", nodeID,
			address, on)
	})
	PoolEntryWrong = coded.Declare3(findingCode("pool_entry_wrong"), func(
		nodeID arg[int], on arg[OnGroup], entry arg[string],
	) string {
		return fmt.Sprintf("pg_dist_poolinfo entry for node ID %s is missing or wrong on group %s; expected %s",
			nodeID, on, entry)
	})
	PoolEntrySurplus = coded.Declare2(findingCode("pool_entry_surplus"), func(nodeID arg[int], on arg[OnGroup]) string {
		return fmt.Sprintf("pg_dist_poolinfo entry for node ID %s is no longer needed on group %s", nodeID, on)
	})
	RecoveryDue = coded.Declare1(findingCode("recovery_due"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("prepared transactions of group %s are due for recovery", group)
	})
	BlocksUnrecorded = coded.Declare1(findingCode("blocks_unrecorded"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("the sequence ranges that group %s has used must be recorded", group)
	})
)

// These codes report problems of the metadata that need an operator.
var (
	WrongServer = coded.Declare5(findingCode("wrong_server"), func(
		group arg[fsm.GroupID], address arg[Addr], inRecovery arg[bool], timeline arg[fsm.Timeline],
		wanted arg[coded.Expected[fsm.Timeline]],
	) string {
		return fmt.Sprintf("the server of group %s at %s is not the expected primary (in recovery: %s, timeline %s, "+
			"expected timeline %s)", group, address, inRecovery, timeline, wanted)
	})
	DatabaseDropped = coded.Declare3(findingCode("database_dropped"), func(
		group arg[fsm.GroupID], address arg[Addr], database arg[string],
	) string {
		return fmt.Sprintf("database %s was dropped on group %s at %s, and Matriarch does not recreate dropped "+
			"databases: create it there manually, or stop managing it with 'matriarch config set databases=...'",
			database, group, address)
	})
	ExtensionDropped = coded.Declare2(findingCode("extension_dropped"), func(
		group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("extension citus was dropped on group %s at %s, and Matriarch does not recreate it: see "+
			"'matriarch runbook citus-metadata' before you do", group, address)
	})
	ShardsOrphaned = coded.Declare3(findingCode("shards_orphaned"), func(
		group arg[fsm.GroupID], count arg[int], example arg[string],
	) string {
		return fmt.Sprintf("the orphaned shards on group %s still contain their data: %s in all, such as %s", group,
			count, example)
	})
	WrongLocalGroup = coded.Declare2(findingCode("wrong_local_group"), func(
		group arg[fsm.GroupID], local arg[OtherGroup],
	) string {
		return fmt.Sprintf("the primary of group %s has group number %s in pg_dist_local_group: it was previously "+
			"registered as another group", group, local)
	})
	MetadataLost = coded.Declare2(findingCode("metadata_lost"), func(group arg[fsm.GroupID], nodeID arg[int]) string {
		// Activating the node manually would reset the worker's sequences to values that it has already used.
		return fmt.Sprintf("the primary of group %s is registered in pg_dist_node but has no Citus metadata: restore "+
			"it, or have Matriarch reactivate it by running UPDATE pg_dist_node SET isactive = false WHERE nodeid = "+
			"%s on the coordinator", group, nodeID)
	})
	VersionMismatch = coded.Declare4(findingCode("version_mismatch"), func(
		group arg[fsm.GroupID], library arg[coded.Library], installed arg[coded.Package], extension arg[string],
	) string {
		return fmt.Sprintf("distributed queries fail on the primary of group %s, which has Citus library %s, package "+
			"%s and extension %s: 'matriarch upgrade citus' loads the package and runs ALTER EXTENSION citus UPDATE",
			group, library, installed, extension)
	})
	MemberIsClone = coded.Declare5(findingCode("member_is_clone"), func(
		nodeID arg[int], member arg[string], group arg[fsm.GroupID], host arg[coded.Host], port arg[coded.Port],
	) string {
		return fmt.Sprintf("pg_dist_node row %s registers %s, a member of group %s, as a Citus clone: do not promote "+
			"it; run SELECT citus_remove_clone_node('%s', %s) on the coordinator", nodeID, member, group, host, port)
	})
	MemberHasShards = coded.Declare4(findingCode("member_has_shards"), func(
		nodeID arg[int], member arg[string], group arg[fsm.GroupID], rowGroup arg[OtherGroup],
	) string {
		return fmt.Sprintf("pg_dist_node row %s registers %s, a member of group %s, as the primary of group %s, so "+
			"%s may have the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'", nodeID,
			member, group, rowGroup, member)
	})
	ForeignClone = coded.Declare5(findingCode("foreign_clone"), func(
		nodeID arg[int], address arg[Addr], group arg[fsm.GroupID], host arg[coded.Host], port arg[coded.Port],
	) string {
		return fmt.Sprintf("pg_dist_node row %s at %s belongs to group %s, which is not part of this cluster: it is "+
			"a Citus clone; remove it with citus_remove_clone_node('%s', %s)", nodeID, address, group, host, port)
	})
	ForeignPrimary = coded.Declare5(findingCode("foreign_primary"), func(
		nodeID arg[int], address arg[Addr], group arg[fsm.GroupID], host arg[coded.Host], port arg[coded.Port],
	) string {
		return fmt.Sprintf("pg_dist_node row %s at %s belongs to group %s, which is not part of this cluster: move "+
			"its shards away with citus_drain_node('%s', %s), then remove it with citus_remove_node('%s', %s)",
			nodeID, address, group, host, port, host, port)
	})
	ForeignSecondary = coded.Declare5(findingCode("foreign_secondary"), func(
		nodeID arg[int], address arg[Addr], group arg[fsm.GroupID], host arg[coded.Host], port arg[coded.Port],
	) string {
		return fmt.Sprintf("pg_dist_node row %s at %s belongs to group %s, which is not part of this cluster: remove "+
			"it with citus_remove_node('%s', %s)", nodeID, address, group, host, port)
	})
	OwnerCannotLogIn = coded.Declare5(findingCode("owner_cannot_log_in"), func(
		role arg[coded.Role], table arg[coded.Relation], group arg[fsm.GroupID], address arg[Addr],
		quotedRole arg[string],
	) string {
		return fmt.Sprintf("role %s owns table %s, but Citus cannot log in as that role to group %s at %s, so "+
			"creating, copying and moving shards fails for all roles; run ALTER ROLE %s LOGIN on every group", role,
			table, group, address, quotedRole)
	})
	OwnerWithoutPassword = coded.Declare5(findingCode("owner_no_password"), func(
		role arg[coded.Role], table arg[coded.Relation], group arg[fsm.GroupID], address arg[Addr],
		quotedRole arg[string],
	) string {
		return fmt.Sprintf("role %s owns table %s, but Citus cannot log in as that role to group %s at %s, so "+
			"creating, copying and moving shards fails for all roles; store its password in pg_dist_authinfo with "+
			"'matriarch citus set-password %s'", role, table, group, address, quotedRole)
	})
	StalePassword = coded.Declare4(findingCode("stale_password"), func(
		role arg[coded.Role], group arg[fsm.GroupID], address arg[Addr], quotedRole arg[string],
	) string {
		return fmt.Sprintf("role %s cannot log in to group %s at %s with its stored password, so its distributed "+
			"queries fail; store its current password with 'matriarch citus set-password %s'", role, group, address,
			quotedRole)
	})
	PoolsFail = coded.Declare1(findingCode("pools_fail"), func(failures arg[error]) string {
		return "Citus cannot connect through the connection pool of " + strings.ReplaceAll(string(failures),
			"\n", ", nor of ")
	})
	TaskFailed = coded.Declare3(findingCode("task_failed"), func(
		task arg[int64], retries arg[coded.Count], message arg[string],
	) string {
		return fmt.Sprintf("rebalance task %s failed (retries: %s): %s", task, retries, message)
	})
)

// StandbysAwaited says why a new worker takes no shards. The metadata is in sync nevertheless.
var StandbysAwaited = coded.Declare3(findingCode("standbys_awaited"), func(
	group arg[fsm.GroupID], standbys arg[int], required arg[coded.Expected[int]],
) string {
	return fmt.Sprintf("group %s takes no shards until it has as many synchronous standbys as the other workers "+
		"(%s of %s)", group, standbys, required)
})

// These codes say how a worker's database differs from the coordinator's.
var (
	AccessDiffers = coded.Declare1(findingCode("access_differs"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("group %s has another owner or other privileges", group)
	})
	ConnectionLimitDiffers = coded.Declare3(findingCode("connection_limit_differs"), func(
		group arg[fsm.GroupID], limit arg[int], wanted arg[coded.Expected[int]],
	) string {
		return fmt.Sprintf("group %s has the connection limit %s instead of %s", group, limit, wanted)
	})
	LocaleDiffers = coded.Declare1(findingCode("locale_differs"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("group %s has another encoding or locale", group)
	})
)

// These codes say what must happen before Matriarch can bring the metadata in sync.
var (
	NoCoordinator = coded.Declare0(findingCode("no_coordinator"),
		"the coordinator has no primary, so pg_dist_node cannot be checked")
	RowAwaitsPrimaries = coded.Declare2(findingCode("row_awaits_primaries"), func(
		group arg[fsm.GroupID], others arg[string],
	) string {
		return fmt.Sprintf("group %s is not in pg_dist_node yet: Citus can add a group only while every registered "+
			"group has a primary (groups without a primary: %s)", group, others)
	})
	RowAwaitsSync = coded.Declare1(findingCode("row_awaits_sync"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("group %s is not in pg_dist_node yet: Citus can add a group only when all other groups "+
			"are reachable and in sync", group)
	})
	SyncPending = coded.Declare1(findingCode("sync_pending"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("Citus has not synced the metadata of group %s yet", group)
	})
	AdoptionAwaited = coded.Declare2(findingCode("adoption_awaited"), func(
		group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("group %s (%s) is not managed yet: run 'matriarch join --adopt' on the host of its "+
			"primary, and start matriarch there", group, address)
	})
	RestoreAwaited = coded.Declare2(findingCode("restore_awaited"), func(
		group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("group %s (%s) is not managed yet: run 'matriarch join --from-backup --group %s' on a new "+
			"host, and start matriarch there", group, address, group)
	})
	// describeAttachment ends the sentences of RowsLocked and UpkeepWaits.
	RowsLocked  = coded.Declare0(findingCode("rows_locked"), "pg_dist_node is locked in ")
	UpkeepWaits = coded.Declare0(findingCode("upkeep_waits"),
		"Matriarch continues when this transaction has ended: ")
	ActivationRuns = coded.Declare1(findingCode("activation_runs"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("Citus is copying its metadata to group %s; DDL, writes to reference tables, restore "+
			"points and rebalances wait for that", group)
	})
	ActivationQueued = coded.Declare1(findingCode("activation_queued"), func(database arg[string]) string {
		return fmt.Sprintf("Matriarch continues when Citus has copied the metadata of database %s", database)
	})
	RecoveryRuns = coded.Declare0(findingCode("recovery_runs"),
		"Citus is recovering prepared transactions; new nodes and restore points wait for that")
)

// These codes say why a server's metadata could not be read.
var (
	ReadFailed = coded.Declare1(findingCode("read_failed"), func(err arg[error]) string {
		return string(err)
	})
	NoPrimary = coded.Declare1(findingCode("no_primary"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("group %s has no primary", group)
	})
	DatabaseGone = coded.Declare0(findingCode("database_gone"),
		"the database was dropped on this server")
	DatabasePending = coded.Declare0(findingCode("database_pending"),
		"the database does not exist on this server yet")
)

// These codes say why clients cannot be paused for a switchover.
var (
	UnexpectedPrimary = coded.Declare2(findingCode("unexpected_primary"), func(
		group arg[fsm.GroupID], address arg[Addr],
	) string {
		return fmt.Sprintf("the server of group %s at %s is not the expected primary", group, address)
	})
	AddressStale = coded.Declare5(findingCode("address_stale"), func(
		nodeID arg[int], group arg[fsm.GroupID], address arg[Addr], on arg[OnGroup], wanted arg[coded.Expected[Addr]],
	) string {
		return fmt.Sprintf("pg_dist_node row %s of group %s points to %s on group %s; expected %s", nodeID, group,
			address, on, wanted)
	})
	Unsynced = coded.Declare1(findingCode("unsynced"), func(group arg[fsm.GroupID]) string {
		return fmt.Sprintf("the Citus metadata of group %s is not in sync", group)
	})
	MovesUnknown = coded.Declare1(findingCode("moves_unknown"), func(err arg[error]) string {
		return "cannot determine whether shards are moving: " + string(err)
	})
	JobActive = coded.Declare5(findingCode("job_active"), func(
		job arg[int64], database arg[coded.Database], state arg[coded.State], done arg[coded.Count],
		all arg[coded.Total],
	) string {
		return fmt.Sprintf("rebalance job %s of database %s is %s, %s of %s moves done ('matriarch citus rebalance "+
			"--stop' cancels it)", job, database, state, done, all)
	})
	ShardMoving = coded.Declare5(findingCode("shard_moving"), func(
		shard arg[int64], table arg[coded.Relation], database arg[coded.Database], source arg[coded.Former[Addr]],
		target arg[Addr],
	) string {
		return fmt.Sprintf("shard %s of table %s in database %s is moving from %s to %s", shard, table, database,
			source, target)
	})
)

// describeAttachment returns the end of the sentence of a finding that has the field Rows or Holder.
func (f Finding) describeAttachment() string {
	switch f.Code {
	case RowWrong.Code():
		return describeRows(f.Rows)
	case RowsLocked:
		return DescribeHolder(f.Holder) + ": " + DescribeRemedy(f.Holder)
	case UpkeepWaits:
		return DescribeTransaction(f.Holder)
	}
	return ""
}
