package decide

import (
	"strings"
	"time"

	"matriarch/fsm"
)

// HealthSigns are what a node observes through new sessions to its PostgreSQL, and on its disks.
type HealthSigns struct {
	Running        bool       // a postmaster of the sentinel's lives
	Primary        bool       // and it is writable
	ChildrenRemain bool       // the postmaster is gone, and others of its processes are not, though killed
	Stopped        bool       // the postmaster does not run, by the kernel's word: SIGSTOP, or a debugger
	Hangs          bool       // a trial has had long enough and did not end: Trial tells how far it is
	Trial          fsm.Trial  // the newest that ended; the zero Trial succeeded
	Silent         bool       // the file systems do not answer
	Disks          []fsm.Disk // those of the data directory and of its log
}

// StillWrites reports whether a server with this fault still takes writes, so that a switchover can replace it.
func StillWrites(fault fsm.ConditionCode) bool { return fault == fsm.FaultDiskFull }

const (
	// DiskLow is the free space below which a disk counts as full. It is two WAL segments, because PostgreSQL panics
	// when it cannot create one.
	DiskLow = 32 << 20
	// diskEased is how much there must be before a disk that was full is not full any more.
	diskEased = 2 * DiskLow
)

func readOnly(d fsm.Disk) bool { return d.ReadOnly || d.Errno == "EROFS" }
func failing(d fsm.Disk) bool  { return d.Errno == "EIO" }

// failed reports whether the trial failed with the given SQLSTATE, errno or message of PostgreSQL.
func (s HealthSigns) failed(code, errno, words string) bool {
	t := s.Trial
	return t.Failed && !s.Hangs &&
		(code != "" && t.Code == code || t.Errno == errno || words != "" && strings.Contains(t.Text, words))
}

// path is that of the first disk for which something holds.
func (s HealthSigns) path(is func(fsm.Disk) bool) string {
	for _, d := range s.Disks {
		if is(d) {
			return d.Path
		}
	}
	return ""
}

// Diagnose returns the fault that the signs show, or the zero Condition. previous is the fault that was last reported:
// a disk that was full needs more room to count as healthy again.
//
// Disks come first, because they cause many of the other signs. Failures that are not listed are no faults: another
// host would do no better with a wrong password.
func Diagnose(s HealthSigns, previous fsm.ConditionCode) fsm.Condition {
	if !s.Running || s.ChildrenRemain {
		s.Trial, s.Hangs = fsm.Trial{}, false // Other rules handle a server that is not running.
	}
	low := int64(DiskLow)
	if previous == fsm.FaultDiskFull || previous == fsm.FaultNoSpace {
		low = diskEased
	}
	full := func(d fsm.Disk) bool { return d.Errno == "" && (d.Free < low || d.Inodes == 0) }
	switch {
	case s.Silent || s.ChildrenRemain:
		return fsm.FaultDiskHangs.With(!s.Silent)
	case s.path(readOnly) != "":
		return fsm.FaultReadOnly.With(s.path(readOnly))
	case s.path(failing) != "":
		return fsm.FaultIOError.With(s.path(failing))
	case s.Hangs && s.Stopped:
		return fsm.FaultStopped.With()
	case s.Hangs && (!s.Trial.Connected || !s.Primary) || s.Trial.Errno == "EAGAIN":
		return fsm.FaultSessionsHang.With()
	case s.Hangs:
		return fsm.FaultWALHangs.With()
	case s.failed("53100", "ENOSPC", "No space left on device"):
		return fsm.FaultNoSpace.With()
	case s.failed("", "EROFS", "Read-only file system"):
		return fsm.FaultReadOnly.With()
	case s.failed("58030", "EIO", "Input/output error"):
		return fsm.FaultIOError.With()
	case s.failed("53200", "ENOMEM", "could not fork"):
		return fsm.FaultOutOfMemory.With()
	case s.Primary && s.Trial.Failed && s.Trial.Code == "57P03":
		return fsm.FaultShuttingDown.With()
	case s.Primary && s.failed("", "ECONNREFUSED", ""):
		return fsm.FaultRefuses.With()
	case s.path(full) != "":
		return fsm.FaultDiskFull.With(s.path(full), low>>20)
	}
	return fsm.Condition{}
}

// InconclusiveReason says why a trial that failed says nothing of PostgreSQL's health, or "".
func InconclusiveReason(t fsm.Trial) string {
	switch {
	case !t.Failed:
		return ""
	case t.Code == "53300":
		return "all connections are in use, those reserved for superusers too: the server counts as healthy, " +
			"but raise max_connections or superuser_reserved_connections, or end some"
	case t.Errno == "ENOENT":
		return "its Unix socket was removed: the server counts as healthy, " +
			"and the next start of PostgreSQL makes it again"
	}
	return t.Text
}

// HealthTracker follows a server's health over time, so that a single observation neither reports nor clears a fault.
type HealthTracker struct {
	Now   fsm.Condition // the fault that is reported
	since time.Time
	looks int
}

// Look takes in what was found. began is when the look at it began: what hangs was ill from its beginning. Two looks at
// least, and patience in time, must agree before what is told changes between sick and well.
func (c HealthTracker) Look(found fsm.Condition, began, now time.Time, patience time.Duration) HealthTracker {
	if (found.Code == "") == (c.Now.Code == "") {
		c.since, c.looks = time.Time{}, 0
		if found.Code != "" {
			c.Now = found
		}
		return c
	}
	if c.looks++; c.since.IsZero() {
		if c.since = began; found.Code == "" {
			c.since = now // what ended well after a long time was not well before
		}
	}
	if c.looks >= 2 && now.Sub(c.since) >= patience {
		c = HealthTracker{Now: found}
	}
	return c
}

// Turning reports whether looks disagree with what is told: then the next should come soon.
func (c HealthTracker) Turning() bool { return c.looks > 0 }
