package fsm

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// Condition is a fact that a node reports about itself, usually a problem that an operator should correct. The code
// that detects the fact creates the condition, which reaches the node's Report unchanged. Package wording has the
// message for each condition.
//
// Decisions depend only on Code, and on the typed accessors in conditiondata.go. Args are otherwise for display. Users
// with the viewer role can read them, so they must not contain secrets. Args must not change while the fact lasts,
// because every change is written to the Raft log.
type Condition struct {
	Code ConditionCode `json:"code"`
	Args [4]string     `json:"args,omitzero"`
}

// ConditionCode identifies the kind of a Condition. The comment of each code lists its arguments.
type ConditionCode string

// Conditions of PostgreSQL's settings. The argument "from cluster" is set if the parameter comes from the cluster's
// settings, and empty if it comes from the node's file.
const (
	ConfigOutdated        ConditionCode = "config_outdated"          // error
	ParameterRefused      ConditionCode = "parameter_refused"        // from cluster, parameter, message
	ParameterOmitted      ConditionCode = "parameter_omitted"        // from cluster, parameter, message
	LineRefused           ConditionCode = "line_refused"             // file, line, parameter, message
	LineDisabled          ConditionCode = "line_disabled"            // file, line
	SettingOverridden     ConditionCode = "setting_overridden"       // file, line, parameter, value
	SenderLimitTooLow     ConditionCode = "sender_limit_too_low"     // parameter, value, required value
	WALLevelRaised        ConditionCode = "wal_level_raised"         // logical slot
	SocketDirUnusable     ConditionCode = "socket_dir_unusable"      // position in the list, reason
	SessionLibraryMissing ConditionCode = "session_library_missing"  // libraries, file, line
	RoleLibraryMissing    ConditionCode = "role_library_missing"     // libraries, role, database (empty: all)
	PreloadLibraryMissing ConditionCode = "preload_library_missing"  // libraries
	SharedBuffersTooLarge ConditionCode = "shared_buffers_too_large" // value, file, line
	SettingsReverted      ConditionCode = "settings_reverted"        // settings, revision, message
	CollationMismatch     ConditionCode = "collation_mismatch"       // databases, their version, the host's version
	LogCollectorDisabled  ConditionCode = "log_collector_disabled"   // log file, account, error
	LogDiskFull           ConditionCode = "log_disk_full"
	LogDiskHangs          ConditionCode = "log_disk_hangs"
	PIDFileChanged        ConditionCode = "pid_file_changed"
	RestartPending        ConditionCode = "restart_pending" // parameter, value, pending value, values are visible
)

// These conditions say where default_transaction_read_only is switched on. If a condition names a parameter, that
// parameter instead makes Citus read from standbys.
const (
	ReadOnlyByDatabase    ConditionCode = "read_only_by_database" // database
	ReadOnlyByRole        ConditionCode = "read_only_by_role"
	ReadOnlyByFile        ConditionCode = "read_only_by_file"         // file, line, parameter
	ReadOnlyByAlterSystem ConditionCode = "read_only_by_alter_system" // file, line, parameter
	ReadOnlyByParameter   ConditionCode = "read_only_by_parameter"    // from cluster
)

// These conditions concern client authentication and connections to PostgreSQL.
const (
	HBALineInvalid      ConditionCode = "hba_line_invalid"       // rejected clients (empty: all), line, error
	AdoptedHBAInvalid   ConditionCode = "adopted_hba_invalid"    // file, line
	IdentFileUnreadable ConditionCode = "ident_file_unreadable"  // error
	IdentLineInvalid    ConditionCode = "ident_line_invalid"     // from cluster, line
	MoreAccessRulesFail ConditionCode = "more_access_rules_fail" // number of lines
	ProxyExposesTrust   ConditionCode = "proxy_exposes_trust"    // line, node of the proxy
	ProxyBypassesRule   ConditionCode = "proxy_bypasses_rule"    // line, node of the proxy
	ClientsLockedOut    ConditionCode = "clients_locked_out"     // line, database, other lines reject too, IP family
	LoginRefused        ConditionCode = "login_refused"          // message, superuser
	SocketRemoved       ConditionCode = "socket_removed"         // path
	CertificatesExpire  ConditionCode = "certificates_expire"    // certificates
	OperatorCertificate ConditionCode = "operator_certificate"   // the nodes cannot verify it
)

// Conditions of replication slots and subscriptions.
const (
	SlotNameTaken       ConditionCode = "slot_name_taken"       // slot
	SlotResetBlocked    ConditionCode = "slot_reset_blocked"    // slot
	SlotDatabaseMissing ConditionCode = "slot_database_missing" // slot
	SlotMissing         ConditionCode = "slot_missing"          // slot
	SlotLost            ConditionCode = "slot_lost"             // slot
	SlotCreationWaits   ConditionCode = "slot_creation_waits"   // slot
	SlotWithoutFailover ConditionCode = "slot_without_failover" // slot
	SlotUnreserved      ConditionCode = "slot_unreserved"       // slot
	UnmanagedSlotLost   ConditionCode = "unmanaged_slot_lost"   // slot
	MoveSlotUnused      ConditionCode = "move_slot_unused"      // slot
	UnmanagedSlotIdle   ConditionCode = "unmanaged_slot_idle"   // slot
	SlotCopiesMissing   ConditionCode = "slot_copies_missing"   // slots
	SubscriptionsAsync  ConditionCode = "subscriptions_async"   // subscriptions
)

// These conditions mean that a replication slot without a consumer endangers the server, or will be lost. Their
// arguments are the slot, and whether it belongs to a member.
const (
	SlotFillsDisk    ConditionCode = "slot_fills_disk"
	SlotNearLimit    ConditionCode = "slot_near_limit"
	SlotBlocksVacuum ConditionCode = "slot_blocks_vacuum"
)

// These conditions are the stages of a wraparound on a primary. Their arguments are the oldest database, whether the
// IDs are multixact IDs, and the kind and name of the object that blocks VACUUM, if one is known.
const (
	IDsOld       ConditionCode = "ids_old"
	IDsNearLimit ConditionCode = "ids_near_limit"
	IDsExhausted ConditionCode = "ids_exhausted" // The server assigns no transaction IDs.
	// MultixactsExhausted means that a statement fails if it locks a row that another transaction has locked too, as
	// foreign key checks may do.
	MultixactsExhausted ConditionCode = "multixacts_exhausted"
)

// These conditions concern the node itself and not its PostgreSQL, so an arbiter reports them too.
const (
	RaftLogUnwritable ConditionCode = "raft_log_unwritable" // directory, error
	RaftLogHangs      ConditionCode = "raft_log_hangs"      // directory
	RaftLogBehind     ConditionCode = "raft_log_behind"
	JobFails          ConditionCode = "job_fails" // Job, error
)

// PreparedRestored means that a primary still has prepared transactions that a point-in-time restore brought back. Its
// argument is the number of prepared transactions in the restored data.
const PreparedRestored ConditionCode = "prepared_restored"

// ForeignData means that an operator has replaced the data directory, in maintenance mode, with that of a different
// database cluster. Its arguments are the directory's system identifier and the group's.
const ForeignData ConditionCode = "foreign_data_directory"

// DataDamaged means that a server is running although its control file or PG_VERSION is unusable. Its argument is the
// error.
const DataDamaged ConditionCode = "data_damaged"

// DataDirPermissions means that PostgreSQL would refuse the owner or the mode of the data directory at its next start.
// Its argument is the error.
const DataDirPermissions ConditionCode = "data_dir_refused"

// These conditions keep a standby from following its primary, or are failures that recur on a primary. A report has at
// most one of them.
const (
	ActionFailed      ConditionCode = "action_failed" // error
	ServerExited      ConditionCode = "server_exited" // message
	StartSlow         ConditionCode = "start_slow"
	MonitoringFails   ConditionCode = "monitoring_fails" // error
	ReplayPaused      ConditionCode = "replay_paused"
	TimelineAbandoned ConditionCode = "timeline_abandoned" // node
	NoArchiveToRead   ConditionCode = "no_archive_to_read"
	ArchiveMissesWAL  ConditionCode = "archive_misses_wal" // LSN, node
)

// These conditions say why a standby does not cascade from its relay. The relay is the standby that the tag
// replicatefrom names.
const (
	RelayUnknown         ConditionCode = "relay_unknown"
	RelayCycle           ConditionCode = "relay_cycle"
	RelaySilent          ConditionCode = "relay_silent"        // relay
	RelayNotStreaming    ConditionCode = "relay_not_streaming" // relay
	RelayFailed          ConditionCode = "relay_failed"        // relay
	DirectForOlderCopy   ConditionCode = "direct_for_older_copy"
	DirectForPromotion   ConditionCode = "direct_for_promotion"
	DirectForStrictGroup ConditionCode = "direct_for_strict_group"
	DirectForSlotSync    ConditionCode = "direct_for_slot_sync"
)

// Conditions of the agent, the sentinel and the archiver.
const (
	// CannotPromote means that the node must not be promoted now. Its arguments are the error, whether a required
	// watchdog has failed, and whether the watchdog's state is unknown.
	CannotPromote ConditionCode = "cannot_promote"

	StartFails        ConditionCode = "start_fails" // PostgreSQL was started more than twice and has not answered.
	WeakFence         ConditionCode = "weak_fence"
	WatchdogEnabled   ConditionCode = "watchdog_enabled" // mode, state, error, cannot be stopped
	WatchdogFailed    ConditionCode = "watchdog_failed"  // mode, state, error, not reported
	ArchiveFailing    ConditionCode = "archive_failing"  // error
	AsideLimitReached ConditionCode = "aside_limit_reached"
)

// Faults are the conditions that make a node unhealthy. A report has at most one of them. Metrics and the REST API
// show these codes.
const (
	FaultDiskHangs    ConditionCode = "disk_hangs" // set if the only sign is processes that do not exit
	FaultReadOnly     ConditionCode = "read_only"  // path, if known
	FaultStopped      ConditionCode = "stopped"
	FaultSessionsHang ConditionCode = "hangs"
	FaultWALHangs     ConditionCode = "wal_hangs"
	FaultNoSpace      ConditionCode = "no_space"
	FaultIOError      ConditionCode = "io_error"   // path, if known
	FaultUnreadable   ConditionCode = "unreadable" // error
	FaultOutOfMemory  ConditionCode = "out_of_memory"
	FaultRefuses      ConditionCode = "refuses"
	FaultShuttingDown ConditionCode = "shutting_down"
	FaultDiskFull     ConditionCode = "disk_full" // path, required megabytes
)

// These lists group the conditions that have the same consequence.
var (
	// Faults lists the conditions that make a node unhealthy.
	Faults = []ConditionCode{
		FaultDiskHangs, FaultReadOnly, FaultStopped, FaultSessionsHang, FaultWALHangs, FaultNoSpace, FaultIOError,
		FaultUnreadable, FaultOutOfMemory, FaultRefuses, FaultShuttingDown, FaultDiskFull,
	}
	// StartBlockers lists the conditions that would make the next start of PostgreSQL fail.
	StartBlockers = []ConditionCode{PreloadLibraryMissing, SharedBuffersTooLarge, DataDamaged, DataDirPermissions}
	// RaftLogFaults lists the conditions in which a node's Raft log does not follow the leader's.
	RaftLogFaults = []ConditionCode{RaftLogUnwritable, RaftLogHangs, RaftLogBehind}
)

// With returns a condition with the given arguments. A zero value, such as false or nil, becomes an empty argument.
func (code ConditionCode) With(args ...any) Condition {
	c := Condition{Code: code}
	for i, arg := range args {
		if arg != nil && !reflect.ValueOf(arg).IsZero() {
			c.Args[i] = formatArgument(arg)
		}
	}
	return c
}

// String returns the code and the arguments, for logs.
func (c Condition) String() string {
	return strings.TrimSpace(string(c.Code) + " " + strings.Join(c.Args[:], " "))
}

// Conditions is a list of the facts, usually problems, that a node reports about itself. The node must always list them
// in the same order. A different order would count as a changed report, and cause a write to the Raft log.
type Conditions []Condition

// Add appends conditions to the list. It skips the zero Condition, which means that there is nothing to report.
func (cs *Conditions) Add(more ...Condition) {
	for _, c := range more {
		if c.Code != "" {
			*cs = append(*cs, c)
		}
	}
}

// Find returns the first condition that has one of the codes, or the zero Condition.
func (cs Conditions) Find(codes ...ConditionCode) Condition {
	for _, c := range cs {
		if slices.Contains(codes, c.Code) {
			return c
		}
	}
	return Condition{}
}

// Has reports whether any condition in the list has one of the codes.
func (cs Conditions) Has(codes ...ConditionCode) bool { return cs.Find(codes...).Code != "" }

// truncate shortens the list to at most maxConditions entries and maxConditionBytes bytes. It first keeps one condition
// for each distinct code, and divides the bytes equally among them. Conditions that repeat a code get only the space
// that remains. Many warnings of one kind therefore cannot displace a condition that affects an election.
func (cs Conditions) truncate() Conditions {
	if cs.countWithinLimits() == len(cs) {
		return cs
	}
	var firsts, repeats Conditions
	for _, c := range cs {
		if len(firsts) < maxConditions && !firsts.Has(c.Code) {
			firsts = append(firsts, c)
		} else {
			repeats = append(repeats, c)
		}
	}
	const overhead = 100 // bytes for the code and the JSON syntax
	for i, c := range firsts {
		firsts[i] = c.truncateArgs(maxConditionBytes/len(firsts) - overhead)
	}
	ranked := append(firsts, repeats...)
	return slices.Clip(ranked[:ranked.countWithinLimits()])
}

// countWithinLimits returns the length of the longest prefix of the list that fits into maxConditions and
// maxConditionBytes.
func (cs Conditions) countWithinLimits() int {
	size := 0
	for i, c := range cs {
		data, _ := json.Marshal(c) // Strings always encode.
		if size += len(data); size > maxConditionBytes || i == maxConditions {
			return i
		}
	}
	return len(cs)
}

// truncateArgs returns the condition with its arguments truncated to at most maxBytes in total.
func (c Condition) truncateArgs(maxBytes int) Condition {
	for i, arg := range c.Args {
		c.Args[i] = textRule{maxBytes: maxBytes / len(c.Args)}.sanitize(arg)
	}
	return c
}
