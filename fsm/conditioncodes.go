package fsm

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"matriarch/fsm/coded"
)

// Conditions of PostgreSQL's settings. The argument fromCluster is set if the parameter comes from the cluster's
// settings, and empty if it comes from the node's file.
var (
	ConfigOutdated   = coded.Declare1(conditionCode("config_outdated", "bad-setting"), quoteArgument[error])
	ParameterRefused = coded.Declare3(conditionCode("parameter_refused", "bad-setting"), func(
		fromCluster arg[bool], parameter arg[coded.Parameter], message arg[string],
	) string {
		return fmt.Sprintf("PostgreSQL rejects the parameter %s (%s): %s", parameter, message,
			adviseOnParameter(fromCluster))
	})
	ParameterOmitted = coded.Declare3(conditionCode("parameter_omitted", "bad-setting"), func(
		fromCluster arg[bool], parameter arg[coded.Parameter], message arg[string],
	) string {
		return fmt.Sprintf("PostgreSQL rejects %q (%s), so it is not applied: %s", parameter, message,
			adviseOnParameter(fromCluster))
	})
	LineRefused = coded.Declare4(conditionCode("line_refused", "bad-setting"), func(
		file arg[coded.File], line arg[int], parameter arg[coded.Parameter], message arg[string],
	) string {
		return fmt.Sprintf("PostgreSQL rejects %s line %s: %s %s; correct that line", file, cmp.Or(line, "0"),
			parameter, message)
	})
	LineDisabled = coded.Declare2(conditionCode("line_disabled", "bad-setting"), func(
		file arg[string], line arg[int],
	) string {
		return fmt.Sprintf("%s line %s was commented out because PostgreSQL rejects it; correct or remove that line",
			file, line)
	})
	SettingOverridden = coded.Declare4(conditionCode("setting_overridden", "bad-setting"), func(
		file arg[coded.File], line arg[int], parameter arg[coded.Parameter], value arg[string],
	) string {
		return fmt.Sprintf("%s line %s: %s = %s has no effect", file, line, parameter, value)
	})
	SenderLimitTooLow = coded.Declare3(conditionCode("sender_limit_too_low", "bad-setting"), func(
		parameter arg[string], value arg[int], required arg[coded.Expected[int]],
	) string {
		return fmt.Sprintf("%s = %s in the node's configuration file is too low for the standbys, the permanent "+
			"slots and a clone; set it to at least %s", parameter, value, required)
	})
	WALLevelRaised = coded.Declare1(conditionCode("wal_level_raised", "bad-setting"), func(slot arg[string]) string {
		return fmt.Sprintf("wal_level = replica has no effect, because logical replication slot %s exists; drop the "+
			"slot, or set wal_level to logical", slot)
	})
	SocketDirUnusable = coded.Declare2(conditionCode("socket_dir_unusable", "bad-setting"), func(
		position arg[int], reason arg[error],
	) string {
		return fmt.Sprintf("directory %s in unix_socket_directories is skipped when PostgreSQL starts: %s; make "+
			"it available to PostgreSQL's OS user, or remove it from the parameter", position, reason)
	})
	SessionLibraryMissing = coded.Declare3(conditionCode("session_library_missing", "bad-setting"), func(
		libraries arg[string], file arg[coded.File], line arg[int],
	) string {
		return describeMissingLibraries(libraries, fmt.Sprintf("in %s line %s", file, line))
	})
	RoleLibraryMissing = coded.Declare3(conditionCode("role_library_missing", "bad-setting"), func(
		libraries arg[string], role arg[coded.Role], database arg[coded.Database],
	) string {
		if database == "" {
			role = cmp.Or(role, "ALL")
		}
		return describeMissingLibraries(libraries, "by ALTER"+prefix(" ROLE ", role)+prefix(" DATABASE ", database))
	})
	PreloadLibraryMissing = coded.Declare1(conditionCode("preload_library_missing", "bad-setting"), func(
		libraries arg[string],
	) string {
		return fmt.Sprintf("PostgreSQL would fail to restart: library %s in shared_preload_libraries is not "+
			"installed on this host; install it, or correct the parameter", libraries)
	})
	SharedBuffersTooLarge = coded.Declare3(conditionCode("shared_buffers_too_large", "bad-setting"), func(
		value arg[string], file arg[coded.File], line arg[int],
	) string {
		return fmt.Sprintf("PostgreSQL would fail to restart: shared_buffers = %s (set in %s line %s) exceeds "+
			"this host's memory; correct it in that file, or with ALTER SYSTEM", value, file, line)
	})
	SettingsReverted = coded.Declare3(conditionCode("settings_reverted", "bad-setting"), func(
		settings arg[coded.Parameter], revision arg[uint64], message arg[string],
	) string {
		return fmt.Sprintf("PostgreSQL failed to start with %s%s%s, and is running with its previous parameters; "+
			"set another value, or repair the host and retry with 'matriarch restart --node'", settings,
			prefix(" of revision ", revision), choose(message, " ("+string(message)+")", ""))
	})
	CollationMismatch = coded.Declare3(conditionCode("collation_mismatch", "collation-differs"), func(
		databases arg[coded.Database], oldVersion arg[coded.Former[string]], newVersion arg[string],
	) string {
		return fmt.Sprintf("indexes on text columns may be corrupt on this host: the collation in %s has version "+
			"%s, but this host provides version %s", databases, oldVersion, newVersion)
	})
	HostNeedMissing = coded.Declare3(conditionCode("host_need_missing", "bad-setting"), func(
		users arg[coded.Database], kind arg[NeedKind], name arg[string],
	) string {
		return fmt.Sprintf("%s %s is not installed on this host, but is needed in %s", kind, name, users)
	})
	LogCollectorDisabled = coded.Declare3(conditionCode("log_collector_disabled", "bad-setting"), func(
		file arg[coded.File], account arg[string], err arg[error],
	) string {
		return fmt.Sprintf("PostgreSQL was started without its logging collector and logs to %s, because %s "+
			"cannot write to log_directory: %s; make the directory writable, and restart PostgreSQL", file, account,
			err)
	})
	LogDiskFull = coded.Declare0(conditionCode("log_disk_full", "bad-setting"),
		"the disk of PostgreSQL's log_directory is full, so log messages are being lost")
	LogDiskHangs = coded.Declare0(conditionCode("log_disk_hangs", "bad-setting"),
		"the disk of PostgreSQL's log_directory is not responding, so sessions that write a log message block")
	PIDFileChanged = coded.Declare0(conditionCode("pid_file_changed", "bad-setting"),
		"postmaster.pid was removed or changed, so PostgreSQL will shut itself down within a minute")
	RestartPending = coded.Declare4(conditionCode("restart_pending", "restart-pending"), func(
		parameter arg[coded.Parameter], current arg[coded.Value], pending arg[string], isVisible arg[bool],
	) string {
		change := fmt.Sprintf(" %s -> %s", current, cmp.Or(pending, "its default"))
		return string(parameter) + choose(isVisible, change, "")
	})
)

// These conditions say where default_transaction_read_only is switched on. If a condition names a parameter, that
// parameter instead makes Citus read from standbys.
var (
	ReadOnlyByDatabase = coded.Declare1(conditionCode("read_only_by_database", "read-only"), func(
		database arg[string],
	) string {
		return fmt.Sprintf("default_transaction_read_only is on (set by ALTER DATABASE %s)", database)
	})
	ReadOnlyByRole = coded.Declare0(conditionCode("read_only_by_role", "read-only"),
		"default_transaction_read_only is on (set by ALTER ROLE ALL)")
	ReadOnlyByFile        = coded.Declare3(conditionCode("read_only_by_file", "read-only"), describeReadOnlyLine)
	ReadOnlyByAlterSystem = coded.Declare3(conditionCode("read_only_by_alter_system", "read-only"),
		describeReadOnlyLine)
	ReadOnlyByParameter = coded.Declare1(conditionCode("read_only_by_parameter", "read-only"), func(
		fromCluster arg[bool],
	) string {
		return "default_transaction_read_only is on: " + adviseOnParameter(fromCluster)
	})

	OwnPgBackRest = coded.Declare1(conditionCode("own_pgbackrest", ""), func(stanza arg[string]) string {
		return "the parameter archive_command calls pgBackRest" + prefix(" with stanza ", stanza)
	})
)

// These conditions concern client authentication and connections to PostgreSQL.
var (
	HBALineInvalid = coded.Declare3(conditionCode("hba_line_invalid", "access-rule-invalid"), func(
		clients arg[coded.Subject[string]], line arg[string], err arg[error],
	) string {
		return fmt.Sprintf("%s are rejected unless an earlier line allows them, because the line %q of "+
			"pg_hba.conf is invalid (%s)", choose(clients, `clients that match "`+string(clients)+`"`, "all clients"),
			line, err)
	})
	AdoptedHBAInvalid = coded.Declare2(conditionCode("adopted_hba_invalid", "access-rule-invalid"), func(
		file arg[string], line arg[int],
	) string {
		return fmt.Sprintf("line %s of %s is invalid, so PostgreSQL still uses its previous access rules, and "+
			"rejects clients and members that only a newer line allows", line, file)
	})
	IdentFileUnreadable = coded.Declare1(conditionCode("ident_file_unreadable", "access-rule-invalid"), func(
		err arg[error],
	) string {
		return fmt.Sprintf("could not read pg_ident.conf (%s), so clients that need a user name map are rejected", err)
	})
	IdentLineInvalid = coded.Declare2(conditionCode("ident_line_invalid", "access-rule-invalid"), func(
		fromCluster arg[bool], line arg[int],
	) string {
		return fmt.Sprintf("line %s of %s is invalid, so clients that need this user name mapping are rejected", line,
			choose(fromCluster, "the cluster's ident lines", "pg_ident.conf"))
	})
	MoreAccessRulesFail = coded.Declare1(conditionCode("more_access_rules_fail", "access-rule-invalid"), func(
		count arg[int],
	) string {
		if count == "1" {
			return "1 more line is invalid"
		}
		return string(count) + " more lines are invalid"
	})
	ProxyExposesTrust = coded.Declare2(conditionCode("proxy_exposes_trust", "proxy-exposes-trust"), func(
		line arg[string], proxyNode arg[coded.Node],
	) string {
		return fmt.Sprintf("the line %q of pg_hba.conf lets the proxy on %s log in without a password, so that "+
			"proxy cannot serve clients that need one", line, proxyNode)
	})
	// Only nodes of version 0.3.0 report ProxyBypassesRule.
	ProxyBypassesRule = coded.Declare2(conditionCode("proxy_bypasses_rule", "proxy-bypasses-rule"), func(
		line arg[string], proxyNode arg[coded.Node],
	) string {
		return fmt.Sprintf("the line %q of pg_hba.conf selects clients by address, but every client of the proxy "+
			"on %s has that node's address", line, proxyNode)
	})
	LoginRefused = coded.Declare2(conditionCode("login_refused", "login"), func(
		message arg[string], superuser arg[coded.Role],
	) string {
		return fmt.Sprintf("PostgreSQL rejects Matriarch's logins (%s); as another superuser, run ALTER ROLE %s "+
			"SUPERUSER LOGIN on the primary. If no superuser can log in, stop PostgreSQL on the primary (pg_ctl "+
			"stop), and Matriarch will repair the roles. If there is no primary, start the host of the last primary",
			message, superuser)
	})
	LoginsBlocked = coded.Declare3(conditionCode("logins_blocked", "logins-blocked"), func(
		pid arg[int], title arg[string], wasTerminated arg[bool],
	) string {
		blocker := choose(pid, fmt.Sprintf("the session with process ID %s (%s)", pid, title), "a prepared transaction")
		return blocker + choose(wasTerminated, " blocked logins with its locks, and was terminated",
			" blocks logins with its locks")
	})
	SocketRemoved = coded.Declare1(conditionCode("socket_removed", "login"), func(path arg[string]) string {
		return fmt.Sprintf("the Unix socket %s was removed: local programs cannot connect through it until "+
			"PostgreSQL is restarted", path)
	})
	CertificatesExpire = coded.Declare1(conditionCode("certificates_expire", "certificate-expires"),
		quoteArgument[string])
	OperatorCertificate = coded.Declare1(conditionCode("operator_certificate", ""), func(
		isUnverifiable arg[bool],
	) string {
		return "PostgreSQL presents certificates.cert_file" + choose(isUnverifiable, ", which the nodes cannot verify",
			"")
	})
	ClientsLockedOut = coded.Declare2(conditionCode("clients_locked_out", "clients-fail"), func(
		line arg[string], database arg[coded.Database],
	) string {
		target := prefix(" to database ", database)
		if line == "" {
			return "no line of pg_hba.conf admits an ordinary TCP client" + target + choose(database,
				"; add a line, or remove an unused database from the setting databases", "")
		}
		return fmt.Sprintf("the line %q of pg_hba.conf rejects every TCP client that a later line would admit%s",
			line, target)
	})
	DatabaseFails = coded.Declare2(conditionCode("database_fails", "database-fails"), func(
		_ arg[coded.Database], reason arg[string],
	) string {
		return string(reason)
	})
	MoreDatabasesFail = coded.Declare1(conditionCode("more_databases_fail", "database-fails"), func(
		count arg[int],
	) string {
		return "further databases that fail: " + string(count)
	})
)

// Conditions of replication slots and subscriptions.
var (
	SlotNameTaken = coded.Declare1(conditionCode("slot_name_taken", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s: a different slot with this name already exists on this server; if no consumer "+
			"needs that slot, drop it with SQL", slot)
	})
	SlotResetBlocked = coded.Declare1(conditionCode("slot_reset_blocked", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s: cannot reset the slot while it is in use; stop its consumer", slot)
	})
	SlotDatabaseMissing = coded.Declare1(conditionCode("slot_database_missing", "slots"), func(
		slot arg[string],
	) string {
		return fmt.Sprintf("slot %s: its database does not exist; create the database, or run 'matriarch slots drop "+
			"%s'", slot, slot)
	})
	SlotMissing = coded.Declare1(conditionCode("slot_missing", "slot-unsafe"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s: the slot no longer exists on the primary, so its consumer may have missed "+
			"changes; run 'matriarch slots reset %s', then copy the consumer's data again", slot, slot)
	})
	SlotLost = coded.Declare1(conditionCode("slot_lost", "slot-unsafe"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s: the WAL that it needs has been removed (max_slot_wal_keep_size), so its "+
			"consumer has missed changes; run 'matriarch slots reset %s', then copy the consumer's data again", slot,
			slot)
	})
	SlotCreationWaits = coded.Declare1(conditionCode("slot_creation_waits", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s: creation is waiting for open transactions to finish; see pg_stat_activity and "+
			"pg_prepared_xacts", slot)
	})
	// SlotWithoutFailover is reported only by release 0.3.0 and older ones.
	SlotWithoutFailover = coded.Declare1(conditionCode("slot_without_failover", "slots"), func(
		slot arg[string],
	) string {
		return fmt.Sprintf("slot %s does not have the flag failover, so its consumer may skip changes after a "+
			"failover; upgrade Matriarch on this node", slot)
	})
	SlotUnreserved = coded.Declare1(conditionCode("slot_unreserved", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s: the WAL that it needs is about to be removed (max_slot_wal_keep_size)", slot)
	})
	UnmanagedSlotLost = coded.Declare1(conditionCode("unmanaged_slot_lost", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s has lost the WAL that it needs", slot)
	})
	MoveSlotUnused = coded.Declare1(conditionCode("move_slot_unused", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s retains WAL, but no shard move uses it; if Citus does not drop it within a "+
			"minute, run SELECT pg_drop_replication_slot('%s')", slot, slot)
	})
	UnmanagedSlotIdle = coded.Declare1(conditionCode("unmanaged_slot_idle", "slots"), func(slot arg[string]) string {
		return fmt.Sprintf("slot %s is not in use and retains WAL", slot)
	})
	SlotCopyOutdated = coded.Declare0(conditionCode("slot_copy_outdated", ""),
		"the standby has a synchronized copy of a slot that the group no longer has")
	SlotCopiesMissing = coded.Declare1(conditionCode("slot_copies_missing", "slots"), func(slots arg[string]) string {
		return fmt.Sprintf("this standby has no usable copy of replication slot %s, so a failover to it would lose "+
			"the slot; copying is automatic, and can take a minute or more; a standby site gets copies only in a "+
			"site switchover", slots)
	})
	TooManySlots = coded.Declare1(conditionCode("too_many_slots", "slots"), func(slots arg[string]) string {
		return describeExcessSlots(string(slots))
	})
	SubscriptionsAsync = coded.Declare1(conditionCode("subscriptions_async", "slots"), func(
		subscriptions arg[string],
	) string {
		return fmt.Sprintf("a failover may lose rows of subscription %s, because its commits do not wait for a "+
			"standby; run ALTER SUBSCRIPTION ... SET (synchronous_commit = on)", subscriptions)
	})
)

// These conditions mean that a replication slot without a consumer endangers the server, or will be lost.
var (
	SlotFillsDisk = coded.Declare2(conditionCode("slot_fills_disk", "slot-retains-wal"), func(
		slot arg[string], isOfMember arg[bool],
	) string {
		return describeUnusedSlot(slot, isOfMember) +
			"retains at least half as much WAL as there is free disk space"
	})
	SlotNearLimit = coded.Declare2(conditionCode("slot_near_limit", "slot-retains-wal"), func(
		slot arg[string], isOfMember arg[bool],
	) string {
		return describeUnusedSlot(slot, isOfMember) +
			"retains at least half of max_slot_wal_keep_size, beyond which the slot is lost"
	})
	SlotBlocksVacuum = coded.Declare2(conditionCode("slot_blocks_vacuum", "slot-retains-wal"), func(
		slot arg[string], isOfMember arg[bool],
	) string {
		return describeUnusedSlot(slot, isOfMember) +
			"has held back VACUUM for more than autovacuum_freeze_max_age transactions"
	})
)

// WraparoundCode is the code of a stage of a wraparound. See describeOldestIDs for its arguments.
type WraparoundCode = coded.Code[ConditionCode, func(coded.Database, bool, coded.Kind, string) Condition]

// These conditions are the stages of a wraparound on a primary.
var (
	IDsOld       = coded.Declare4(conditionCode("ids_old", "old-transaction-ids"), describeOldestIDs)
	IDsNearLimit = coded.Declare4(conditionCode("ids_near_limit", "wraparound-near"), describeOldestIDs)
	IDsExhausted = coded.Declare4(conditionCode("ids_exhausted", "wraparound"),
		describeOldestIDs) // The server assigns no transaction IDs.
	// MultixactsExhausted means that a statement fails if it locks a row that another transaction has locked too, as
	// foreign key checks may do.
	MultixactsExhausted = coded.Declare4(conditionCode("multixacts_exhausted", "wraparound"), describeOldestIDs)
)

// These conditions concern the node itself and not its PostgreSQL, so an arbiter reports them too.
var (
	RaftLogUnwritable = coded.Declare2(conditionCode("raft_log_unwritable", "raft-log"), func(
		directory arg[string], err arg[error],
	) string {
		return fmt.Sprintf("could not write to %s: %s", directory, err)
	})
	RaftLogHangs = coded.Declare1(conditionCode("raft_log_hangs", "raft-log"), func(directory arg[string]) string {
		return fmt.Sprintf("a write to %s is not completing: the disk is hung or overloaded", directory)
	})
	RaftLogBehind = coded.Declare0(conditionCode("raft_log_behind", "raft-log"),
		"the node reaches the Raft leader, but is at least 30 s behind it")
	JobFails = coded.Declare2(conditionCode("job_fails", "job-fails"), func(job arg[Job], err arg[error]) string {
		return fmt.Sprintf("%s keeps failing: %s", cmp.Or(jobPhrases[Job(job)], "the job "+string(job)), err)
	})
)

// PreparedRestored means that a primary still has prepared transactions that a point-in-time restore brought back.
var PreparedRestored = coded.Declare1(conditionCode("prepared_restored", "prepared-restored"), func(
	count arg[int],
) string {
	return fmt.Sprintf("at least one of the prepared transactions that the last restore brought back (%s in all) "+
		"still holds its locks", count)
})

// ForeignData means that an operator has replaced the data directory, in maintenance mode, with that of a different
// database cluster.
var ForeignData = coded.Declare2(conditionCode("foreign_data_directory", "foreign-data"), func(
	found arg[string], expected arg[coded.Expected[string]],
) string {
	return fmt.Sprintf("the data directory belongs to a different database cluster (system identifier %s instead "+
		"of %s)", found, expected)
})

// DataDamaged means that a server is running although its control file or PG_VERSION is unusable.
var DataDamaged = coded.Declare1(conditionCode("data_damaged", "damaged-data"), quoteArgument[string])

// DataDirPermissions means that PostgreSQL would refuse the owner or the mode of the data directory at its next start.
var DataDirPermissions = coded.Declare1(conditionCode("data_dir_refused", "damaged-data"), quoteArgument[error])

// These conditions keep a standby from following its primary, or are failures that recur on a primary. A report has at
// most one of them.
var (
	ActionFailed = coded.Declare1(conditionCode("action_failed", "action-fails"), quoteArgument[string])
	ServerExited = coded.Declare1(conditionCode("server_exited", "action-fails"), func(message arg[string]) string {
		return "PostgreSQL last exited with: " + string(message)
	})
	StartSlow = coded.Declare0(conditionCode("start_slow", "action-fails"), "PostgreSQL has been starting for more "+
		"than a minute; if its log says that it is waiting for WAL, clone the node again with 'matriarch reinit'")
	MonitoringFails = coded.Declare1(conditionCode("monitoring_fails", "action-fails"), func(err arg[string]) string {
		return "PostgreSQL has started, but the agent's monitoring query fails: " + string(err)
	})
	ReplayPaused = coded.Declare0(conditionCode("replay_paused", "action-fails"),
		"WAL replay is paused: run SELECT pg_wal_replay_resume() on this standby")
	TimelineAbandoned = coded.Declare1(conditionCode("timeline_abandoned", "action-fails"), func(
		node arg[string],
	) string {
		return fmt.Sprintf("this delayed standby is on an abandoned timeline, and will be cloned again when its "+
			"replay delay has passed; run 'matriarch reinit %s' to clone it now", node)
	})
	NoArchiveToRead = coded.Declare0(conditionCode("no_archive_to_read", "action-fails"),
		"the node is tagged nostream, but there is no WAL archive to read from; set 'backup' or a restore_command, or "+
			"remove the tag")
	ArchiveMissesWAL = coded.Declare2(conditionCode("archive_misses_wal", "action-fails"), func(
		lsn arg[LSN], node arg[string],
	) string {
		return fmt.Sprintf("could not restore the WAL after %s from the archive; check this host's access to the "+
			"repository, and run 'matriarch reinit %s' if the segment is lost", lsn, node)
	})
)

// SitePromised means that a node has consented to a site failover which has not taken effect.
var SitePromised = coded.Declare0(conditionCode("site_promised", ""),
	"a site failover was interrupted: withdraw it there with 'matriarch site failover --abort'")

// These conditions say why a standby does not cascade from its relay. The relay is the standby that the tag
// replicatefrom names.
var (
	RelayUnknown = coded.Declare0(conditionCode("relay_unknown", "upstream-unused"),
		"no standby of the same primary has that name")
	RelayCycle  = coded.Declare0(conditionCode("relay_cycle", "upstream-unused"), "the replicatefrom tags form a cycle")
	RelaySilent = coded.Declare1(conditionCode("relay_silent", "upstream-unused"), func(relay arg[string]) string {
		return string(relay) + " is not responding"
	})
	RelayNotStreaming = coded.Declare1(conditionCode("relay_not_streaming", "upstream-unused"), func(
		relay arg[string],
	) string {
		return string(relay) + " is not streaming"
	})
	RelayFailed = coded.Declare1(conditionCode("relay_failed", "upstream-unused"), func(relay arg[string]) string {
		return string(relay) + " sent no WAL at the last attempt; Matriarch will retry later"
	})
	DirectForOlderCopy = coded.Declare0(conditionCode("direct_for_older_copy", "upstream-unused"),
		"its data directory was replaced by an older copy, which must first catch up with the primary")
	DirectForPromotion = coded.Declare0(conditionCode("direct_for_promotion", "upstream-unused"),
		"it is about to become the primary")
	DirectForStrictGroup = coded.Declare0(conditionCode("direct_for_strict_group", "upstream-unused"),
		"the primary needs this standby to acknowledge commits")
	DirectForSlotSync = coded.Declare0(conditionCode("direct_for_slot_sync", "upstream-unused"),
		"PostgreSQL can synchronize logical slots only from a primary")
)

// Conditions of the agent, the sentinel and the archiver.
var (
	// CannotPromote means that the node must not be promoted now.
	CannotPromote = coded.Declare3(conditionCode("cannot_promote", "cannot-promote"), func(
		err arg[string], isWatchdog arg[bool], isUnknown arg[coded.Unknown],
	) string {
		return choose(isWatchdog, "the required watchdog has failed"+prefix(": ", err), string(err)) + choose(isUnknown,
			watchdogUnknown, "")
	})

	// StartFails means that PostgreSQL was started more than twice and has not answered.
	StartFails = coded.Declare0(conditionCode("start_fails", ""), "PostgreSQL fails to start")
	WeakFence  = coded.Declare0(conditionCode("weak_fence", "weak-fence"),
		"PostgreSQL was not started by Matriarch")
	WatchdogEnabled = coded.Declare4(conditionCode("watchdog_enabled", ""), func(
		mode arg[coded.Kind], state arg[coded.State], err arg[string], noWayOut arg[bool],
	) string {
		return string(mode) + ", " + string(state) +
			prefix(": ", cmp.Or(string(err), choose(noWayOut, "the watchdog cannot be disarmed "+
				"(nowayout), so the host reboots when the sentinel (fencing process) exits; load the driver with "+
				"nowayout=0", "")))
	})
	WatchdogFailed = coded.Declare4(conditionCode("watchdog_failed", "watchdog-failed"), func(
		mode arg[coded.Kind], state arg[coded.State], err arg[string], isUnknown arg[bool],
	) string {
		return string(mode) + ", " + string(state) + prefix(": ", err) + choose(isUnknown, watchdogUnknown, "")
	})
	ArchiveFailing    = coded.Declare1(conditionCode("archive_failing", "archive-failing"), quoteArgument[string])
	AsideLimitReached = coded.Declare0(conditionCode("aside_limit_reached", ""),
		"the node has reached the limit on retained former data directories (kept under another name when they were "+
			"replaced)")
	HookFailed = coded.Declare1(conditionCode("hook_failed", "hook-failed"), func(hook arg[string]) string {
		return fmt.Sprintf("the hook %s failed at its last run", hook)
	})
	LogDiscarded = coded.Declare1(conditionCode("log_discarded", "log-discarded"), func(file arg[string]) string {
		return fmt.Sprintf("%s grows so fast that lines of the last day were deleted", file)
	})
	LogNotRotated = coded.Declare2(conditionCode("log_not_rotated", "log-not-rotated"), func(
		file arg[string], err arg[error],
	) string {
		return fmt.Sprintf("could not rotate %s: %s", file, err)
	})
)

// These conditions name a host that delays commits, although it makes progress.
var (
	DiskSlow = coded.Declare0(conditionCode("disk_slow", "slow-disk"), "flushing WAL takes more than half a second")
	// StandbySlow is reported by a primary. The argument is the standby's name.
	StandbySlow = coded.Declare1(conditionCode("standby_slow", "slow-standby"), func(standby arg[string]) string {
		return fmt.Sprintf("commits wait more than a second for standby %s", standby)
	})
)

// RelinkFailed is reported by a standby that needs a clone after a major upgrade.
var RelinkFailed = coded.Declare1(conditionCode("relink_failed", "action-fails"), func(cause arg[string]) string {
	return "the standby needs a clone, because it could not reuse its files after the major upgrade: " + string(cause)
})

// CommitsHang is reported by a primary whose commits have been in a series of long waits for MaxCommitWait.
var CommitsHang = coded.Declare1(conditionCode("commits_hang", "commits-hang"), func(waitsForDisk arg[bool]) string {
	return fmt.Sprintf("commits have been waiting for %s for more than %s",
		choose(waitsForDisk, "the primary's disk", "a synchronous standby"), FormatDuration(MaxCommitWait))
})

// These conditions concern the sessions of applications. They quote no statement and no client's address.
var (
	// LockQueue names the session at the head of a queue. The argument login has its role and its database.
	LockQueue = coded.Declare2(conditionCode("lock_queue", "lock-queue"), func(pid arg[int], login arg[string]) string {
		session := "the session with process ID " + string(pid) + choose(login, " ("+string(login)+")", "")
		return choose(pid, session, "a prepared transaction") + " keeps many sessions waiting for locks"
	})
	// ReplayedLockQueue means that the head of the queue is the startup process, which holds the primary's locks.
	ReplayedLockQueue = coded.Declare0(conditionCode("replayed_lock_queue", "lock-queue"),
		"a transaction on the primary holds an exclusive lock, which keeps many sessions of this standby waiting")
	ConnectionsLow = coded.Declare1(conditionCode("connections_low", "connections-low"), func(limit arg[int]) string {
		return fmt.Sprintf("most of the %s connections that max_connections leaves to applications are in use", limit)
	})
)

// UpgradeStalled is reported by a running standby that makes no progress towards following the upgraded primary.
var UpgradeStalled = coded.Declare0(conditionCode("upgrade_stalled", "action-fails"),
	"the standby neither replays nor receives WAL after the major upgrade")

// StandbysAbsent is reported by a primary that must not commit alone, and whose synchronous standbys are all missing or
// stand still.
var StandbysAbsent = coded.Declare0(conditionCode("standbys_absent", "commits-wait"),
	"no synchronous standby acknowledges commits")

// Faults are the conditions that make a node unhealthy. A report has at most one of them. Metrics and the REST API
// show these codes.
var (
	FaultDiskHangs = coded.Declare1(conditionCode("disk_hangs", "node-unhealthy"), func(
		onlyProcesses arg[bool],
	) string {
		return choose(onlyProcesses, "PostgreSQL processes do not exit: they are blocked on a hung disk, or are "+
			"stopped (SIGSTOP)",
			"the file system of the data directory, of pg_wal or of a tablespace is not responding; check the disks "+
				"and the kernel log")
	})
	FaultReadOnly = coded.Declare1(conditionCode("read_only", "node-unhealthy"), func(path arg[string]) string {
		return choose(path, "the file system of "+string(path)+" is read-only",
			"PostgreSQL cannot write to a read-only file system") +
			"; check the kernel log, then repair and remount the file system"
	})
	FaultStopped = coded.Declare0(conditionCode("stopped", "node-unhealthy"),
		"the postmaster is stopped (by SIGSTOP or a debugger) and accepts no new connections; send SIGCONT to resume "+
			"it")
	FaultSessionsHang = coded.Declare0(conditionCode("hangs", "node-unhealthy"),
		"new connections hang; check for a hung postmaster or a hung disk")
	FaultWALHangs = coded.Declare0(conditionCode("wal_hangs", "node-unhealthy"),
		"a WAL write is not completing: the disk of pg_wal is hung")
	FaultNoSpace = coded.Declare0(conditionCode("no_space", "node-unhealthy"),
		"PostgreSQL has run out of disk space; free some space on the disks of the data directory and pg_wal")
	FaultIOError = coded.Declare1(conditionCode("io_error", "node-unhealthy"), func(path arg[string]) string {
		return choose(path, "the file system of "+string(path)+" returns",
			"reading or writing PostgreSQL's files fails with") +
			" input/output errors; check the disk and the kernel log"
	})
	FaultUnreadable = coded.Declare1(conditionCode("unreadable", "node-unhealthy"), func(err arg[string]) string {
		return fmt.Sprintf("PostgreSQL cannot read its own files: %s; check the ownership and permissions of the "+
			"data directory, and the disk", err)
	})
	FaultOutOfMemory = coded.Declare0(conditionCode("out_of_memory", "node-unhealthy"),
		"new connections fail because the host is out of memory or processes; check the kernel log for the OOM "+
			"killer, and check what else runs on the host")
	FaultRefuses = coded.Declare0(conditionCode("refuses", "node-unhealthy"),
		"PostgreSQL refuses connections; see its log for the reason")
	FaultShuttingDown = coded.Declare0(conditionCode("shutting_down", "node-unhealthy"),
		"PostgreSQL is in a smart shutdown ('pg_ctl stop -m smart' or SIGTERM): it accepts no new connections, and is "+
			"waiting for existing sessions to end")
	FaultDiskFull = coded.Declare2(conditionCode("disk_full", "node-unhealthy"), func(
		path arg[string], megabytes arg[int64],
	) string {
		return fmt.Sprintf("the disk of %s is full or has less than %s MB free; free some space, because "+
			"writes fail on a full disk", path, megabytes)
	})
)

// These lists group the conditions that have the same consequence.
var (
	// Faults lists the conditions that make a node unhealthy.
	Faults = []AnyCode{
		FaultDiskHangs, FaultReadOnly, FaultStopped, FaultSessionsHang, FaultWALHangs, FaultNoSpace, FaultIOError,
		FaultUnreadable, FaultOutOfMemory, FaultRefuses, FaultShuttingDown, FaultDiskFull,
	}
	// StartBlockers lists the conditions that would make the next start of PostgreSQL fail.
	StartBlockers = []AnyCode{PreloadLibraryMissing, SharedBuffersTooLarge, DataDamaged, DataDirPermissions}
	// RaftLogFaults lists the conditions in which a node's Raft log does not follow the leader's.
	RaftLogFaults = []AnyCode{RaftLogUnwritable, RaftLogHangs, RaftLogBehind}
)

// jobPhrases holds the name of each background job, as the subject of a sentence.
var jobPhrases = map[Job]string{
	JobAccess:         "checking and repairing Matriarch's database roles",
	JobWALSpace:       "removing old WAL from a nearly full disk",
	JobHostCheck:      "checking whether the host can serve the data",
	JobSubscriptions:  "making subscriptions wait for a standby",
	JobArchiveBacklog: "measuring the unarchived WAL",
	JobArchiveCheck:   "checking the WAL archive",
	JobArchiveStatus:  "marking WAL files as archived",
	JobCertificates:   "updating the certificates",
	JobForecast:       "measuring the age of transaction IDs",
	JobRaftSnapshot:   "writing a Raft snapshot",
	JobRaftWatermark:  "recording the applied Raft index",
	JobReindex:        "rebuilding the unlogged GiST indexes",
	JobProxy:          "forwarding clients through the proxy",
	JobSlots:          "updating the replication slots",
	JobSpool:          "fetching WAL from the archive",
}

const watchdogUnknown = ": the sentinel has not reported the state of the watchdog"

func quoteArgument[T any](text arg[T]) string { return string(text) }

// choose returns ifSet unless the argument of a condition is empty, which stands for false.
func choose[S ~string](argument S, ifSet, ifEmpty string) string {
	if argument != "" {
		return ifSet
	}
	return ifEmpty
}

// prefix returns an argument with a text before it, or nothing if the argument is empty.
func prefix[S ~string](text string, argument S) string {
	return choose(argument, text+string(argument), "")
}

func adviseOnParameter(fromCluster arg[bool]) string {
	return choose(fromCluster, "'matriarch config show' shows where the parameter is set; correct it with 'matriarch "+
		"config edit'", "correct the parameter in this node's configuration file, and reload the agent")
}

func describeMissingLibraries(libraries arg[string], source string) string {
	return fmt.Sprintf("clients cannot log in: library %s in session_preload_libraries is not installed on this host "+
		"(set %s); install the library or correct the parameter. A superuser can log in with PGOPTIONS='-c "+
		"session_preload_libraries='", libraries, source)
}

func describeReadOnlyLine(file arg[coded.File], line arg[int], parameter arg[string]) string {
	fact := choose(parameter, string(parameter)+" has a value that works only on a standby",
		"default_transaction_read_only is on")
	return fmt.Sprintf("%s (set in %s line %s)", fact, file, line)
}

func describeUnusedSlot(slot arg[string], isOfMember arg[bool]) string {
	return "slot " + string(slot) + choose(isOfMember, ", which belongs to a standby,", "") +
		" is not in use on this server, and "
}

func describeOldestIDs(
	database arg[coded.Database], isMultixact arg[bool], blockerKind arg[coded.Kind], blockerName arg[string],
) string {
	blocker := string(blockerName)
	switch blockerKind {
	case "":
	case "slot":
		blocker = "replication slot " + blocker
	case "prepared":
		blocker = "prepared transaction " + strconv.Quote(blocker)
	default:
		blocker = "the session with process ID " + blocker
	}
	return fmt.Sprintf("database %s has the oldest %s IDs and needs a VACUUM%s", database, choose(isMultixact,
		"multixact", "transaction"), choose(blockerKind, ", which is held back by "+blocker, ""))
}

// Advise returns the command or the advice that corrects the condition on the named node. It returns "" if the usual
// advice for the condition's kind of problem applies.
func (c Condition) Advise(node string) string {
	psql := "matriarch psql --node " + node + " --"
	// quote returns a quoted SQL identifier for use within a single-quoted argument of the shell.
	quote := func(name string) string { return `"` + strings.NewReplacer(`"`, `""`, `'`, `'\''`).Replace(name) + `"` }
	parameter := c.Args[2]
	reload := " -c 'SELECT pg_reload_conf()'" + choose(parameter, " # then reconnect the clients", "")
	switch {
	case c.Is(ReadOnlyByDatabase):
		return fmt.Sprintf("%s -c 'BEGIN READ WRITE; ALTER DATABASE %s RESET default_transaction_read_only; COMMIT'",
			psql, quote(c.Args[0]))
	case c.Is(ReadOnlyByRole):
		return psql + " -c 'BEGIN READ WRITE; ALTER ROLE ALL RESET default_transaction_read_only; COMMIT'"
	case c.Is(ReadOnlyByFile):
		return fmt.Sprintf("on %s, remove %s line %s, then: %s%s", node, c.Args[0], c.Args[1], psql, reload)
	case c.Is(ReadOnlyByAlterSystem):
		return fmt.Sprintf("%s -c 'ALTER SYSTEM RESET %s'%s", psql, choose(parameter, quote(parameter),
			"default_transaction_read_only"), reload)
	case c.Is(ReadOnlyByParameter):
		return adviseOnParameter(arg[bool](c.Args[0]))
	case c.Is(HostNeedMissing):
		return "install it on " + node + ", or drop what needs it"
	case c.Is(DataDirPermissions):
		return "on " + node + ", correct the owner or the mode of the data directory"
	}
	return ""
}
