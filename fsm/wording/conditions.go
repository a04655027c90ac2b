package wording

import (
	"cmp"
	"strings"
	"sync"
	"text/template"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// These fragments occur in several sentences and hints.
const (
	parameterHint = `{{if $1}}'matriarch config show' shows where the parameter is set; correct it with ` +
		`'matriarch config edit'{{else}}correct the parameter in this node's configuration file, and reload the ` +
		`agent{{end}}`
	readOnlyIsOn   = "default_transaction_read_only is on"
	readOnlyInFile = "{{if $3}}{{$3}} has a value that works only on a standby{{else}}" + readOnlyIsOn +
		"{{end}} (set in {{$1}} line {{$2}})"
	reconnectHint   = "{{if $3}} # then reconnect the clients{{end}}"
	psqlCommand     = "matriarch psql --node {node} --"
	reloadOption    = " -c 'SELECT pg_reload_conf()'"
	watchdogUnknown = ": the sentinel has not reported the state of the watchdog"
	libraryMissing  = "clients cannot log in: library {{$1}} in session_preload_libraries is not installed on this host"
	libraryHint     = "); install the library or correct the parameter. A superuser can log in with PGOPTIONS='-c " +
		"session_preload_libraries='"
	oldestIDs = "database {{$1}} has the oldest {{if $2}}multixact{{else}}transaction{{end}} IDs and needs a VACUUM" +
		`{{if $3}}, which is held back by {{if eq $3 "slot"}}replication slot {{$4}}{{else if eq $3 "prepared"}}` +
		`prepared transaction {{printf "%q" $4}}{{else}}the session with process ID {{$4}}{{end}}{{end}}`
	unusedSlot = "slot {{$1}}{{if $2}}, which belongs to a standby,{{end}} is not in use on this server, and "
)

// conditionSentences holds the message for each condition that a node can report. The outer key is the view.ProblemCode
// under which 'matriarch status' lists the condition. Conditions under the empty key are not listed as problems.
//
// Messages and hints are templates of text/template, in which $1 to $4 are the condition's arguments.
var conditionSentences = map[string]map[fsm.AnyCode]string{
	"bad-setting": {
		fsm.ConfigOutdated:   "{{$1}}",
		fsm.ParameterRefused: "PostgreSQL rejects the parameter {{$2}} ({{$3}}): " + parameterHint,
		fsm.ParameterOmitted: `PostgreSQL rejects {{printf "%q" $2}} ({{$3}}), so it is not applied: ` +
			parameterHint,
		fsm.LineRefused: "PostgreSQL rejects {{$1}} line {{or $2 0}}: {{$3}} {{$4}}; correct that line",
		fsm.LinkRoleHasMembers: "the obsolete role matriarch_links has members ({{$1}}), which need a password " +
			"between nodes: for each, run 'matriarch citus set-password ROLE', then REVOKE matriarch_links FROM ROLE",
		fsm.LineDisabled: "{{$1}} line {{$2}} was commented out because PostgreSQL rejects it; correct or " +
			"remove that line",
		fsm.SenderLimitTooLow: "{{$1}} = {{$2}} in the node's configuration file is too low for the standbys, the " +
			"permanent slots and a clone; set it to at least {{$3}}",
		fsm.WALLevelRaised: "wal_level = replica has no effect, because logical replication slot {{$1}} exists; " +
			"drop the slot, or set wal_level to logical",
		fsm.SocketDirUnusable: "directory {{$1}} in unix_socket_directories is skipped when PostgreSQL starts: " +
			"{{$2}}; make it available to PostgreSQL's OS user, or remove it from the parameter",
		fsm.SettingOverridden:     "{{$1}} line {{$2}}: {{$3}} = {{$4}} has no effect: {{whyForbidden $3}}",
		fsm.SessionLibraryMissing: libraryMissing + " (set in {{$2}} line {{$3}}" + libraryHint,
		fsm.RoleLibraryMissing: libraryMissing + ` (set by ALTER{{if or $2 (not $3)}} ROLE {{or $2 "ALL"}}{{end}}` +
			"{{with $3}} DATABASE {{.}}{{end}}" + libraryHint,
		fsm.PreloadLibraryMissing: "PostgreSQL would fail to restart: library {{$1}} in shared_preload_libraries is " +
			"not installed on this host; install it, or correct the parameter",
		fsm.SharedBuffersTooLarge: "PostgreSQL would fail to restart: shared_buffers = {{$1}} (set in {{$2}} line " +
			"{{$3}}) exceeds this host's memory; correct it in that file, or with ALTER SYSTEM",
		fsm.SettingsReverted: "PostgreSQL failed to start with {{$1}}{{with $2}} of revision {{.}}{{end}}{{with " +
			"$3}} ({{.}}){{end}}, and is running with its previous parameters; set another value, or repair the host " +
			"and retry with 'matriarch restart --node'",
		fsm.CollationMismatch: "indexes on text columns may be corrupt on this host: the collation in {{$1}} has " +
			"version {{$2}}, but this host provides version {{$3}}. Install the same system libraries on all hosts. " +
			"If they are already the same, run REINDEX DATABASE and then ALTER DATABASE ... REFRESH COLLATION " +
			"VERSION on the primary",
		fsm.LogCollectorDisabled: "PostgreSQL was started without its logging collector and logs to {{$1}}, because " +
			"{{$2}} cannot write to log_directory: {{$3}}; make the directory writable, and restart PostgreSQL",
		fsm.LogDiskFull: "the disk of PostgreSQL's log_directory is full, so log messages are being lost",
		fsm.LogDiskHangs: "the disk of PostgreSQL's log_directory is not responding, so sessions that write " +
			"a log message block",
		fsm.PIDFileChanged: "postmaster.pid was removed or changed, so PostgreSQL will shut itself down " +
			"within a minute",
	},
	"restart-pending": {fsm.RestartPending: `{{$1}}{{if $4}} {{$2}} -> {{or $3 "its default"}}{{end}}`},
	"read-only": {
		fsm.ReadOnlyByDatabase:    readOnlyIsOn + " (set by ALTER DATABASE {{$1}})",
		fsm.ReadOnlyByRole:        readOnlyIsOn + " (set by ALTER ROLE ALL)",
		fsm.ReadOnlyByFile:        readOnlyInFile,
		fsm.ReadOnlyByAlterSystem: readOnlyInFile,
		fsm.ReadOnlyByParameter:   readOnlyIsOn + ": " + parameterHint,
	},
	"foreign-data": {
		fsm.ForeignData: "the data directory belongs to a different database cluster (system identifier {{$1}} " +
			"instead of {{$2}})",
	},
	"damaged-data": {fsm.DataDamaged: "{{$1}}", fsm.DataDirPermissions: "{{$1}}"},
	"access-rule-invalid": {
		fsm.HBALineInvalid: `{{with $1}}clients that match "{{.}}"{{else}}all clients{{end}} are rejected unless an ` +
			`earlier line allows them, because the line {{printf "%q" $2}} of pg_hba.conf is invalid ({{$3}})`,
		fsm.AdoptedHBAInvalid: "line {{$2}} of {{$1}} is invalid, so PostgreSQL still uses its previous access " +
			"rules, and rejects clients and members that only a newer line allows",
		fsm.IdentFileUnreadable: "could not read pg_ident.conf ({{$1}}), so clients that need a user name map are " +
			"rejected",
		fsm.IdentLineInvalid: "line {{$2}} of {{if $1}}the cluster's ident lines{{else}}pg_ident.conf{{end}} is " +
			"invalid, so clients that need this user name mapping are rejected",
		fsm.MoreAccessRulesFail: "{{$1}} more {{if eq $1 \"1\"}}line is{{else}}lines are{{end}} invalid",
	},
	"clients-fail": {
		fsm.ClientsLockedOut: `{{if $1}}the line {{printf "%q" $1}} of pg_hba.conf{{if $3}}, together with other ` +
			"lines,{{end}} rejects every TCP client that a later line would admit{{else}}no line of pg_hba.conf " +
			"admits an ordinary TCP client{{end}}{{with $2}} to database {{.}}{{end}}{{with $4}} over {{.}}{{end}}" +
			"{{if and $2 (not $1)}}; add a line, or remove an unused database from the setting databases{{end}}",
	},
	"proxy-exposes-trust": {
		fsm.ProxyExposesTrust: `the line {{printf "%q" $1}} of pg_hba.conf lets every client of the proxy on {{$2}} ` +
			"log in without a password",
	},
	"proxy-bypasses-rule": {
		fsm.ProxyBypassesRule: `the line {{printf "%q" $1}} of pg_hba.conf selects clients by address, but every ` +
			"client of the proxy on {{$2}} has that node's address",
	},
	"login": {
		fsm.LoginRefused: "PostgreSQL rejects Matriarch's logins ({{$1}}); as another superuser, run ALTER ROLE " +
			"{{$2}} SUPERUSER LOGIN on the primary. If no superuser can log in, stop PostgreSQL on the primary " +
			"(pg_ctl stop), and Matriarch will repair the roles. If there is no primary, start the host of the last " +
			"primary",
		fsm.SocketRemoved: "the Unix socket {{$1}} was removed: local programs cannot connect through it until " +
			"PostgreSQL is restarted",
	},
	"certificate-expires": {fsm.CertificatesExpire: "{{$1}}"},
	"prepared-restored": {
		fsm.PreparedRestored: "at least one of the prepared transactions that the last restore brought back " +
			"({{$1}} in all) still holds its locks",
	},
	"slots": {
		fsm.SlotNameTaken: "slot {{$1}}: a different slot with this name already exists on this server; if " +
			"no consumer needs that slot, drop it with SQL",
		fsm.SlotResetBlocked: "slot {{$1}}: cannot reset the slot while it is in use; stop its consumer",
		fsm.SlotDatabaseMissing: "slot {{$1}}: its database does not exist; create the database, or run 'matriarch " +
			"slots drop {{$1}}'",
		fsm.SlotCreationWaits: "slot {{$1}}: creation is waiting for open transactions to finish; see " +
			"pg_stat_activity and pg_prepared_xacts",
		fsm.SlotWithoutFailover: "slot {{$1}} does not have the flag failover, so its consumer may skip changes " +
			"after a failover; to set the flag, disable the subscription, run ALTER SUBSCRIPTION ... SET " +
			"(failover = true), and enable it, or see 'matriarch runbook node-warning'",
		fsm.SlotUnreserved:    "slot {{$1}}: the WAL that it needs is about to be removed (max_slot_wal_keep_size)",
		fsm.UnmanagedSlotLost: "slot {{$1}}, which Matriarch does not manage, has lost the WAL that it needs",
		fsm.UnmanagedSlotIdle: "slot {{$1}}, which Matriarch does not manage, is not in use and retains WAL",
		fsm.MoveSlotUnused: "slot {{$1}} retains WAL, but no shard move uses it; if Citus does not drop it within a " +
			"minute, run SELECT pg_drop_replication_slot('{{$1}}')",
		fsm.SlotCopiesMissing: "this standby has no usable copy of replication slot {{$1}}, so a failover to it " +
			"would lose the slot; copying is retried automatically, can take a minute or more, and may have to wait " +
			"until the slot's consumer advances; a standby site gets copies only in a site switchover",
		fsm.SubscriptionsAsync: "a failover may lose rows of subscription {{$1}}, because its commits do not wait " +
			"for a standby; run ALTER SUBSCRIPTION ... SET (synchronous_commit = on)",
	},
	"slot-unsafe": {
		fsm.SlotMissing: "slot {{$1}}: the slot no longer exists on the primary, so its consumer may have missed " +
			"changes; run 'matriarch slots reset {{$1}}', then copy the consumer's data again",
		fsm.SlotLost: "slot {{$1}}: the WAL that it needs has been removed (max_slot_wal_keep_size), so " +
			"its consumer has missed changes; run 'matriarch slots reset {{$1}}', then copy the consumer's data again",
	},
	"slot-retains-wal": {
		fsm.SlotFillsDisk: unusedSlot + "retains at least half as much WAL as there is free disk space",
		fsm.SlotNearLimit: unusedSlot + "retains at least half of max_slot_wal_keep_size, beyond which the slot is " +
			"lost",
		fsm.SlotBlocksVacuum: unusedSlot + "has held back VACUUM for more than autovacuum_freeze_max_age transactions",
	},
	"old-transaction-ids": {fsm.IDsOld: oldestIDs},
	"wraparound-near":     {fsm.IDsNearLimit: oldestIDs},
	"wraparound":          {fsm.IDsExhausted: oldestIDs, fsm.MultixactsExhausted: oldestIDs},
	"raft-log": {
		fsm.RaftLogUnwritable: "could not write to {{$1}}: {{$2}}",
		fsm.RaftLogHangs:      "a write to {{$1}} is not completing: the disk is hung or overloaded",
		fsm.RaftLogBehind:     "the node reaches the Raft leader, but is at least 30 s behind it",
	},
	"job-fails": {fsm.JobFails: "{{describeJob $1}} keeps failing: {{$2}}"},
	"action-fails": {
		fsm.ReplayPaused:    "WAL replay is paused: run SELECT pg_wal_replay_resume() on this standby",
		fsm.ActionFailed:    "{{$1}}",
		fsm.ServerExited:    "PostgreSQL last exited with: {{$1}}",
		fsm.MonitoringFails: "PostgreSQL has started, but the agent's monitoring query fails: {{$1}}",
		fsm.StartSlow: "PostgreSQL has been starting for more than a minute; if its log says that it is " +
			"waiting for WAL, clone the node again with 'matriarch reinit'",
		fsm.TimelineAbandoned: "this delayed standby is on an abandoned timeline, and will be cloned again when its " +
			"replay delay has passed; run 'matriarch reinit {{$1}}' to clone it now",
		fsm.NoArchiveToRead: "the node is tagged nostream, but there is no WAL archive to read from; set 'backup' " +
			"or a restore_command, or remove the tag",
		fsm.ArchiveMissesWAL: "could not restore the WAL after {{$1}} from the archive; check this host's access to " +
			"the repository, and run 'matriarch reinit {{$2}}' if the segment is lost",
	},
	"upstream-unused": {
		fsm.RelayUnknown:      "no standby of the same primary has that name",
		fsm.RelayCycle:        "the replicatefrom tags form a cycle",
		fsm.RelaySilent:       "{{$1}} is not responding",
		fsm.RelayNotStreaming: "{{$1}} is not streaming",
		fsm.RelayFailed:       "{{$1}} sent no WAL at the last attempt; Matriarch will retry later",
		fsm.DirectForOlderCopy: "its data directory was replaced by an older copy, which must first catch up with " +
			"the primary",
		fsm.DirectForPromotion:   "it is about to become the primary",
		fsm.DirectForStrictGroup: "strict synchronous replication needs this standby to acknowledge commits",
		fsm.DirectForSlotSync:    "PostgreSQL can synchronize logical slots only from a primary",
	},
	"cannot-promote": {
		fsm.CannotPromote: "{{if $2}}the required watchdog has failed{{with $1}}: {{.}}{{end}}{{else}}{{$1}}{{end}}" +
			"{{if $3}}" + watchdogUnknown + "{{end}}",
	},
	"weak-fence": {fsm.WeakFence: "PostgreSQL was not started by Matriarch"},
	"watchdog-failed": {
		fsm.WatchdogFailed: "{{$1}}, {{$2}}{{with $3}}: {{.}}{{end}}{{if $4}}" + watchdogUnknown + "{{end}}",
	},
	"archive-failing": {fsm.ArchiveFailing: "{{$1}}"},
	"hook-failed":     {fsm.HookFailed: "the hook {{$1}} failed at its last run"},
	"": {
		fsm.SitePromised: "a site failover was interrupted: withdraw it there with 'matriarch site failover --abort'",
		fsm.WatchdogEnabled: "{{$1}}, {{$2}}{{if $3}}: {{$3}}{{else if $4}}: the watchdog cannot be disarmed " +
			"(nowayout), so the host reboots when the sentinel (fencing process) exits; load the driver with " +
			"nowayout=0{{end}}",
		fsm.OwnPgBackRest: "the parameter archive_command calls pgBackRest{{with $1}} with stanza {{.}}{{end}}",
		fsm.OperatorCertificate: "PostgreSQL presents certificates.cert_file{{if $1}}, which the nodes cannot " +
			"verify{{end}}",
		fsm.SlotCopyOutdated: "the standby has a synchronized copy of a slot that the group no longer has",
		fsm.StartFails:       "PostgreSQL fails to start",
		fsm.AsideLimitReached: "the node has reached the limit on retained former data directories (kept under " +
			"another name when they were replaced)",
	},
	"node-unhealthy": {
		fsm.FaultDiskHangs: "{{if $1}}PostgreSQL processes do not exit: they are blocked on a hung disk, or are " +
			"stopped (SIGSTOP){{else}}the file system of the data directory is not responding; check the disk and " +
			"the kernel log{{end}}",
		fsm.FaultReadOnly: "{{if $1}}the file system of {{$1}} is read-only{{else}}PostgreSQL cannot write to a " +
			"read-only file system{{end}}; check the kernel log, then repair and remount the file system",
		fsm.FaultStopped: "the postmaster is stopped (by SIGSTOP or a debugger) and accepts no new connections; " +
			"send SIGCONT to resume it",
		fsm.FaultSessionsHang: "new connections hang; check for a hung postmaster, a hung disk, or a lock on " +
			"pg_authid or pg_database",
		fsm.FaultWALHangs: "a WAL write is not completing: the disk of pg_wal is hung or overloaded",
		fsm.FaultNoSpace: "PostgreSQL has run out of disk space; free some space on the disks of the data " +
			"directory and pg_wal",
		fsm.FaultIOError: "{{if $1}}the file system of {{$1}} returns{{else}}reading or writing PostgreSQL's " +
			"files fails with{{end}} input/output errors; check the disk and the kernel log",
		fsm.FaultUnreadable: "PostgreSQL cannot read its own files: {{$1}}; check the ownership and permissions of " +
			"the data directory, and the disk",
		fsm.FaultOutOfMemory: "new connections fail because the host is out of memory or processes; check the " +
			"kernel log for the OOM killer, and check what else runs on the host",
		fsm.FaultRefuses: "PostgreSQL refuses connections; see its log for the reason",
		fsm.FaultShuttingDown: "PostgreSQL is in a smart shutdown ('pg_ctl stop -m smart' or SIGTERM): it accepts no " +
			"new connections, and is waiting for existing sessions to end",
		fsm.FaultDiskFull: "the disk of {{$1}} is full or has less than {{$2}} MB free; free some space, because " +
			"PostgreSQL shuts down when it cannot write WAL",
	},
}

// jobPhrases holds the name of each background job, as the subject of a sentence.
var jobPhrases = map[fsm.Job]string{
	fsm.JobAccess:         "checking and repairing Matriarch's database roles",
	fsm.JobArchiveBacklog: "measuring the unarchived WAL",
	fsm.JobArchiveCheck:   "checking the WAL archive",
	fsm.JobArchiveStatus:  "marking WAL files as archived",
	fsm.JobCertificates:   "updating the certificates",
	fsm.JobForecast:       "measuring the age of transaction IDs",
	fsm.JobRaftSnapshot:   "writing a Raft snapshot",
	fsm.JobRaftWatermark:  "recording the applied Raft index",
	fsm.JobProxy:          "forwarding clients through the proxy",
	fsm.JobSlots:          "updating the replication slots",
	fsm.JobSpool:          "fetching WAL from the archive",
}

// conditionHints holds specific advice for some conditions. It replaces the default advice for the condition's kind of
// problem.
var conditionHints = map[fsm.AnyCode]string{
	fsm.ReadOnlyByDatabase: psqlCommand + ` -c 'BEGIN READ WRITE; ALTER DATABASE "{{escape $1}}" RESET ` +
		"default_transaction_read_only; COMMIT'",
	fsm.ReadOnlyByRole: psqlCommand + " -c 'BEGIN READ WRITE; ALTER ROLE ALL RESET default_transaction_read_only; " +
		"COMMIT'",
	fsm.ReadOnlyByFile: "on {node}, remove {{$1}} line {{$2}}, then: " + psqlCommand + reloadOption +
		reconnectHint,
	fsm.ReadOnlyByAlterSystem: psqlCommand + " -c 'ALTER SYSTEM RESET " +
		`{{if $3}}"{{escape $3}}"{{else}}default_transaction_read_only{{end}}'` + reloadOption + reconnectHint,
	fsm.ReadOnlyByParameter: parameterHint,
	fsm.DataDirPermissions:  "on {node}, correct the owner or the mode of the data directory",
}

// ConditionText is the message and the advice that 'matriarch status' shows for a condition, which is a fault that a
// node reports about itself.
type ConditionText struct {
	Problem        string // the view.ProblemCode under which the condition is listed
	Sentence, Hint string
}

// conditionTemplates holds the parsed text templates of the message and the advice for one kind of fault that a node
// can report.
type conditionTemplates struct {
	problem        string
	sentence, hint *template.Template
}

// parsedConditions returns the templates of all conditions, which it parses once. If they were parsed for each
// condition, one node's report could slow down every status request and every metrics scrape.
var parsedConditions = sync.OnceValue(func() map[fsm.ConditionCode]conditionTemplates {
	const arguments = "{{$1 := index . 0}}{{$2 := index . 1}}{{$3 := index . 2}}{{$4 := index . 3}}"
	// escape quotes a name for use as a quoted SQL identifier within a single-quoted shell argument.
	funcs := template.FuncMap{
		"escape": strings.NewReplacer(`"`, `""`, `'`, `'\''`).Replace, "whyForbidden": pgformat.WhyForbidden,
		"describeJob": func(job string) string { return cmp.Or(jobPhrases[fsm.Job(job)], "the job "+job) },
	}
	parse := func(text string) *template.Template {
		return template.Must(template.New("").Funcs(funcs).Parse(arguments + text))
	}
	rows := map[fsm.ConditionCode]conditionTemplates{}
	for problem, sentences := range conditionSentences {
		for code, sentence := range sentences {
			rows[code.Code()] = conditionTemplates{problem, parse(sentence), parse(conditionHints[code])}
		}
	}
	return rows
})

// Condition returns the message and the advice for a condition that a node reports. The condition's arguments are
// inserted as plain text, and are never parsed as templates.
func Condition(c fsm.Condition) ConditionText {
	row, known := parsedConditions()[c.Code]
	if !known { // The report comes from a newer or a compromised node.
		sentence := "the node reports the condition " + string(c.Code) + ", which is unknown to this version"
		return ConditionText{Problem: "bad-setting", Sentence: sentence}
	}
	expand := func(t *template.Template) string {
		var out strings.Builder
		if t.Execute(&out, c.Args) != nil {
			return c.String()
		}
		return out.String()
	}
	return ConditionText{row.problem, expand(row.sentence), expand(row.hint)}
}

// BelongsTo reports whether a fault that a node reports (a condition code) is shown by 'matriarch status' as the given
// kind of problem. The argument problem is a problem code, such as "action-fails".
func BelongsTo(code fsm.ConditionCode, problem string) bool {
	return parsedConditions()[code].problem == problem
}
