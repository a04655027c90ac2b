package wording

import (
	"strings"
	"sync"
	"text/template"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// These fragments occur in several sentences and hints.
const (
	parameterHint = `{{if $1}}'matriarch config show' shows for which servers it is set, and 'matriarch config edit' ` +
		`corrects it{{else}}correct it in this node's configuration, and reload the agent{{end}}`
	readOnlyIsOn    = "default_transaction_read_only is on"
	psqlCommand     = "matriarch psql --node {node} --"
	reloadOption    = " -c 'SELECT pg_reload_conf()'"
	watchdogUnknown = ": the sentinel has not reported its watchdog"
	libraryMissing  = "clients cannot log in: session_preload_libraries names {{$1}}, which this host does not have"
	libraryHint     = ": correct it there; PGOPTIONS='-c session_preload_libraries=' lets a superuser in"
)

// conditionSentences holds the message for each condition that a node can report. The outer key is the view.ProblemCode
// under which 'matriarch status' lists the condition. Conditions under the empty key are not listed as problems.
//
// Messages and hints are templates of text/template, in which $1 to $4 are the condition's arguments.
var conditionSentences = map[string]map[fsm.ConditionCode]string{
	"bad-setting": {
		fsm.ConfigOutdated:   "{{$1}}",
		fsm.ParameterRefused: "PostgreSQL refuses the parameter {{$2}} ({{$3}}): " + parameterHint,
		fsm.ParameterOmitted: `PostgreSQL refuses {{printf "%q" $2}} ({{$3}}), which is left out: ` + parameterHint,
		fsm.LineRefused:      "PostgreSQL refuses {{$1}} line {{or $2 0}}: {{$3}} {{$4}}: correct it",
		fsm.LineDisabled: "{{$1}} line {{$2}} was turned into a comment, as PostgreSQL refuses it: correct it or " +
			"remove it",
		fsm.SettingOverridden:     "{{$1}} line {{$2}}: {{$3}} = {{$4}} is not in force: {{whyForbidden $3}}",
		fsm.SessionLibraryMissing: libraryMissing + ", by {{$2}} line {{$3}}" + libraryHint,
		fsm.RoleLibraryMissing: libraryMissing + `, by ALTER{{if or $2 (not $3)}} ROLE {{or $2 "ALL"}}{{end}}` +
			"{{with $3}} DATABASE {{.}}{{end}}" + libraryHint,
		fsm.PreloadLibraryMissing: "PostgreSQL would not start again: shared_preload_libraries names {{$1}}, which " +
			"this host does not have: install it, or correct the setting",
		fsm.SharedBuffersTooLarge: "PostgreSQL would not start again: shared_buffers = {{$1}}, by {{$2}} line " +
			"{{$3}}, is more memory than this host has: correct it there, or by ALTER SYSTEM",
		fsm.SettingsReverted: "PostgreSQL did not start with {{$1}}{{with $2}} of revision {{.}}{{end}}{{with $3}} " +
			"({{.}}){{end}}, and runs with its previous settings: set another value; after a repair of the host " +
			"'matriarch restart --node' tries this one again",
		fsm.CollationMismatch: "indexes on text may be wrong on this host: the collation in {{$1}} is of version " +
			"{{$2}}, and this host has {{$3}}. Install the same system libraries on all hosts; where they are the " +
			"same, REINDEX DATABASE and then ALTER DATABASE ... REFRESH COLLATION VERSION on the primary",
		fsm.LogCollectorDisabled: "PostgreSQL was started without its logging collector and logs to {{$1}}, as " +
			"{{$2}} cannot write to log_directory: {{$3}}: fix that, and restart it",
		fsm.LogDiskFull: "the disk of PostgreSQL's log (log_directory) is full: lines get lost",
		fsm.LogDiskHangs: "the disk of PostgreSQL's log (log_directory) does not answer: sessions that log " +
			"something wait for it",
		fsm.PIDFileChanged: "its postmaster.pid was removed or changed: PostgreSQL stops itself within a minute",
	},
	"restart-pending": {fsm.RestartPending: `{{$1}}{{if $4}} {{$2}} -> {{or $3 "its default"}}{{end}}`},
	"read-only": {
		fsm.ReadOnlyByDatabase:    readOnlyIsOn + " by ALTER DATABASE {{$1}}",
		fsm.ReadOnlyByRole:        readOnlyIsOn + " by ALTER ROLE ALL",
		fsm.ReadOnlyByFile:        readOnlyIsOn + " by {{$1}} line {{$2}}",
		fsm.ReadOnlyByAlterSystem: readOnlyIsOn + " by {{$1}} line {{$2}}",
		fsm.ReadOnlyByParameter:   readOnlyIsOn + ": " + parameterHint,
	},
	"access-rule-invalid": {
		fsm.HBALineInvalid: `{{with $1}}clients that match "{{.}}"{{else}}all clients{{end}} are rejected unless an ` +
			`earlier line admits them, because the line {{printf "%q" $2}} of pg_hba.conf does not load ({{$3}})`,
		fsm.AdoptedHBAInvalid: "PostgreSQL keeps its former rules, and clients and members that only a newer line " +
			"admits are rejected, because line {{$2}} of {{$1}} does not load",
		fsm.IdentFileUnreadable: "clients that need a map of pg_ident.conf are rejected, because the file cannot be " +
			"read ({{$1}})",
		fsm.IdentLineInvalid: "clients that need the mapping in line {{$2}} of {{if $1}}the cluster's ident " +
			"lines{{else}}pg_ident.conf{{end}} are rejected, because it does not load",
		fsm.MoreAccessRulesFail: "{{$1}} more lines do not load",
	},
	"proxy-exposes-trust": {
		fsm.ProxyExposesTrust: `the line {{printf "%q" $1}} of pg_hba.conf lets every client of the proxy on {{$2}} ` +
			"log in without a password",
	},
	"login": {
		fsm.LoginRefused: "PostgreSQL refuses Matriarch's logins ({{$1}}): as another superuser run ALTER ROLE " +
			"{{$2}} SUPERUSER LOGIN on the primary. If no superuser can log in, stop PostgreSQL on the primary " +
			"(pg_ctl stop): Matriarch repairs the roles. If the group has no primary, start the host of the last one",
		fsm.SocketRemoved: "its Unix socket {{$1}} was removed: programs on this host cannot log in through it " +
			"until PostgreSQL is restarted",
	},
	"certificate-expires": {fsm.CertificatesExpire: "{{$1}}"},
	"slots": {
		fsm.SlotNameTaken:    "slot {{$1}}: another slot has this name here: drop it, or give this one another name",
		fsm.SlotResetBlocked: "slot {{$1}}: it cannot be reset while it is in use: stop its consumer",
		fsm.SlotDatabaseMissing: "slot {{$1}}: its database does not exist: create the database, or run 'matriarch " +
			"slots drop {{$1}}'",
		fsm.SlotMissing: "slot {{$1}}: it did not get here before the failover or restore, or was dropped with SQL: " +
			"its consumer may have missed changes; run 'matriarch slots reset {{$1}}', then copy the consumer's " +
			"data again",
		fsm.SlotLost: "slot {{$1}}: the WAL that it needs is gone (max_slot_wal_keep_size): its consumer lacks " +
			"changes; have the consumer begin again, then 'matriarch slots reset {{$1}}'",
		fsm.SlotCreationWaits: "slot {{$1}}: it is created once all transactions that are open now have ended: see " +
			"pg_stat_activity and pg_prepared_xacts",
		fsm.SlotWithoutFailover: "slot {{$1}}: it was not made as a failover slot and will not survive a failover: " +
			"drop it, so that it is made as one",
		fsm.SlotUnreserved:    "slot {{$1}}: the WAL that it needs is about to be removed (max_slot_wal_keep_size)",
		fsm.UnmanagedSlotLost: "slot {{$1}}, which Matriarch does not manage, has lost the WAL that it needs",
		fsm.UnmanagedSlotIdle: "slot {{$1}}, which Matriarch does not manage, is not in use and keeps WAL",
		fsm.SlotCopiesMissing: "it has no complete copy of {{$1}} yet: a slot that is not copied does not survive a " +
			"failover to it, and a copy may have to wait until the slot's consumer advances",
		fsm.SubscriptionsAsync: "a failover may lose rows of subscription {{$1}}, as they do not wait for a " +
			"standby: ALTER SUBSCRIPTION ... SET (synchronous_commit = on)",
	},
	"action-fails": {
		fsm.ActionFailed: "{{$1}}",
		fsm.ServerExited: "PostgreSQL last ended with: {{$1}}",
		fsm.StartSlow: "it has been starting for more than a minute: 'matriarch reinit' clones it, if its log says " +
			"that it waits for WAL",
		fsm.TimelineAbandoned: "it is on an abandoned timeline, and clones when its delay has run out; 'matriarch " +
			"reinit {{$1}}' clones it now",
		fsm.NoArchiveToRead: "it is tagged nostream, and there is no WAL archive to read: set 'backup' or a " +
			"restore_command, or remove the tag",
		fsm.ArchiveMissesWAL: "the archive does not deliver the WAL after {{$1}}: check this host's access to the " +
			"repository; if the segment is lost, run 'matriarch reinit {{$2}}'",
	},
	"upstream-unused": {
		fsm.RelayUnknown:         "group {{or $1 0}} has no member of that name",
		fsm.RelayCycle:           "the replicatefrom tags form a cycle",
		fsm.RelaySilent:          "{{$1}} is silent",
		fsm.RelayNotStreaming:    "{{$1}} does not stream",
		fsm.RelayFailed:          "{{$1}} sent no WAL at the last attempt, which is repeated later",
		fsm.DirectForOlderCopy:   "its data directory is an older copy, which has to catch up with the primary first",
		fsm.DirectForPromotion:   "it is about to become the primary",
		fsm.DirectForStrictGroup: "the group is strict and needs it to confirm commits",
		fsm.DirectForSlotSync:    "PostgreSQL synchronizes logical slots from a primary only",
	},
	"cannot-promote": {
		fsm.CannotPromote: "{{if $2}}watchdog is required, and failed{{with $1}}: {{.}}{{end}}{{else}}{{$1}}{{end}}" +
			"{{if $3}}" + watchdogUnknown + "{{end}}",
	},
	"weak-fence": {fsm.WeakFence: "Matriarch did not start its PostgreSQL"},
	"watchdog-failed": {
		fsm.WatchdogFailed: "{{$1}}, {{$2}}{{with $3}}: {{.}}{{end}}{{if $4}}" + watchdogUnknown + "{{end}}",
	},
	"archive-failing": {fsm.ArchiveFailing: "{{$1}}"},
	"": {
		fsm.WatchdogEnabled: "{{$1}}, {{$2}}{{if $3}}: {{$3}}{{else if $4}}: it cannot be stopped (nowayout): the " +
			"machine is reset when the sentinel ends; load its driver with nowayout=0{{end}}",
		fsm.StartFails:        "its PostgreSQL does not start",
		fsm.AsideLimitReached: "it keeps as many data directories aside as it may",
	},
	"node-unhealthy": {
		fsm.FaultDiskHangs: "{{if $1}}PostgreSQL processes do not exit: they wait for a disk that hangs, or are " +
			"stopped (SIGSTOP){{else}}the file system of its data directory does not answer: look at the disk and " +
			"at the kernel's log{{end}}",
		fsm.FaultReadOnly: "{{if $1}}the file system of {{$1}} is read-only{{else}}it writes to a read-only file " +
			"system{{end}}: look at the kernel's log, repair it and mount it again",
		fsm.FaultStopped: "its postmaster is stopped (SIGSTOP, or a debugger) and takes no new session: SIGCONT " +
			"lets it go on",
		fsm.FaultSessionsHang: "new sessions get no answer: look for a postmaster that hangs, a disk that hangs, or " +
			"a lock on pg_authid or pg_database",
		fsm.FaultWALHangs: "a WAL write does not finish: the disk of pg_wal hangs or is overloaded",
		fsm.FaultNoSpace:  "it finds no space to write: free some on the disks of the data directory and of pg_wal",
		fsm.FaultIOError: "{{if $1}}the file system of {{$1}} answers{{else}}reading or writing its files " +
			"fails{{end}} with input/output errors: look at the disk and at the kernel's log",
		fsm.FaultOutOfMemory: "new sessions fail for want of memory or processes: look at the kernel's log for the " +
			"OOM killer and at what else runs on the host",
		fsm.FaultRefuses: "it refuses sessions: its own log has the reason",
		fsm.FaultShuttingDown: "it is shutting down, takes no new session, and waits for the present ones to end, " +
			"as 'pg_ctl stop -m smart' or SIGTERM asks it to",
		fsm.FaultDiskFull: "the disk of {{$1}} is full, or has less than {{$2}} MB left: make room, PostgreSQL ends " +
			"when it finds none for its WAL",
	},
}

// conditionHints holds specific advice for some conditions. It replaces the default advice for the condition's kind of
// problem.
var conditionHints = map[fsm.ConditionCode]string{
	fsm.ReadOnlyByDatabase: psqlCommand + ` -c 'BEGIN READ WRITE; ALTER DATABASE "{{escape $1}}" RESET ` +
		"default_transaction_read_only; COMMIT'",
	fsm.ReadOnlyByRole: psqlCommand + " -c 'BEGIN READ WRITE; ALTER ROLE ALL RESET default_transaction_read_only; " +
		"COMMIT'",
	fsm.ReadOnlyByFile:        "on {node}, remove {{$1}} line {{$2}}, then: " + psqlCommand + reloadOption,
	fsm.ReadOnlyByAlterSystem: psqlCommand + " -c 'ALTER SYSTEM RESET default_transaction_read_only'" + reloadOption,
	fsm.ReadOnlyByParameter:   parameterHint,
}

// ConditionText is the message and the advice that 'matriarch status' shows for a condition that a node reports.
type ConditionText struct {
	Problem        string // the view.ProblemCode under which the condition is listed
	Sentence, Hint string
}

// conditionTemplates are the parsed sentence and hint of a condition.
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
		"escape": strings.NewReplacer(`"`, `""`, `'`, `'\''`).Replace, "whyForbidden": pgconf.WhyForbidden,
	}
	parse := func(text string) *template.Template {
		return template.Must(template.New("").Funcs(funcs).Parse(arguments + text))
	}
	rows := map[fsm.ConditionCode]conditionTemplates{}
	for problem, sentences := range conditionSentences {
		for code, sentence := range sentences {
			rows[code] = conditionTemplates{problem, parse(sentence), parse(conditionHints[code])}
		}
	}
	return rows
})

// Condition returns the message and the advice for a condition that a node reports. The condition's arguments are
// inserted as plain text, and are never parsed as templates.
func Condition(c fsm.Condition) ConditionText {
	row, known := parsedConditions()[c.Code]
	if !known { // The report comes from a newer or a compromised node.
		sentence := "it reports the condition " + string(c.Code) + ", which this version does not know"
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

// BelongsTo reports whether 'matriarch status' lists conditions with the given code under the given view.ProblemCode.
func BelongsTo(code fsm.ConditionCode, problem string) bool {
	return conditionSentences[problem][code] != ""
}
