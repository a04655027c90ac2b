package view

import (
	"cmp"
	"slices"
	"strings"
	"text/template"

	"matriarch/fsm"
)

// conditionRow says how one condition is shown. The sentence and the hint are templates of text/template, in which $1
// to $4 are the condition's arguments.
type conditionRow struct {
	problem  string // a code of ProblemKinds, which has the severity; empty if status does not list the condition
	sentence string
	hint     string // replaces ProblemKind.Next, unless it is empty
}

// These fragments occur in several rows.
const (
	parameterHint = `{{if $1}}'matriarch config show' shows for which servers it is set, and 'matriarch config edit' ` +
		`corrects it{{else}}correct it in this node's configuration, and reload the agent{{end}}`
	readOnlyIsOn     = "default_transaction_read_only is on"
	psqlCommand      = "matriarch psql --node {node} --"
	reloadOption     = " -c 'SELECT pg_reload_conf()'"
	watchdogSentence = "{{$1}}, {{$2}}{{with $3}}: {{.}}{{end}}"
)

// conditionRows has a row for every fsm.ConditionCode.
var conditionRows = map[fsm.ConditionCode]conditionRow{
	fsm.ConfigOutdated: {"bad-setting", "{{$1}}", ""},
	fsm.ParameterRefused: {
		"bad-setting", "PostgreSQL refuses the parameter {{$2}} ({{$3}}): " + parameterHint, "",
	},
	fsm.ParameterOmitted: {
		"bad-setting", `PostgreSQL refuses {{printf "%q" $2}} ({{$3}}), which is left out: ` + parameterHint, "",
	},
	fsm.LineRefused: {
		"bad-setting", "PostgreSQL refuses {{$1}} line {{or $2 0}}: {{$3}} {{$4}}: correct it", "",
	},
	fsm.LineDisabled: {
		"bad-setting", "{{$1}} line {{$2}} was turned into a comment, as PostgreSQL refuses it: correct it or " +
			"remove it", "",
	},
	fsm.SettingOverridden: {"bad-setting", "{{$1}}: {{$2}} = {{$3}} is not in force: {{$4}}", ""},
	fsm.SessionLibraryMissing: {
		"bad-setting", "clients cannot log in: session_preload_libraries names {{$1}}, which this host does not " +
			"have, by {{$2}}: correct it there; PGOPTIONS='-c session_preload_libraries=' lets a superuser in", "",
	},
	fsm.PreloadLibraryMissing: {
		"bad-setting", "PostgreSQL would not start again: shared_preload_libraries names {{$1}}, which this host " +
			"does not have: install it, or correct the setting", "",
	},
	fsm.SharedBuffersTooLarge: {
		"bad-setting", "PostgreSQL would not start again: shared_buffers = {{$1}}, by {{$2}}, is more memory " +
			"than this host has: correct it there, or by ALTER SYSTEM", "",
	},
	fsm.SettingsReverted: {
		"bad-setting", "PostgreSQL did not start with {{$1}}{{with $2}} of revision {{.}}{{end}}{{with $3}} " +
			"({{.}}){{end}}, and runs with its previous settings: set another value; after a repair of the host " +
			"'matriarch restart --node' tries this one again", "",
	},
	fsm.CollationMismatch: {
		"bad-setting", "indexes on text may be wrong on this host: the collation in {{$1}} is of version {{$2}}, " +
			"and this host has {{$3}}. Install the same system libraries on all hosts; where they are the same, " +
			"REINDEX DATABASE and then ALTER DATABASE ... REFRESH COLLATION VERSION on the primary", "",
	},
	fsm.LogCollectorDisabled: {
		"bad-setting", "PostgreSQL was started without its logging collector and logs to {{$1}}, as {{$2}} " +
			"cannot write to log_directory: {{$3}}: fix that, and restart it", "",
	},
	fsm.LogDiskFull: {
		"bad-setting", "the disk of PostgreSQL's log (log_directory) is full: lines get lost", "",
	},
	fsm.LogDiskHangs: {
		"bad-setting", "the disk of PostgreSQL's log (log_directory) does not answer: sessions that log " +
			"something wait for it", "",
	},
	fsm.PIDFileChanged: {
		"bad-setting", "its postmaster.pid was removed or changed: PostgreSQL stops itself within a minute", "",
	},

	fsm.RestartPending: {
		"restart-pending", `{{$1}}{{if $4}} {{$2}} -> {{or $3 "its default"}}{{end}}`, "",
	},

	fsm.ReadOnlyByDatabase: {
		"read-only", readOnlyIsOn + " by ALTER DATABASE {{$1}}",
		psqlCommand + ` -c 'BEGIN READ WRITE; ALTER DATABASE "{{escape $1}}" RESET ` +
			"default_transaction_read_only; COMMIT'",
	},
	fsm.ReadOnlyByRole: {
		"read-only", readOnlyIsOn + " by ALTER ROLE ALL",
		psqlCommand + " -c 'BEGIN READ WRITE; ALTER ROLE ALL RESET default_transaction_read_only; COMMIT'",
	},
	fsm.ReadOnlyByFile: {
		"read-only", readOnlyIsOn + " by {{$1}} line {{$2}}",
		"on {node}, remove {{$1}} line {{$2}}, then: " + psqlCommand + reloadOption,
	},
	fsm.ReadOnlyByAlterSystem: {
		"read-only", readOnlyIsOn + " by {{$1}} line {{$2}}",
		psqlCommand + " -c 'ALTER SYSTEM RESET default_transaction_read_only'" + reloadOption,
	},
	fsm.ReadOnlyByParameter: {"read-only", readOnlyIsOn + ": " + parameterHint, parameterHint},

	fsm.HBALineInvalid: {
		"access-rule-invalid", `{{with $1}}clients that match "{{.}}"{{else}}all clients{{end}} are rejected ` +
			`unless an earlier line admits them, because the line {{printf "%q" $2}} of pg_hba.conf does not load ` +
			"({{$3}})", "",
	},
	fsm.AdoptedHBAInvalid: {
		"access-rule-invalid", "PostgreSQL keeps its former rules, and clients and members that only a newer " +
			"line admits are rejected, because line {{$2}} of {{$1}} does not load", "",
	},
	fsm.IdentFileUnreadable: {
		"access-rule-invalid", "clients that need a map of pg_ident.conf are rejected, because the file cannot " +
			"be read ({{$1}})", "",
	},
	fsm.IdentLineInvalid: {
		"access-rule-invalid", "clients that need the mapping in line {{$2}} of {{if $1}}the cluster's ident " +
			"lines{{else}}pg_ident.conf{{end}} are rejected, because it does not load", "",
	},
	fsm.MoreAccessRulesFail: {"access-rule-invalid", "{{$1}} more lines do not load", ""},

	fsm.ProxyExposesTrust: {
		"proxy-exposes-trust", `the line {{printf "%q" $1}} of pg_hba.conf lets every client of the proxy on ` +
			"{{$2}} log in without a password", "",
	},

	fsm.LoginRefused: {
		"login", "PostgreSQL refuses Matriarch's logins ({{$1}}): as another superuser run ALTER ROLE {{$2}} " +
			"SUPERUSER LOGIN on the primary. If no superuser can log in, stop PostgreSQL on the primary (pg_ctl " +
			"stop): Matriarch repairs the roles. If the group has no primary, start the host of the last one", "",
	},
	fsm.SocketRemoved: {
		"login", "its Unix socket {{$1}} was removed: programs on this host cannot log in through it until " +
			"PostgreSQL is restarted", "",
	},

	fsm.CertificatesExpire: {"certificate-expires", "{{$1}}", ""},

	fsm.SlotNameTaken: {
		"slots", "slot {{$1}}: another slot has this name here: drop it, or give this one another name", "",
	},
	fsm.SlotResetBlocked: {
		"slots", "slot {{$1}}: it cannot be reset while it is in use: stop its consumer", "",
	},
	fsm.SlotDatabaseMissing: {
		"slots", "slot {{$1}}: its database does not exist: create the database, or run 'matriarch slots drop " +
			"{{$1}}'", "",
	},
	fsm.SlotMissing: {
		"slots", "slot {{$1}}: it did not get here before the failover or restore, or was dropped with SQL: its " +
			"consumer may have missed changes; run 'matriarch slots reset {{$1}}', then copy the consumer's data " +
			"again", "",
	},
	fsm.SlotLost: {
		"slots", "slot {{$1}}: the WAL that it needs is gone (max_slot_wal_keep_size): its consumer lacks " +
			"changes; have the consumer begin again, then 'matriarch slots reset {{$1}}'", "",
	},
	fsm.SlotCreationWaits: {
		"slots", "slot {{$1}}: it is created once all transactions that are open now have ended: see " +
			"pg_stat_activity and pg_prepared_xacts", "",
	},
	fsm.SlotWithoutFailover: {
		"slots", "slot {{$1}}: it was not made as a failover slot and will not survive a failover: drop it, so " +
			"that it is made as one", "",
	},
	fsm.SlotUnreserved: {
		"slots", "slot {{$1}}: the WAL that it needs is about to be removed (max_slot_wal_keep_size)", "",
	},
	fsm.UnmanagedSlotLost: {
		"slots", "slot {{$1}}, which Matriarch does not manage, has lost the WAL that it needs", "",
	},
	fsm.UnmanagedSlotIdle: {
		"slots", "slot {{$1}}, which Matriarch does not manage, is not in use and keeps WAL", "",
	},
	fsm.SlotCopiesMissing: {
		"slots", "it has no complete copy of {{$1}} yet: a slot that is not copied does not survive a failover " +
			"to it, and a copy may have to wait until the slot's consumer advances", "",
	},
	fsm.SubscriptionsAsync: {
		"slots", "a failover may lose rows of subscription {{$1}}, as they do not wait for a standby: ALTER " +
			"SUBSCRIPTION ... SET (synchronous_commit = on)", "",
	},

	fsm.ActionFailed: {"action-fails", "{{$1}}", ""},
	fsm.ServerExited: {"action-fails", "PostgreSQL last ended with: {{$1}}", ""},
	fsm.StartSlow: {
		"action-fails", "it has been starting for more than a minute: 'matriarch reinit' clones it, if its log " +
			"says that it waits for WAL", "",
	},
	fsm.TimelineAbandoned: {
		"action-fails", "it is on an abandoned timeline, and clones when its delay has run out; 'matriarch " +
			"reinit {{$1}}' clones it now", "",
	},
	fsm.NoArchiveToRead: {
		"action-fails", "it is tagged nostream, and there is no WAL archive to read: set 'backup' or a " +
			"restore_command, or remove the tag", "",
	},
	fsm.ArchiveMissesWAL: {
		"action-fails", "the archive does not deliver the WAL after {{$1}}: check this host's access to the " +
			"repository; if the segment is lost, run 'matriarch reinit {{$2}}'", "",
	},

	fsm.RelayUnknown:      {"upstream-unused", "group {{or $1 0}} has no member of that name", ""},
	fsm.RelayCycle:        {"upstream-unused", "the replicatefrom tags form a cycle", ""},
	fsm.RelaySilent:       {"upstream-unused", "{{$1}} is silent", ""},
	fsm.RelayNotStreaming: {"upstream-unused", "{{$1}} does not stream", ""},
	fsm.RelayFailed: {
		"upstream-unused", "{{$1}} sent no WAL at the last attempt, which is repeated later", "",
	},
	fsm.DirectForOlderCopy: {
		"upstream-unused", "its data directory is an older copy, which has to catch up with the primary first", "",
	},
	fsm.DirectForPromotion:   {"upstream-unused", "it is about to become the primary", ""},
	fsm.DirectForStrictGroup: {"upstream-unused", "the group is strict and needs it to confirm commits", ""},
	fsm.DirectForSlotSync: {
		"upstream-unused", "PostgreSQL synchronizes logical slots from a primary only", "",
	},

	fsm.CannotPromote:  {"cannot-promote", "{{$1}}", ""},
	fsm.WeakFence:      {"weak-fence", "Matriarch did not start its PostgreSQL", ""},
	fsm.WatchdogFailed: {"watchdog-failed", watchdogSentence, ""},
	fsm.ArchiveFailing: {"archive-failing", "{{$1}}", ""},

	fsm.WatchdogEnabled:   {"", watchdogSentence, ""},
	fsm.StartFails:        {"", "its PostgreSQL does not start", ""},
	fsm.AsideLimitReached: {"", "it keeps as many data directories aside as it may", ""},

	fsm.FaultDiskHangs: {
		"node-unhealthy", "{{if $1}}PostgreSQL processes do not exit: they wait for a disk that hangs, or are " +
			"stopped (SIGSTOP){{else}}the file system of its data directory does not answer: look at the disk and " +
			"at the kernel's log{{end}}", "",
	},
	fsm.FaultReadOnly: {
		"node-unhealthy", "{{if $1}}the file system of {{$1}} is read-only{{else}}it writes to a read-only file " +
			"system{{end}}: look at the kernel's log, repair it and mount it again", "",
	},
	fsm.FaultStopped: {
		"node-unhealthy", "its postmaster is stopped (SIGSTOP, or a debugger) and takes no new session: SIGCONT " +
			"lets it go on", "",
	},
	fsm.FaultSessionsHang: {
		"node-unhealthy", "new sessions get no answer: look for a postmaster that hangs, a disk that hangs, or a " +
			"lock on pg_authid or pg_database", "",
	},
	fsm.FaultWALHangs: {
		"node-unhealthy", "a WAL write does not finish: the disk of pg_wal hangs or is overloaded", "",
	},
	fsm.FaultNoSpace: {
		"node-unhealthy", "it finds no space to write: free some on the disks of the data directory and of pg_wal", "",
	},
	fsm.FaultIOError: {
		"node-unhealthy", "{{if $1}}the file system of {{$1}} answers{{else}}reading or writing its files " +
			"fails{{end}} with input/output errors: look at the disk and at the kernel's log", "",
	},
	fsm.FaultOutOfMemory: {
		"node-unhealthy", "new sessions fail for want of memory or processes: look at the kernel's log for the " +
			"OOM killer and at what else runs on the host", "",
	},
	fsm.FaultRefuses: {"node-unhealthy", "it refuses sessions: its own log has the reason", ""},
	fsm.FaultShuttingDown: {
		"node-unhealthy", "it is shutting down, takes no new session, and waits for the present ones to end, as " +
			"'pg_ctl stop -m smart' or SIGTERM asks it to", "",
	},
	fsm.FaultDiskFull: {
		"node-unhealthy", "the disk of {{$1}} is full, or has less than {{$2}} MB left: make room, PostgreSQL " +
			"ends when it finds none for its WAL", "",
	},
}

// unknownCondition is the row of a code that a newer or a lying node reports. $1 is that code.
var unknownCondition = conditionRow{
	problem: "bad-setting", sentence: "it reports the condition {{$1}}, which this version does not know",
}

// problemPredicates continue the node's name in the text of a problem, before the sentences of its conditions.
var problemPredicates = map[string]string{
	"restart-pending":     " needs a restart of PostgreSQL",
	"weak-fence":          " has a weak fence",
	"cannot-promote":      " cannot become primary",
	"watchdog-failed":     " cannot use its watchdog",
	"certificate-expires": " has certificates that expire within 14 days",
}

// readOnlyEffect precedes the sentence of a read-only condition.
const readOnlyEffect = "clients find no server that takes writes: "

// renderCondition returns the row of a condition, with the arguments filled in.
func renderCondition(c fsm.Condition) conditionRow {
	row, known := conditionRows[c.Code]
	if !known {
		row, c = unknownCondition, c.Code.With(c.Code)
	}
	return conditionRow{row.problem, expandTemplate(row.sentence, c), expandTemplate(row.hint, c)}
}

var templateFuncs = template.FuncMap{
	// escape makes a name safe inside SQL's double quotes inside the shell's single quotes.
	"escape": strings.NewReplacer(`"`, `""`, `'`, `'\''`).Replace,
}

// expandTemplate fills a condition's arguments into a template. An invalid template yields the code and the arguments.
func expandTemplate(text string, c fsm.Condition) string {
	const declarations = "{{$1 := index . 0}}{{$2 := index . 1}}{{$3 := index . 2}}{{$4 := index . 3}}"
	var out strings.Builder
	t, err := template.New("").Funcs(templateFuncs).Parse(declarations + text)
	if err != nil || t.Execute(&out, c.Args) != nil {
		return c.String()
	}
	return out.String()
}

// Describe returns the sentence of a condition. It is empty for the zero Condition.
func Describe(c fsm.Condition) string {
	if c.Code == "" {
		return ""
	}
	return renderCondition(c).sentence
}

// describeProblem joins the sentences of the conditions that belong to one kind of problem.
func describeProblem(conditions fsm.Conditions, problem string) string {
	var sentences []string
	for _, c := range conditions {
		if conditionRows[c.Code].problem == problem {
			sentences = append(sentences, Describe(c))
		}
	}
	return strings.Join(sentences, "; ")
}

// DescribeFailure says why a standby does not follow its primary, or which action keeps failing on a primary.
func DescribeFailure(r fsm.Report) string { return describeProblem(r.Conditions, "action-fails") }

// DescribeSlot says what is wrong with one replication slot. It is empty if the report does not mention the slot.
func DescribeSlot(r fsm.Report, name string) string {
	isUnrelated := func(c fsm.Condition) bool { return c.Args[0] != name }
	return describeProblem(slices.DeleteFunc(slices.Clone(r.Conditions), isUnrelated), "slots")
}

// AccessProblems describes a rule of pg_hba.conf that a proxy exposes, and the access rules that do not load.
func AccessProblems(conditions fsm.Conditions) (problems []string) {
	for _, kind := range []string{"proxy-exposes-trust", "access-rule-invalid"} {
		if text := describeProblem(conditions, kind); text != "" {
			problems = append(problems, text)
		}
	}
	return problems
}

// SettingWarnings returns a sentence for each condition of PostgreSQL's settings that an operator should correct.
func SettingWarnings(conditions fsm.Conditions) (warnings []string) {
	for _, c := range conditions {
		switch row := renderCondition(c); row.problem {
		case "bad-setting":
			warnings = append(warnings, row.sentence)
		case "read-only":
			warnings = append(warnings, readOnlyEffect+row.sentence)
		}
	}
	return warnings
}

// FenceOf returns "weak" if the sentinel did not start the node's server, and "none" if it leaves the server alone for
// maintenance. The result is empty for an ordinary fence.
func FenceOf(r fsm.Report) string {
	switch {
	case r.Free:
		return "none"
	case r.Conditions.Has(fsm.WeakFence):
		return "weak"
	}
	return ""
}

// checkConditions adds the problems that a node reports about itself. Each bad setting is a problem of its own. Other
// conditions share one problem for each kind.
func (f *problemFinder) checkConditions(m Member, r fsm.Report) {
	// The checks of a primary, of a standby and of a node's health list these kinds, where they apply.
	isListed := map[string]bool{
		"": true, "action-fails": true, "archive-failing": true, "upstream-unused": true, "node-unhealthy": true,
		"watchdog-failed": r.Conditions.Has(fsm.CannotPromote),
	}
	for _, c := range r.Conditions {
		row := renderCondition(c)
		problem, predicate, detail := row.problem, problemPredicates[row.problem], row.sentence
		switch {
		case isListed[problem]:
			continue
		case problem == "read-only" && m.Role == RolePrimary:
			detail = readOnlyEffect + detail
			// A database beside the cluster's own may be read-only on purpose.
			databases := f.st.State.Cluster.Settings.Databases
			if m.Silent || c.Code == fsm.ReadOnlyByDatabase && !slices.Contains(databases, c.Args[0]) {
				problem = "bad-setting"
			}
		case c.Code == fsm.ReadOnlyByDatabase || c.Code == fsm.ReadOnlyByRole:
			continue // The catalog is the same on every member, and the primary reports it.
		case problem == "read-only":
			problem, predicate = "bad-setting", " would take no writes as primary"
		case problem != "bad-setting":
			isListed[problem], detail = true, describeProblem(r.Conditions, problem)
		}
		t := f.addForMember(m, problem, "%s%s", m.Name, predicate).withDetail(detail)
		t.Next = cmp.Or(row.hint, t.Next)
	}
}
