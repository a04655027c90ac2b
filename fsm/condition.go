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

// ConditionCode identifies the kind of a Condition. A condition without arguments is declared with this type. The
// others are declared with Code1 to Code4, and the comment of each says what its arguments mean.
type ConditionCode string

// Code1 is the code of a condition that has one argument, of the type A.
type Code1[A any] ConditionCode

// Code2 is like Code1, for two arguments.
type Code2[A, B any] ConditionCode

// Code3 is like Code1, for three arguments.
type Code3[A, B, C any] ConditionCode

// Code4 is like Code1, for four arguments.
type Code4[A, B, C, D any] ConditionCode

// AnyCode is the code of a condition with any number of arguments. Compare it with Condition.Is, because it never
// equals a ConditionCode if it has arguments.
type AnyCode interface{ Code() ConditionCode }

// Conditions of PostgreSQL's settings. The argument "from cluster" is set if the parameter comes from the cluster's
// settings, and empty if it comes from the node's file.
const (
	ConfigOutdated        = Code1[error]("config_outdated")                          // error
	ParameterRefused      = Code3[bool, string, string]("parameter_refused")         // from cluster, parameter, message
	ParameterOmitted      = Code3[bool, string, string]("parameter_omitted")         // from cluster, parameter, message
	LineRefused           = Code4[string, int, string, string]("line_refused")       // file, line, parameter, message
	LineDisabled          = Code2[string, int]("line_disabled")                      // file, line
	LinkRoleHasMembers    = Code1[string]("link_role_has_members")                   // roles
	SettingOverridden     = Code4[string, int, string, string]("setting_overridden") // file, line, parameter, value
	SenderLimitTooLow     = Code3[string, int, int]("sender_limit_too_low")          // parameter, value, required value
	WALLevelRaised        = Code1[string]("wal_level_raised")                        // logical slot
	SocketDirUnusable     = Code2[int, error]("socket_dir_unusable")                 // position in the list, reason
	SessionLibraryMissing = Code3[string, string, int]("session_library_missing")    // libraries, file, line
	RoleLibraryMissing    = Code3[string, string, string]("role_library_missing")    // libraries, role, database if any
	PreloadLibraryMissing = Code1[string]("preload_library_missing")                 // libraries
	SharedBuffersTooLarge = Code3[string, string, int]("shared_buffers_too_large")   // value, file, line
	SettingsReverted      = Code3[string, uint64, string]("settings_reverted")       // settings, revision, message
	CollationMismatch     = Code3[string, string, string]("collation_mismatch")      // databases, old and new version
	LogCollectorDisabled  = Code3[string, string, error]("log_collector_disabled")   // log file, account, error
	LogDiskFull           = ConditionCode("log_disk_full")
	LogDiskHangs          = ConditionCode("log_disk_hangs")
	PIDFileChanged        = ConditionCode("pid_file_changed")

	// The arguments of RestartPending are the parameter, its value, its pending value, and whether they are visible.
	RestartPending = Code4[string, string, string, bool]("restart_pending")
)

// These conditions say where default_transaction_read_only is switched on. If a condition names a parameter, that
// parameter instead makes Citus read from standbys.
const (
	ReadOnlyByDatabase    = Code1[string]("read_only_by_database") // database
	ReadOnlyByRole        = ConditionCode("read_only_by_role")
	ReadOnlyByFile        = Code3[string, int, string]("read_only_by_file")         // file, line, parameter
	ReadOnlyByAlterSystem = Code3[string, int, string]("read_only_by_alter_system") // file, line, parameter
	ReadOnlyByParameter   = Code1[bool]("read_only_by_parameter")                   // from cluster

	OwnPgBackRest = Code1[string]("own_pgbackrest") // the stanza in the operator's archive_command; empty if unknown
)

// These conditions concern client authentication and connections to PostgreSQL.
const (
	HBALineInvalid      = Code3[string, string, error]("hba_line_invalid") // clients (empty: all), line, error
	AdoptedHBAInvalid   = Code2[string, int]("adopted_hba_invalid")        // file, line
	IdentFileUnreadable = Code1[error]("ident_file_unreadable")            // error
	IdentLineInvalid    = Code2[bool, int]("ident_line_invalid")           // from cluster, line
	MoreAccessRulesFail = Code1[int]("more_access_rules_fail")             // number of lines
	ProxyExposesTrust   = Code2[string, string]("proxy_exposes_trust")     // line, node of the proxy
	ProxyBypassesRule   = Code2[string, string]("proxy_bypasses_rule")     // line, node of the proxy
	LoginRefused        = Code2[string, string]("login_refused")           // message, superuser
	SocketRemoved       = Code1[string]("socket_removed")                  // path
	CertificatesExpire  = Code1[string]("certificates_expire")             // certificates
	OperatorCertificate = Code1[bool]("operator_certificate")              // the nodes cannot verify it

	// The arguments of ClientsLockedOut are the line, the database, whether other lines reject too, and the IP family.
	ClientsLockedOut = Code4[string, string, bool, string]("clients_locked_out")
)

// Conditions of replication slots and subscriptions.
const (
	SlotNameTaken       = Code1[string]("slot_name_taken")       // slot
	SlotResetBlocked    = Code1[string]("slot_reset_blocked")    // slot
	SlotDatabaseMissing = Code1[string]("slot_database_missing") // slot
	SlotMissing         = Code1[string]("slot_missing")          // slot
	SlotLost            = Code1[string]("slot_lost")             // slot
	SlotCreationWaits   = Code1[string]("slot_creation_waits")   // slot
	SlotWithoutFailover = Code1[string]("slot_without_failover") // slot
	SlotUnreserved      = Code1[string]("slot_unreserved")       // slot
	UnmanagedSlotLost   = Code1[string]("unmanaged_slot_lost")   // slot
	MoveSlotUnused      = Code1[string]("move_slot_unused")      // slot
	UnmanagedSlotIdle   = Code1[string]("unmanaged_slot_idle")   // slot
	SlotCopyOutdated    = ConditionCode("slot_copy_outdated")
	SlotCopiesMissing   = Code1[string]("slot_copies_missing") // slots
	SubscriptionsAsync  = Code1[string]("subscriptions_async") // subscriptions
)

// These conditions mean that a replication slot without a consumer endangers the server, or will be lost. Their
// arguments are the slot, and whether it belongs to a member.
const (
	SlotFillsDisk    = Code2[string, bool]("slot_fills_disk")
	SlotNearLimit    = Code2[string, bool]("slot_near_limit")
	SlotBlocksVacuum = Code2[string, bool]("slot_blocks_vacuum")
)

// WraparoundCode is the code of a stage of a wraparound. Its arguments are the oldest database, whether the IDs are
// multixact IDs, and the kind and name of the object that blocks VACUUM, if one is known.
type WraparoundCode = Code4[string, bool, string, string]

// These conditions are the stages of a wraparound on a primary.
const (
	IDsOld       = WraparoundCode("ids_old")
	IDsNearLimit = WraparoundCode("ids_near_limit")
	IDsExhausted = WraparoundCode("ids_exhausted") // The server assigns no transaction IDs.
	// MultixactsExhausted means that a statement fails if it locks a row that another transaction has locked too, as
	// foreign key checks may do.
	MultixactsExhausted = WraparoundCode("multixacts_exhausted")
)

// These conditions concern the node itself and not its PostgreSQL, so an arbiter reports them too.
const (
	RaftLogUnwritable = Code2[string, error]("raft_log_unwritable") // directory, error
	RaftLogHangs      = Code1[string]("raft_log_hangs")             // directory
	RaftLogBehind     = ConditionCode("raft_log_behind")
	JobFails          = Code2[Job, error]("job_fails") // Job, error
)

// PreparedRestored means that a primary still has prepared transactions that a point-in-time restore brought back. Its
// argument is the number of prepared transactions in the restored data.
const PreparedRestored = Code1[int]("prepared_restored")

// ForeignData means that an operator has replaced the data directory, in maintenance mode, with that of a different
// database cluster. Its arguments are the directory's system identifier and the group's.
const ForeignData = Code2[string, string]("foreign_data_directory")

// DataDamaged means that a server is running although its control file or PG_VERSION is unusable. Its argument is the
// error.
const DataDamaged = Code1[string]("data_damaged")

// DataDirPermissions means that PostgreSQL would refuse the owner or the mode of the data directory at its next start.
// Its argument is the error.
const DataDirPermissions = Code1[error]("data_dir_refused")

// These conditions keep a standby from following its primary, or are failures that recur on a primary. A report has at
// most one of them.
const (
	ActionFailed      = Code1[string]("action_failed") // error
	ServerExited      = Code1[string]("server_exited") // message
	StartSlow         = ConditionCode("start_slow")
	MonitoringFails   = Code1[string]("monitoring_fails") // error
	ReplayPaused      = ConditionCode("replay_paused")
	TimelineAbandoned = Code1[string]("timeline_abandoned") // node
	NoArchiveToRead   = ConditionCode("no_archive_to_read")
	ArchiveMissesWAL  = Code2[LSN, string]("archive_misses_wal") // LSN, node
)

// SitePromised means that a node has consented to a site failover which has not taken effect.
const SitePromised = ConditionCode("site_promised")

// These conditions say why a standby does not cascade from its relay. The relay is the standby that the tag
// replicatefrom names.
const (
	RelayUnknown         = ConditionCode("relay_unknown")
	RelayCycle           = ConditionCode("relay_cycle")
	RelaySilent          = Code1[string]("relay_silent")        // relay
	RelayNotStreaming    = Code1[string]("relay_not_streaming") // relay
	RelayFailed          = Code1[string]("relay_failed")        // relay
	DirectForOlderCopy   = ConditionCode("direct_for_older_copy")
	DirectForPromotion   = ConditionCode("direct_for_promotion")
	DirectForStrictGroup = ConditionCode("direct_for_strict_group")
	DirectForSlotSync    = ConditionCode("direct_for_slot_sync")
)

// Conditions of the agent, the sentinel and the archiver.
const (
	// CannotPromote means that the node must not be promoted now. Its arguments are the error, whether a required
	// watchdog has failed, and whether the watchdog's state is unknown.
	CannotPromote = Code3[string, bool, bool]("cannot_promote")

	StartFails        = ConditionCode("start_fails") // PostgreSQL was started more than twice and has not answered.
	WeakFence         = ConditionCode("weak_fence")
	WatchdogEnabled   = Code4[string, string, string, bool]("watchdog_enabled") // mode, state, error, cannot be stopped
	WatchdogFailed    = Code4[string, string, string, bool]("watchdog_failed")  // mode, state, error, not reported
	ArchiveFailing    = Code1[string]("archive_failing")                        // error
	AsideLimitReached = ConditionCode("aside_limit_reached")
	HookFailed        = Code1[string]("hook_failed") // hook
)

// Faults are the conditions that make a node unhealthy. A report has at most one of them. Metrics and the REST API
// show these codes.
const (
	FaultDiskHangs    = Code1[bool]("disk_hangs")  // set if the only sign is processes that do not exit
	FaultReadOnly     = Code1[string]("read_only") // path, if known
	FaultStopped      = ConditionCode("stopped")
	FaultSessionsHang = ConditionCode("hangs")
	FaultWALHangs     = ConditionCode("wal_hangs")
	FaultNoSpace      = ConditionCode("no_space")
	FaultIOError      = Code1[string]("io_error")   // path, if known
	FaultUnreadable   = Code1[string]("unreadable") // error
	FaultOutOfMemory  = ConditionCode("out_of_memory")
	FaultRefuses      = ConditionCode("refuses")
	FaultShuttingDown = ConditionCode("shutting_down")
	FaultDiskFull     = Code2[string, int64]("disk_full") // path, required megabytes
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

// Code implements AnyCode.
func (code ConditionCode) Code() ConditionCode { return code }

// Code implements AnyCode.
func (code Code1[A]) Code() ConditionCode { return ConditionCode(code) }

// Code implements AnyCode.
func (code Code2[A, B]) Code() ConditionCode { return ConditionCode(code) }

// Code implements AnyCode.
func (code Code3[A, B, C]) Code() ConditionCode { return ConditionCode(code) }

// Code implements AnyCode.
func (code Code4[A, B, C, D]) Code() ConditionCode { return ConditionCode(code) }

// With returns the condition, which has no arguments.
func (code ConditionCode) With() Condition { return Condition{Code: code} }

// With returns the condition with its argument.
func (code Code1[A]) With(a A) Condition { return newCondition(code.Code(), a) }

// With returns the condition with its arguments.
func (code Code2[A, B]) With(a A, b B) Condition { return newCondition(code.Code(), a, b) }

// With returns the condition with its arguments.
func (code Code3[A, B, C]) With(a A, b B, c C) Condition { return newCondition(code.Code(), a, b, c) }

// With returns the condition with its arguments.
func (code Code4[A, B, C, D]) With(a A, b B, c C, d D) Condition {
	return newCondition(code.Code(), a, b, c, d)
}

// newCondition formats the arguments of a condition. A zero value, such as false or nil, becomes an empty argument.
func newCondition(code ConditionCode, args ...any) Condition {
	c := Condition{Code: code}
	for i, arg := range args {
		if arg != nil && !reflect.ValueOf(arg).IsZero() {
			c.Args[i] = formatArgument(arg)
		}
	}
	return c
}

// Is reports whether the condition has one of the codes.
func (c Condition) Is(codes ...AnyCode) bool {
	return slices.ContainsFunc(codes, func(code AnyCode) bool { return code.Code() == c.Code })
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
func (cs Conditions) Find(codes ...AnyCode) Condition {
	for _, c := range cs {
		if c.Is(codes...) {
			return c
		}
	}
	return Condition{}
}

// Has reports whether any condition in the list has one of the codes.
func (cs Conditions) Has(codes ...AnyCode) bool { return cs.Find(codes...).Code != "" }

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
