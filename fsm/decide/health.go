package decide

import (
	"strings"
	"time"

	"matriarch/fsm"
)

// HealthSigns holds a node's observations of its PostgreSQL and its disks, from which Diagnose determines a fault.
type HealthSigns struct {
	Running        bool            // The sentinel's postmaster is running.
	Primary        bool            // The server is writable.
	ChildrenRemain bool            // The postmaster has exited, but some of its children survive SIGKILL.
	Stopped        bool            // The postmaster is stopped by SIGSTOP or a debugger.
	Hangs          bool            // A health check makes no progress. Check.Connected says in which step.
	Check          fsm.HealthCheck // Check is the latest health check. The zero value is a success.
	DisksHang      bool            // The file systems do not answer.
	Disks          []fsm.Disk      // Disks are the file systems of the data, the tablespaces and the WAL.
}

// StillAcceptsWrites reports whether a primary with this fault still accepts writes, so that a switchover can replace
// it instead of a failover.
func StillAcceptsWrites(fault fsm.ConditionCode) bool { return fault == fsm.FaultDiskFull.Code() }

// SlownessLifetime is for how long a node reports that a disk or a standby was slow. Each change of a report is written
// to the Raft log, which may be on the same slow disk.
const SlownessLifetime = 30 * time.Second

const (
	// DiskLow is the free space, in bytes, below which a disk counts as full. It is the size of two WAL segments,
	// because PostgreSQL panics when it cannot create a segment.
	DiskLow = 32 << 20
	// tablespaceLow is the same for a file system that has only tablespaces.
	tablespaceLow = 1 << 20
	// diskRecovered is the free space at which a full disk counts as healthy again.
	diskRecovered = 2 * DiskLow
)

func isReadOnly(d fsm.Disk) bool { return d.ReadOnly || d.Errno == "EROFS" }
func hasIOError(d fsm.Disk) bool { return d.Errno == "EIO" }

// checkFailedWith reports whether the health check failed with the given SQLSTATE, errno or message of PostgreSQL.
func (s HealthSigns) checkFailedWith(sqlState, errno, message string) bool {
	t := s.Check
	return t.Failed && !s.Hangs &&
		(sqlState != "" && t.Code == sqlState || t.Errno == errno || message != "" && strings.Contains(t.Text, message))
}

// cannotReadFiles reports whether PostgreSQL refused the health check's session because it could not open or read its
// own files. These are the SQLSTATE classes 58 (system error) and XX (internal error, which includes corruption), and a
// denied file access. If the damage was replicated, the standbys report the same fault, and none of them is promoted.
func (s HealthSigns) cannotReadFiles() bool {
	t := s.Check
	return t.Failed && !t.Connected && !s.Hangs &&
		(strings.HasPrefix(t.Code, "58") || strings.HasPrefix(t.Code, "XX") || t.Code != "" && t.Errno == "EACCES")
}

// findDisk returns the path of the first disk that matches, or an empty string.
func (s HealthSigns) findDisk(matches func(fsm.Disk) bool) string {
	for _, d := range s.Disks {
		if matches(d) {
			return d.Path
		}
	}
	return ""
}

// Diagnose returns the fault that the observations show, or the zero Condition. The argument previous is the last
// reported fault. If that fault was a full disk, the disk needs more free space to count as healthy again.
//
// Disk faults take precedence, because they cause many of the other symptoms. Other errors, such as a wrong password,
// are not faults, because a failover would not correct them.
func Diagnose(s HealthSigns, previous fsm.ConditionCode) fsm.Condition {
	if !s.Running || s.ChildrenRemain {
		s.Check, s.Hangs = fsm.HealthCheck{}, false // Other rules handle a server that is not running.
	}
	low := int64(DiskLow)
	if previous == fsm.FaultDiskFull.Code() || previous == fsm.FaultNoSpace {
		low = diskRecovered
	}
	full := func(d fsm.Disk) bool { return d.Errno == "" && !d.IsForTablespaces && (d.Free < low || d.Inodes == 0) }
	fullTablespace := func(d fsm.Disk) bool {
		return d.Errno == "" && d.IsForTablespaces && (d.Free < tablespaceLow || d.Inodes == 0)
	}
	switch {
	case s.DisksHang || s.ChildrenRemain:
		return fsm.FaultDiskHangs.With(s.ChildrenRemain)
	case s.findDisk(isReadOnly) != "":
		return fsm.FaultReadOnly.With(s.findDisk(isReadOnly))
	case s.findDisk(hasIOError) != "":
		return fsm.FaultIOError.With(s.findDisk(hasIOError))
	case s.Hangs && s.Stopped:
		return fsm.FaultStopped.With()
	case s.Hangs && (!s.Check.Connected || !s.Primary):
		return fsm.FaultSessionsHang.With()
	case s.Hangs:
		return fsm.FaultWALHangs.With()
	case s.checkFailedWith("53100", "ENOSPC", "No space left on device"):
		return fsm.FaultNoSpace.With()
	case s.checkFailedWith("", "EROFS", "Read-only file system"):
		return fsm.FaultReadOnly.With("")
	case s.checkFailedWith("58030", "EIO", "Input/output error"):
		return fsm.FaultIOError.With("")
	case s.cannotReadFiles():
		return fsm.FaultUnreadable.With(s.Check.Text)
	case s.checkFailedWith("53200", "ENOMEM", "could not fork") && !s.Check.IsLockTableFull:
		return fsm.FaultOutOfMemory.With()
	case s.Primary && s.Check.Failed && s.Check.Code == "57P03":
		return fsm.FaultShuttingDown.With()
	case s.Primary && s.checkFailedWith("", "ECONNREFUSED", ""):
		return fsm.FaultRefuses.With()
	case s.findDisk(full) != "":
		return fsm.FaultDiskFull.With(s.findDisk(full), low>>20)
	case s.findDisk(fullTablespace) != "":
		return fsm.FaultDiskFull.With(s.findDisk(fullTablespace), tablespaceLow>>20)
	}
	return fsm.Condition{}
}

// HealthTracker debounces a server's health, so that a single observation neither reports nor clears a fault.
type HealthTracker struct {
	Fault        fsm.Condition // Fault is the fault that is reported.
	since        time.Time
	observations int
}

// Observe returns the tracker updated with one health check, which ran from the time began until now. A change between
// healthy and unhealthy requires at least two consecutive checks that agree. For a fault, they must span the given
// delay, from the start of the first check. A recovery has no delay, so that no server is stopped for a past fault.
func (c HealthTracker) Observe(observed fsm.Condition, began, now time.Time, delay time.Duration) HealthTracker {
	if (observed.Code == "") == (c.Fault.Code == "") {
		c.since, c.observations = time.Time{}, 0
		if observed.Code != "" {
			c.Fault = observed
		}
		return c
	}
	c.observations++
	if c.since.IsZero() {
		c.since = began
	}
	if c.observations >= 2 && (observed.Code == "" || now.Sub(c.since) >= delay) {
		c = HealthTracker{Fault: observed}
	}
	return c
}

// IsChanging reports whether the latest observations contradict the reported health. The next check should then come
// soon.
func (c HealthTracker) IsChanging() bool { return c.observations > 0 }
