package fsm

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// Conditions of PostgreSQL's settings. The argument fromCluster is set if the parameter comes from the cluster's
// settings, and empty if it comes from the node's file.
var (
	ConfigOutdated   = Code1[error]("config_outdated").declare("bad-setting", quoteArgument)
	ParameterRefused = Code3[bool, string, string]("parameter_refused").declare("bad-setting",
		func(fromCluster, parameter, message string) string {
			return fmt.Sprintf("PostgreSQL rejects the parameter %s (%s): %s", parameter, message,
				adviseOnParameter(fromCluster))
		})
	ParameterOmitted = Code3[bool, string, string]("parameter_omitted").declare("bad-setting",
		func(fromCluster, parameter, message string) string {
			return fmt.Sprintf("PostgreSQL rejects %q (%s), so it is not applied: %s", parameter, message,
				adviseOnParameter(fromCluster))
		})
	LineRefused = Code4[string, int, string, string]("line_refused").declare("bad-setting",
		func(file, line, parameter, message string) string {
			return fmt.Sprintf("PostgreSQL rejects %s line %s: %s %s; correct that line", file, cmp.Or(line, "0"),
				parameter, message)
		})
	LineDisabled = Code2[string, int]("line_disabled").declare("bad-setting", func(file, line string) string {
		return fmt.Sprintf("%s line %s was commented out because PostgreSQL rejects it; correct or remove that line",
			file, line)
	})
	LinkRoleHasMembers = Code1[string]("link_role_has_members").declare("bad-setting", func(roles string) string {
		return fmt.Sprintf("the obsolete role matriarch_links has members (%s), which need a password between nodes: "+
			"for each, run 'matriarch citus set-password ROLE', then REVOKE matriarch_links FROM ROLE", roles)
	})
	SettingOverridden = Code4[string, int, string, string]("setting_overridden").declare("bad-setting",
		func(file, line, parameter, value string) string {
			return fmt.Sprintf("%s line %s: %s = %s has no effect", file, line, parameter, value)
		})
	SenderLimitTooLow = Code3[string, int, int]("sender_limit_too_low").declare("bad-setting",
		func(parameter, value, required string) string {
			return fmt.Sprintf("%s = %s in the node's configuration file is too low for the standbys, the permanent "+
				"slots and a clone; set it to at least %s", parameter, value, required)
		})
	WALLevelRaised = Code1[string]("wal_level_raised").declare("bad-setting", func(slot string) string {
		return fmt.Sprintf("wal_level = replica has no effect, because logical replication slot %s exists; drop the "+
			"slot, or set wal_level to logical", slot)
	})
	SocketDirUnusable = Code2[int, error]("socket_dir_unusable").declare("bad-setting",
		func(position, reason string) string {
			return fmt.Sprintf("directory %s in unix_socket_directories is skipped when PostgreSQL starts: %s; make "+
				"it available to PostgreSQL's OS user, or remove it from the parameter", position, reason)
		})
	SessionLibraryMissing = Code3[string, string, int]("session_library_missing").declare("bad-setting",
		func(libraries, file, line string) string {
			return describeMissingLibraries(libraries, fmt.Sprintf("in %s line %s", file, line))
		})
	RoleLibraryMissing = Code3[string, string, string]("role_library_missing").declare("bad-setting",
		func(libraries, role, database string) string {
			if database == "" {
				role = cmp.Or(role, "ALL")
			}
			return describeMissingLibraries(libraries, "by ALTER"+prefix(" ROLE ", role)+prefix(" DATABASE ", database))
		})
	PreloadLibraryMissing = Code1[string]("preload_library_missing").declare("bad-setting",
		func(libraries string) string {
			return fmt.Sprintf("PostgreSQL would fail to restart: library %s in shared_preload_libraries is not "+
				"installed on this host; install it, or correct the parameter", libraries)
		})
	SharedBuffersTooLarge = Code3[string, string, int]("shared_buffers_too_large").declare("bad-setting",
		func(value, file, line string) string {
			return fmt.Sprintf("PostgreSQL would fail to restart: shared_buffers = %s (set in %s line %s) exceeds "+
				"this host's memory; correct it in that file, or with ALTER SYSTEM", value, file, line)
		})
	SettingsReverted = Code3[string, uint64, string]("settings_reverted").declare("bad-setting",
		func(settings, revision, message string) string {
			return fmt.Sprintf("PostgreSQL failed to start with %s%s%s, and is running with its previous parameters; "+
				"set another value, or repair the host and retry with 'matriarch restart --node'", settings,
				prefix(" of revision ", revision), choose(message, " ("+message+")", ""))
		})
	CollationMismatch = Code3[string, string, string]("collation_mismatch").declare("collation-differs",
		func(databases, oldVersion, newVersion string) string {
			return fmt.Sprintf("indexes on text columns may be corrupt on this host: the collation in %s has version "+
				"%s, but this host provides version %s", databases, oldVersion, newVersion)
		})
	LogCollectorDisabled = Code3[string, string, error]("log_collector_disabled").declare("bad-setting",
		func(file, account, err string) string {
			return fmt.Sprintf("PostgreSQL was started without its logging collector and logs to %s, because %s "+
				"cannot write to log_directory: %s; make the directory writable, and restart PostgreSQL", file, account,
				err)
		})
	LogDiskFull = ConditionCode("log_disk_full").declare("bad-setting",
		"the disk of PostgreSQL's log_directory is full, so log messages are being lost")
	LogDiskHangs = ConditionCode("log_disk_hangs").declare("bad-setting",
		"the disk of PostgreSQL's log_directory is not responding, so sessions that write a log message block")
	PIDFileChanged = ConditionCode("pid_file_changed").declare("bad-setting",
		"postmaster.pid was removed or changed, so PostgreSQL will shut itself down within a minute")
	RestartPending = Code4[string, string, string, bool]("restart_pending").declare("restart-pending",
		func(parameter, current, pending, isVisible string) string {
			return parameter + choose(isVisible, " "+current+" -> "+cmp.Or(pending, "its default"), "")
		})
)

// These conditions say where default_transaction_read_only is switched on. If a condition names a parameter, that
// parameter instead makes Citus read from standbys.
var (
	ReadOnlyByDatabase = Code1[string]("read_only_by_database").declare("read-only", func(database string) string {
		return fmt.Sprintf("default_transaction_read_only is on (set by ALTER DATABASE %s)", database)
	})
	ReadOnlyByRole = ConditionCode("read_only_by_role").declare("read-only",
		"default_transaction_read_only is on (set by ALTER ROLE ALL)")
	ReadOnlyByFile        = Code3[string, int, string]("read_only_by_file").declare("read-only", describeReadOnlyLine)
	ReadOnlyByAlterSystem = Code3[string, int, string]("read_only_by_alter_system").declare("read-only",
		describeReadOnlyLine)
	ReadOnlyByParameter = Code1[bool]("read_only_by_parameter").declare("read-only", func(fromCluster string) string {
		return "default_transaction_read_only is on: " + adviseOnParameter(fromCluster)
	})

	OwnPgBackRest = Code1[string]("own_pgbackrest").declare("", func(stanza string) string {
		return "the parameter archive_command calls pgBackRest" + prefix(" with stanza ", stanza)
	})
)

// These conditions concern client authentication and connections to PostgreSQL.
var (
	HBALineInvalid = Code3[string, string, error]("hba_line_invalid").declare("access-rule-invalid",
		func(clients, line, err string) string {
			return fmt.Sprintf("%s are rejected unless an earlier line allows them, because the line %q of "+
				"pg_hba.conf is invalid (%s)", choose(clients, `clients that match "`+clients+`"`, "all clients"), line,
				err)
		})
	AdoptedHBAInvalid = Code2[string, int]("adopted_hba_invalid").declare("access-rule-invalid",
		func(file, line string) string {
			return fmt.Sprintf("line %s of %s is invalid, so PostgreSQL still uses its previous access rules, and "+
				"rejects clients and members that only a newer line allows", line, file)
		})
	IdentFileUnreadable = Code1[error]("ident_file_unreadable").declare("access-rule-invalid", func(err string) string {
		return fmt.Sprintf("could not read pg_ident.conf (%s), so clients that need a user name map are rejected", err)
	})
	IdentLineInvalid = Code2[bool, int]("ident_line_invalid").declare("access-rule-invalid",
		func(fromCluster, line string) string {
			return fmt.Sprintf("line %s of %s is invalid, so clients that need this user name mapping are rejected",
				line,
				choose(fromCluster, "the cluster's ident lines", "pg_ident.conf"))
		})
	MoreAccessRulesFail = Code1[int]("more_access_rules_fail").declare("access-rule-invalid",
		func(count string) string {
			if count == "1" {
				return "1 more line is invalid"
			}
			return count + " more lines are invalid"
		})
	ProxyExposesTrust = Code2[string, string]("proxy_exposes_trust").declare("proxy-exposes-trust",
		func(line, proxyNode string) string {
			return fmt.Sprintf("the line %q of pg_hba.conf lets every client of the proxy on %s log in without a "+
				"password",
				line, proxyNode)
		})
	ProxyBypassesRule = Code2[string, string]("proxy_bypasses_rule").declare("proxy-bypasses-rule",
		func(line, proxyNode string) string {
			return fmt.Sprintf("the line %q of pg_hba.conf selects clients by address, but every client of the proxy "+
				"on %s has that node's address", line, proxyNode)
		})
	LoginRefused = Code2[string, string]("login_refused").declare("login", func(message, superuser string) string {
		return fmt.Sprintf("PostgreSQL rejects Matriarch's logins (%s); as another superuser, run ALTER ROLE %s "+
			"SUPERUSER LOGIN on the primary. If no superuser can log in, stop PostgreSQL on the primary (pg_ctl "+
			"stop), and Matriarch will repair the roles. If there is no primary, start the host of the last primary",
			message, superuser)
	})
	LoginsBlocked = Code3[int, string, bool]("logins_blocked").declare("logins-blocked",
		func(pid, title, wasTerminated string) string {
			blocker := choose(pid, fmt.Sprintf("the session with process ID %s (%s)", pid, title),
				"a prepared transaction")
			return blocker + choose(wasTerminated, " blocked logins with its locks, and was terminated",
				" blocks logins with its locks")
		})
	SocketRemoved = Code1[string]("socket_removed").declare("login", func(path string) string {
		return fmt.Sprintf("the Unix socket %s was removed: local programs cannot connect through it until "+
			"PostgreSQL is restarted", path)
	})
	CertificatesExpire  = Code1[string]("certificates_expire").declare("certificate-expires", quoteArgument)
	OperatorCertificate = Code1[bool]("operator_certificate").declare("", func(isUnverifiable string) string {
		return "PostgreSQL presents certificates.cert_file" + choose(isUnverifiable, ", which the nodes cannot verify",
			"")
	})
	ClientsLockedOut = Code2[string, string]("clients_locked_out").declare("clients-fail",
		func(line, database string) string {
			target := prefix(" to database ", database)
			if line == "" {
				return "no line of pg_hba.conf admits an ordinary TCP client" + target + choose(database,
					"; add a line, or remove an unused database from the setting databases", "")
			}
			return fmt.Sprintf("the line %q of pg_hba.conf rejects every TCP client that a later line would admit%s",
				line, target)
		})
	DatabaseFails = Code2[string, string]("database_fails").declare("database-fails",
		func(_, reason string) string { return reason })
	MoreDatabasesFail = Code1[int]("more_databases_fail").declare("database-fails", func(count string) string {
		return "further databases that fail: " + count
	})
)

// Conditions of replication slots and subscriptions.
var (
	SlotNameTaken = Code1[string]("slot_name_taken").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s: a different slot with this name already exists on this server; if no consumer "+
			"needs that slot, drop it with SQL", slot)
	})
	SlotResetBlocked = Code1[string]("slot_reset_blocked").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s: cannot reset the slot while it is in use; stop its consumer", slot)
	})
	SlotDatabaseMissing = Code1[string]("slot_database_missing").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s: its database does not exist; create the database, or run 'matriarch slots drop "+
			"%s'", slot, slot)
	})
	SlotMissing = Code1[string]("slot_missing").declare("slot-unsafe", func(slot string) string {
		return fmt.Sprintf("slot %s: the slot no longer exists on the primary, so its consumer may have missed "+
			"changes; run 'matriarch slots reset %s', then copy the consumer's data again", slot, slot)
	})
	SlotLost = Code1[string]("slot_lost").declare("slot-unsafe", func(slot string) string {
		return fmt.Sprintf("slot %s: the WAL that it needs has been removed (max_slot_wal_keep_size), so its "+
			"consumer has missed changes; run 'matriarch slots reset %s', then copy the consumer's data again", slot,
			slot)
	})
	SlotCreationWaits = Code1[string]("slot_creation_waits").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s: creation is waiting for open transactions to finish; see pg_stat_activity and "+
			"pg_prepared_xacts", slot)
	})
	SlotWithoutFailover = Code1[string]("slot_without_failover").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s does not have the flag failover, so its consumer may skip changes after a "+
			"failover; to set the flag, disable the subscription, run ALTER SUBSCRIPTION ... SET (failover = true), "+
			"and enable it, or see 'matriarch runbook node-warning'", slot)
	})
	SlotUnreserved = Code1[string]("slot_unreserved").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s: the WAL that it needs is about to be removed (max_slot_wal_keep_size)", slot)
	})
	UnmanagedSlotLost = Code1[string]("unmanaged_slot_lost").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s, which Matriarch does not manage, has lost the WAL that it needs", slot)
	})
	MoveSlotUnused = Code1[string]("move_slot_unused").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s retains WAL, but no shard move uses it; if Citus does not drop it within a "+
			"minute, run SELECT pg_drop_replication_slot('%s')", slot, slot)
	})
	UnmanagedSlotIdle = Code1[string]("unmanaged_slot_idle").declare("slots", func(slot string) string {
		return fmt.Sprintf("slot %s, which Matriarch does not manage, is not in use and retains WAL", slot)
	})
	SlotCopyOutdated = ConditionCode("slot_copy_outdated").declare("",
		"the standby has a synchronized copy of a slot that the group no longer has")
	SlotCopiesMissing = Code1[string]("slot_copies_missing").declare("slots", func(slots string) string {
		return fmt.Sprintf("this standby has no usable copy of replication slot %s, so a failover to it would lose "+
			"the slot; copying is retried automatically, can take a minute or more, and may have to wait until the "+
			"slot's consumer advances; a standby site gets copies only in a site switchover", slots)
	})
	SubscriptionsAsync = Code1[string]("subscriptions_async").declare("slots", func(subscriptions string) string {
		return fmt.Sprintf("a failover may lose rows of subscription %s, because its commits do not wait for a "+
			"standby; run ALTER SUBSCRIPTION ... SET (synchronous_commit = on)", subscriptions)
	})
)

// These conditions mean that a replication slot without a consumer endangers the server, or will be lost.
var (
	SlotFillsDisk = Code2[string, bool]("slot_fills_disk").declare("slot-retains-wal",
		func(slot, isOfMember string) string {
			return describeUnusedSlot(slot, isOfMember) +
				"retains at least half as much WAL as there is free disk space"
		})
	SlotNearLimit = Code2[string, bool]("slot_near_limit").declare("slot-retains-wal",
		func(slot, isOfMember string) string {
			return describeUnusedSlot(slot, isOfMember) +
				"retains at least half of max_slot_wal_keep_size, beyond which the slot is lost"
		})
	SlotBlocksVacuum = Code2[string, bool]("slot_blocks_vacuum").declare("slot-retains-wal",
		func(slot, isOfMember string) string {
			return describeUnusedSlot(slot, isOfMember) +
				"has held back VACUUM for more than autovacuum_freeze_max_age transactions"
		})
)

// WraparoundCode is the code of a stage of a wraparound. See describeOldestIDs for its arguments.
type WraparoundCode = Code4[string, bool, string, string]

// These conditions are the stages of a wraparound on a primary.
var (
	IDsOld       = WraparoundCode("ids_old").declare("old-transaction-ids", describeOldestIDs)
	IDsNearLimit = WraparoundCode("ids_near_limit").declare("wraparound-near", describeOldestIDs)
	IDsExhausted = WraparoundCode("ids_exhausted").declare("wraparound",
		describeOldestIDs) // The server assigns no transaction IDs.
	// MultixactsExhausted means that a statement fails if it locks a row that another transaction has locked too, as
	// foreign key checks may do.
	MultixactsExhausted = WraparoundCode("multixacts_exhausted").declare("wraparound", describeOldestIDs)
)

// These conditions concern the node itself and not its PostgreSQL, so an arbiter reports them too.
var (
	RaftLogUnwritable = Code2[string, error]("raft_log_unwritable").declare("raft-log",
		func(directory, err string) string {
			return fmt.Sprintf("could not write to %s: %s", directory, err)
		})
	RaftLogHangs = Code1[string]("raft_log_hangs").declare("raft-log", func(directory string) string {
		return fmt.Sprintf("a write to %s is not completing: the disk is hung or overloaded", directory)
	})
	RaftLogBehind = ConditionCode("raft_log_behind").declare("raft-log",
		"the node reaches the Raft leader, but is at least 30 s behind it")
	JobFails = Code2[Job, error]("job_fails").declare("job-fails", func(job, err string) string {
		return fmt.Sprintf("%s keeps failing: %s", cmp.Or(jobPhrases[Job(job)], "the job "+job), err)
	})
)

// PreparedRestored means that a primary still has prepared transactions that a point-in-time restore brought back.
var PreparedRestored = Code1[int]("prepared_restored").declare("prepared-restored", func(count string) string {
	return fmt.Sprintf("at least one of the prepared transactions that the last restore brought back (%s in all) "+
		"still holds its locks", count)
})

// ForeignData means that an operator has replaced the data directory, in maintenance mode, with that of a different
// database cluster.
var ForeignData = Code2[string, string]("foreign_data_directory").declare("foreign-data",
	func(found, expected string) string {
		return fmt.Sprintf("the data directory belongs to a different database cluster (system identifier %s instead "+
			"of %s)", found, expected)
	})

// DataDamaged means that a server is running although its control file or PG_VERSION is unusable.
var DataDamaged = Code1[string]("data_damaged").declare("damaged-data", quoteArgument)

// DataDirPermissions means that PostgreSQL would refuse the owner or the mode of the data directory at its next start.
var DataDirPermissions = Code1[error]("data_dir_refused").declare("damaged-data", quoteArgument)

// These conditions keep a standby from following its primary, or are failures that recur on a primary. A report has at
// most one of them.
var (
	ActionFailed = Code1[string]("action_failed").declare("action-fails", quoteArgument)
	ServerExited = Code1[string]("server_exited").declare("action-fails", func(message string) string {
		return "PostgreSQL last exited with: " + message
	})
	StartSlow = ConditionCode("start_slow").declare("action-fails", "PostgreSQL has been starting for more "+
		"than a minute; if its log says that it is waiting for WAL, clone the node again with 'matriarch reinit'")
	MonitoringFails = Code1[string]("monitoring_fails").declare("action-fails", func(err string) string {
		return "PostgreSQL has started, but the agent's monitoring query fails: " + err
	})
	ReplayPaused = ConditionCode("replay_paused").declare("action-fails",
		"WAL replay is paused: run SELECT pg_wal_replay_resume() on this standby")
	TimelineAbandoned = Code1[string]("timeline_abandoned").declare("action-fails", func(node string) string {
		return fmt.Sprintf("this delayed standby is on an abandoned timeline, and will be cloned again when its "+
			"replay delay has passed; run 'matriarch reinit %s' to clone it now", node)
	})
	NoArchiveToRead = ConditionCode("no_archive_to_read").declare("action-fails", "the node is tagged nostream, but "+
		"there is no WAL archive to read from; set 'backup' or a restore_command, or remove the tag")
	ArchiveMissesWAL = Code2[LSN, string]("archive_misses_wal").declare("action-fails", func(lsn, node string) string {
		return fmt.Sprintf("could not restore the WAL after %s from the archive; check this host's access to the "+
			"repository, and run 'matriarch reinit %s' if the segment is lost", lsn, node)
	})
)

// SitePromised means that a node has consented to a site failover which has not taken effect.
var SitePromised = ConditionCode("site_promised").declare("",
	"a site failover was interrupted: withdraw it there with 'matriarch site failover --abort'")

// These conditions say why a standby does not cascade from its relay. The relay is the standby that the tag
// replicatefrom names.
var (
	RelayUnknown = ConditionCode("relay_unknown").declare("upstream-unused",
		"no standby of the same primary has that name")
	RelayCycle  = ConditionCode("relay_cycle").declare("upstream-unused", "the replicatefrom tags form a cycle")
	RelaySilent = Code1[string]("relay_silent").declare("upstream-unused", func(relay string) string {
		return relay + " is not responding"
	})
	RelayNotStreaming = Code1[string]("relay_not_streaming").declare("upstream-unused", func(relay string) string {
		return relay + " is not streaming"
	})
	RelayFailed = Code1[string]("relay_failed").declare("upstream-unused", func(relay string) string {
		return relay + " sent no WAL at the last attempt; Matriarch will retry later"
	})
	DirectForOlderCopy = ConditionCode("direct_for_older_copy").declare("upstream-unused",
		"its data directory was replaced by an older copy, which must first catch up with the primary")
	DirectForPromotion = ConditionCode("direct_for_promotion").declare("upstream-unused",
		"it is about to become the primary")
	DirectForStrictGroup = ConditionCode("direct_for_strict_group").declare("upstream-unused",
		"strict synchronous replication needs this standby to acknowledge commits")
	DirectForSlotSync = ConditionCode("direct_for_slot_sync").declare("upstream-unused",
		"PostgreSQL can synchronize logical slots only from a primary")
)

// Conditions of the agent, the sentinel and the archiver.
var (
	// CannotPromote means that the node must not be promoted now.
	CannotPromote = Code3[string, bool, bool]("cannot_promote").declare("cannot-promote",
		func(err, isWatchdog, isUnknown string) string {
			return choose(isWatchdog, "the required watchdog has failed"+prefix(": ", err), err) + choose(isUnknown,
				watchdogUnknown, "")
		})

	// StartFails means that PostgreSQL was started more than twice and has not answered.
	StartFails      = ConditionCode("start_fails").declare("", "PostgreSQL fails to start")
	WeakFence       = ConditionCode("weak_fence").declare("weak-fence", "PostgreSQL was not started by Matriarch")
	WatchdogEnabled = Code4[string, string, string, bool]("watchdog_enabled").declare("",
		func(mode, state, err, noWayOut string) string {
			return mode + ", " + state + prefix(": ", cmp.Or(err, choose(noWayOut, "the watchdog cannot be disarmed "+
				"(nowayout), so the host reboots when the sentinel (fencing process) exits; load the driver with "+
				"nowayout=0", "")))
		})
	WatchdogFailed = Code4[string, string, string, bool]("watchdog_failed").declare("watchdog-failed",
		func(mode, state, err, isUnknown string) string {
			return mode + ", " + state + prefix(": ", err) + choose(isUnknown, watchdogUnknown, "")
		})
	ArchiveFailing    = Code1[string]("archive_failing").declare("archive-failing", quoteArgument)
	AsideLimitReached = ConditionCode("aside_limit_reached").declare("", "the node has reached the limit on retained "+
		"former data directories (kept under another name when they were replaced)")
	HookFailed = Code1[string]("hook_failed").declare("hook-failed", func(hook string) string {
		return fmt.Sprintf("the hook %s failed at its last run", hook)
	})
	LogNotRotated = Code2[string, error]("log_not_rotated").declare("log-not-rotated", func(file, err string) string {
		return fmt.Sprintf("could not rotate %s: %s", file, err)
	})
)

// These conditions name a host that delays commits, although it makes progress.
var (
	DiskSlow = ConditionCode("disk_slow").declare("slow-disk", "flushing WAL takes more than half a second")
	// StandbySlow is reported by a primary. The argument is the standby's name.
	StandbySlow = Code1[string]("standby_slow").declare("slow-standby", func(standby string) string {
		return fmt.Sprintf("commits wait more than a second for standby %s", standby)
	})
)

// Faults are the conditions that make a node unhealthy. A report has at most one of them. Metrics and the REST API
// show these codes.
var (
	FaultDiskHangs = Code1[bool]("disk_hangs").declare("node-unhealthy", func(onlyProcesses string) string {
		return choose(onlyProcesses, "PostgreSQL processes do not exit: they are blocked on a hung disk, or are "+
			"stopped (SIGSTOP)",
			"the file system of the data directory is not responding; check the disk and the kernel log")
	})
	FaultReadOnly = Code1[string]("read_only").declare("node-unhealthy", func(path string) string {
		return choose(path, "the file system of "+path+" is read-only", "PostgreSQL cannot write to a read-only file "+
			"system") + "; check the kernel log, then repair and remount the file system"
	})
	FaultStopped = ConditionCode("stopped").declare("node-unhealthy", "the postmaster is stopped (by SIGSTOP or "+
		"a debugger) and accepts no new connections; send SIGCONT to resume it")
	FaultSessionsHang = ConditionCode("hangs").declare("node-unhealthy",
		"new connections hang; check for a hung postmaster or a hung disk")
	FaultWALHangs = ConditionCode("wal_hangs").declare("node-unhealthy",
		"a WAL write is not completing: the disk of pg_wal is hung")
	FaultNoSpace = ConditionCode("no_space").declare("node-unhealthy",
		"PostgreSQL has run out of disk space; free some space on the disks of the data directory and pg_wal")
	FaultIOError = Code1[string]("io_error").declare("node-unhealthy", func(path string) string {
		return choose(path, "the file system of "+path+" returns", "reading or writing PostgreSQL's files fails with") +
			" input/output errors; check the disk and the kernel log"
	})
	FaultUnreadable = Code1[string]("unreadable").declare("node-unhealthy", func(err string) string {
		return fmt.Sprintf("PostgreSQL cannot read its own files: %s; check the ownership and permissions of the "+
			"data directory, and the disk", err)
	})
	FaultOutOfMemory = ConditionCode("out_of_memory").declare("node-unhealthy", "new connections fail because the "+
		"host is out of memory or processes; check the kernel log for the OOM killer, and check what else runs on "+
		"the host")
	FaultRefuses = ConditionCode("refuses").declare("node-unhealthy",
		"PostgreSQL refuses connections; see its log for the reason")
	FaultShuttingDown = ConditionCode("shutting_down").declare("node-unhealthy", "PostgreSQL is in a smart shutdown "+
		"('pg_ctl stop -m smart' or SIGTERM): it accepts no new connections, and is waiting for existing sessions to "+
		"end")
	FaultDiskFull = Code2[string, int64]("disk_full").declare("node-unhealthy",
		func(path, megabytes string) string {
			return fmt.Sprintf("the disk of %s is full or has less than %s MB free; free some space, because "+
				"PostgreSQL shuts down when it cannot write WAL", path, megabytes)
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
	JobArchiveBacklog: "measuring the unarchived WAL",
	JobArchiveCheck:   "checking the WAL archive",
	JobArchiveStatus:  "marking WAL files as archived",
	JobCertificates:   "updating the certificates",
	JobForecast:       "measuring the age of transaction IDs",
	JobRaftSnapshot:   "writing a Raft snapshot",
	JobRaftWatermark:  "recording the applied Raft index",
	JobProxy:          "forwarding clients through the proxy",
	JobSlots:          "updating the replication slots",
	JobSpool:          "fetching WAL from the archive",
}

const watchdogUnknown = ": the sentinel has not reported the state of the watchdog"

func quoteArgument(text string) string { return text }

// choose returns ifSet unless the argument of a condition is empty, which stands for false.
func choose(argument, ifSet, ifEmpty string) string {
	if argument != "" {
		return ifSet
	}
	return ifEmpty
}

// prefix returns an argument with a text before it, or nothing if the argument is empty.
func prefix(text, argument string) string { return choose(argument, text+argument, "") }

func adviseOnParameter(fromCluster string) string {
	return choose(fromCluster, "'matriarch config show' shows where the parameter is set; correct it with 'matriarch "+
		"config edit'", "correct the parameter in this node's configuration file, and reload the agent")
}

func describeMissingLibraries(libraries, source string) string {
	return fmt.Sprintf("clients cannot log in: library %s in session_preload_libraries is not installed on this host "+
		"(set %s); install the library or correct the parameter. A superuser can log in with PGOPTIONS='-c "+
		"session_preload_libraries='", libraries, source)
}

func describeReadOnlyLine(file, line, parameter string) string {
	fact := choose(parameter, parameter+" has a value that works only on a standby",
		"default_transaction_read_only is on")
	return fmt.Sprintf("%s (set in %s line %s)", fact, file, line)
}

func describeUnusedSlot(slot, isOfMember string) string {
	return "slot " + slot + choose(isOfMember, ", which belongs to a standby,", "") +
		" is not in use on this server, and "
}

func describeOldestIDs(database, isMultixact, blockerKind, blocker string) string {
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
		return adviseOnParameter(c.Args[0])
	case c.Is(DataDirPermissions):
		return "on " + node + ", correct the owner or the mode of the data directory"
	}
	return ""
}
