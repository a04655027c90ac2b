// Package progress measures and formats the progress of clones, rewinds, replay, shard moves, backups and restores. It
// does no I/O, and the caller supplies the time.
package progress

import (
	"fmt"
	"strings"
	"time"
)

// Stats describes the progress of one long-running task, such as a clone or a backup.
type Stats struct {
	Activity string        `json:"activity"`          // cloning, replaying WAL, ...
	Done     int64         `json:"done,omitempty"`    // bytes
	Total    int64         `json:"total,omitempty"`   // bytes; 0: unknown
	Rate     int64         `json:"rate,omitempty"`    // bytes per second; 0: unknown or stalled
	Left     time.Duration `json:"left_ns,omitempty"` // 0: unknown, or the remaining work is not shrinking
}

// Percent returns the completed percentage, from 0 to 100. It returns 0 while the total is unknown.
func (f Stats) Percent() int {
	if f.Total <= 0 {
		return 0
	}
	return int(min(max(100*f.Done/f.Total, 0), 100))
}

// String returns one line with the activity, a progress bar, the sizes, the rate and the remaining time. Unknown values
// are omitted.
func (f Stats) String() string { return f.Line(0) }

// Line returns the progress as one line of text, and omits the progress bar if the line would be longer than width. A
// width of 0 means no limit.
func (f Stats) Line(width int) string {
	var parts []string
	switch {
	case f.Total > 0:
		done, total := Size(min(f.Done, f.Total)), Size(f.Total)
		_, unit, _ := strings.Cut(total, " ")
		parts = append(parts, fmt.Sprintf("%d %%, %s of %s", f.Percent(), strings.TrimSuffix(done, " "+unit), total))
	case f.Done > 0:
		parts = append(parts, Size(f.Done))
	case f.Left == 0:
		return f.Activity
	}
	if f.Rate > 0 {
		parts = append(parts, Size(f.Rate)+"/s")
	}
	if f.Left > 0 {
		parts = append(parts, formatRemaining(f.Left)+" left")
	}
	text, full := strings.Join(parts, ", "), f.Percent()/10
	if f.Total <= 0 {
		return f.Activity + ", " + text
	}
	line := fmt.Sprintf("%s [%s%s] %s", f.Activity, strings.Repeat("#", full), strings.Repeat(".", 10-full), text)
	if width > 0 && len(line) > width {
		return f.Activity + " " + text
	}
	return line
}

func formatRemaining(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0f s", max(d.Seconds(), 1))
	case d < 2*time.Hour:
		return fmt.Sprintf("%.0f min", d.Minutes())
	}
	return fmt.Sprintf("%.1f h", d.Hours())
}

// Size formats a number of bytes in PostgreSQL's units.
func Size(n int64) string {
	switch {
	case n >= 1<<40:
		return fmt.Sprintf("%.1f TB", float64(n)/(1<<40))
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GB", float64(n)/(1<<30))
	case n >= 1<<20:
		return fmt.Sprintf("%.1f MB", float64(n)/(1<<20))
	case n >= 1<<10:
		return fmt.Sprintf("%d kB", n>>10)
	}
	return fmt.Sprintf("%d B", max(n, 0))
}

// rateWindow is the period over which a Meter averages the rate. It is long because some tools report progress only
// after each whole file, which may be 1 GB.
const rateWindow = time.Minute

// Meter estimates the rate and the remaining time of a task from successive samples of its progress. The zero value is
// ready for use. A Meter is not safe for concurrent use.
type Meter struct{ samples []sample }

type sample struct {
	Stats

	at time.Time
}

// Measure records a sample, and returns it with Rate and Left filled in. The earlier samples are discarded if the
// activity has changed or the completed amount has decreased.
func (m *Meter) Measure(now time.Time, f Stats) Stats {
	if n := len(m.samples); n > 0 {
		last := m.samples[n-1]
		if last.Activity != f.Activity || last.Done > f.Done || (last.Total == 0) != (f.Total == 0) {
			m.samples = nil
		}
	}
	if n := len(m.samples); n == 0 || now.Sub(m.samples[n-1].at) >= time.Second {
		m.samples = append(m.samples, sample{f, now})
	}
	for len(m.samples) > 1 && now.Sub(m.samples[1].at) >= rateWindow {
		m.samples = m.samples[1:]
	}
	first := m.samples[0]
	took := now.Sub(first.at).Seconds()
	if took < 1 {
		return f
	}
	f.Rate = int64(float64(f.Done-first.Done) / took)
	// The total may grow, as WAL does during replay, so the estimate uses the rate at which the remainder shrinks.
	rest := f.Total - f.Done
	if gained := first.Total - first.Done - rest; rest > 0 && gained > 0 {
		const year = 365 * 24 * 3600 // This limit keeps a very slow rate from overflowing the duration.
		f.Left = time.Duration(min(float64(rest)/float64(gained)*took, year) * float64(time.Second))
	}
	return f
}

// Task is the progress of a task together with the name under which it is displayed.
type Task struct {
	Stats

	Name string // of the node, group or database
}
