package doctor

import (
	"fmt"
	"io"
)

// Level is the severity of a finding.
type Level string

// The levels.
const (
	OK   Level = "ok"
	Warn Level = "warn" // it works, or may work, but not as well or not for ever
	Fail Level = "fail" // the node would not work, or not be safe
)

// Finding is one line of the answer.
type Finding struct {
	Check string `json:"check"`
	Level Level  `json:"level"`
	Says  string `json:"says"`
	Do    string `json:"do,omitempty"` // what to do about it; never empty unless ok
}

// Check is one row of the table.
type Check struct {
	Name  string
	About string
	look  func(Facts, *report)

	server bool // not for an arbiter
}

// Checks is the table, in the order of the answer.
func Checks() []Check {
	return []Check{
		{"configuration", "the file can be read and is valid", configuration, false},
		{"postgresql", "version, programs that belong together, data directory of the same version", postgresql, true},
		{"citus", "library and control file for that server, loaded first", citus, true},
		{"units", "no other service starts PostgreSQL", units, false},
		{"clock", "synchronised, steady, near the other nodes' clocks", clock, false},
		{"clocksource", "cheap and steady", clocksource, false},
		{"disk-space", "room and inodes", diskSpace, false},
		{"disk-fsync", "how long a write takes to be on disk", diskFsync, false},
		{"disk-shared", "the replicated log has a disk of its own", diskShared, true},
		{"ports", "free, or in use by this node", ports, false},
		{"sites", "a majority survives the loss of one site", sites, false},
		{"reach", "the other nodes' ports can be reached", reach, false},
		{"kernel", "memory settings that suit a database", kernel, true},
		{"limits", "open files and locked memory", limits, true},
		{"names", "host names resolve quickly", names, false},
		{"watchdog", "the device fits the setting", watchdog, true},
		{"rights", "process owners and file permissions", rights, false},
		{"certificates", "not expired or about to expire", certificates, false},
	}
}

// Examine runs every check, and each yields at least one finding. If the configuration cannot be read, that is the only
// finding.
func Examine(f Facts) []Finding {
	var out []Finding
	for _, c := range Checks() {
		if c.server && f.Config.Node.Arbiter {
			continue
		}
		r := report{check: c.Name}
		c.look(f, &r)
		out = append(out, r.found...)
		if f.ConfigErr != "" {
			break
		}
	}
	return out
}

// Worst is the greatest level among the findings.
func Worst(of []Finding) Level {
	worst := OK
	for _, f := range of {
		if f.Level == Fail || (f.Level == Warn && worst == OK) {
			worst = f.Level
		}
	}
	return worst
}

// report collects a check's findings.
type report struct {
	check string
	found []Finding
}

func (r *report) ok(format string, args ...any)       { r.add(OK, "", format, args...) }
func (r *report) warn(do, format string, args ...any) { r.add(Warn, do, format, args...) }
func (r *report) fail(do, format string, args ...any) { r.add(Fail, do, format, args...) }

func (r *report) add(l Level, do, format string, args ...any) {
	r.found = append(r.found, Finding{Check: r.check, Level: l, Says: fmt.Sprintf(format, args...), Do: do})
}

// okIfEmpty adds an ok finding unless the check has found something.
func (r *report) okIfEmpty(format string, args ...any) {
	if len(r.found) == 0 {
		r.ok(format, args...)
	}
}

// Print writes the findings as text, followed by a summary line.
func Print(w io.Writer, found []Finding) {
	width := 0
	for _, f := range found {
		width = max(width, len(f.Check))
	}
	count := map[Level]int{}
	for _, f := range found {
		count[f.Level]++
		fmt.Fprintf(w, "%-4s  %-*s  %s\n", f.Level, width, f.Check, f.Says)
		if f.Do != "" {
			fmt.Fprintf(w, "      %-*s  -> %s\n", width, "", f.Do)
		}
	}
	fmt.Fprintf(w, "%d ok, %d warn, %d fail\n", count[OK], count[Warn], count[Fail])
}
