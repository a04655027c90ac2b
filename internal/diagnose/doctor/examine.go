package doctor

import (
	"fmt"
	"io"
)

// Level is the severity of the result of a check.
type Level string

// The severity levels, from best to worst.
const (
	OK   Level = "ok"
	Warn Level = "warn" // the node works or may work, but less well or not indefinitely
	Fail Level = "fail" // the node would not work, or would not be safe
)

// Finding is one result of a check: its severity, a message, and a remedy if something is wrong.
type Finding struct {
	Check   string `json:"check"`
	Level   Level  `json:"level"`
	Message string `json:"message"`
	Remedy  string `json:"remedy,omitempty"` // empty only if Level is OK
}

// Check is one named test of a host, such as "disk-space" or "clock".
type Check struct {
	Name        string
	Description string
	run         func(Facts, *report)

	needsPostgres bool // the check is skipped on an arbiter, which runs no PostgreSQL
}

// Checks returns all checks, in the order in which their results are printed.
func Checks() []Check {
	return []Check{
		{"configuration", "the file passes the checks of 'matriarch config validate'", checkConfiguration, false},
		{"postgresql", "all programs have the same version", checkPostgreSQL, true},
		{"citus", "Citus is installed for this PostgreSQL version, and is preloaded first", checkCitus, true},
		{"units", "no other service starts PostgreSQL", checkUnits, false},
		{"clock", "the clock is synchronized, stable and close to the other nodes' clocks", checkClock, false},
		{"clocksource", "the kernel's clock source is fast and stable", checkClocksource, false},
		{"disk-space", "enough free space and inodes", checkDiskSpace, false},
		{"disk-fsync", "fsync latency", checkFsyncLatency, false},
		{"disk-shared", "the Raft log is on a separate disk", checkSharedDisk, true},
		{"raft-store", "the Raft log and its snapshots are not damaged", checkRaftStore, false},
		{"ports", "the ports are free, or in use by this node", checkPorts, false},
		{"sites", "a Raft majority survives the loss of one site", checkSites, false},
		{"reachability", "the other nodes' ports can be reached", checkReachability, false},
		{"kernel", "the kernel's memory settings suit a database", checkKernelSettings, true},
		{"limits", "resource limits for open files, processes and locked memory", checkResourceLimits, true},
		{"names", "host names resolve quickly", checkNameResolution, false},
		{"watchdog", "the watchdog device matches the setting sentinel.watchdog", checkWatchdog, true},
		{"permissions", "process owners and file permissions", checkPermissions, false},
		{"certificates", "no certificate has expired or is about to expire", checkCertificates, false},
	}
}

// Examine runs the checks on the facts about a host, and returns at least one result for each check that applies. If
// the configuration file could not be read, Examine returns only that failure.
func Examine(f Facts) []Finding {
	var out []Finding
	for _, c := range Checks() {
		if c.needsPostgres && f.Config.Node.Arbiter {
			continue
		}
		r := report{check: c.Name}
		c.run(f, &r)
		out = append(out, r.findings...)
		if f.ConfigErr != nil {
			break
		}
	}
	return out
}

// WorstLevel returns the most severe level among the results of checks, or OK if there are no results.
func WorstLevel(findings []Finding) Level {
	worst := OK
	for _, f := range findings {
		if f.Level == Fail || (f.Level == Warn && worst == OK) {
			worst = f.Level
		}
	}
	return worst
}

// report collects the results of one check.
type report struct {
	check    string
	findings []Finding
}

func (r *report) ok(format string, args ...any)           { r.add(OK, "", format, args...) }
func (r *report) warn(remedy, format string, args ...any) { r.add(Warn, remedy, format, args...) }
func (r *report) fail(remedy, format string, args ...any) { r.add(Fail, remedy, format, args...) }

func (r *report) add(l Level, remedy, format string, args ...any) {
	r.findings = append(r.findings,
		Finding{Check: r.check, Level: l, Message: fmt.Sprintf(format, args...), Remedy: remedy})
}

// okIfEmpty adds a result of level OK, unless the check has already added a result.
func (r *report) okIfEmpty(format string, args ...any) {
	if len(r.findings) == 0 {
		r.ok(format, args...)
	}
}

// Print writes the results of checks as aligned text, followed by the number of results of each level.
func Print(w io.Writer, findings []Finding) {
	width := 0
	for _, f := range findings {
		width = max(width, len(f.Check))
	}
	count := map[Level]int{}
	for _, f := range findings {
		count[f.Level]++
		fmt.Fprintf(w, "%-4s  %-*s  %s\n", f.Level, width, f.Check, f.Message)
		if f.Remedy != "" {
			fmt.Fprintf(w, "      %-*s  -> %s\n", width, "", f.Remedy)
		}
	}
	fmt.Fprintf(w, "%d ok, %d warn, %d fail\n", count[OK], count[Warn], count[Fail])
}
