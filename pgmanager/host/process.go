package host

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Process describes a live process according to /proc.
type Process struct {
	PID int
	// IsWaitingForDisk means that the process is in an uninterruptible sleep, which ps shows as state D.
	IsWaitingForDisk bool
	IsRunnable       bool // The process runs, or waits for a processor.
	IsFrozen         bool // A signal or a debugger has stopped the process.

	isSleeping bool
	parent     int
	startTime  uint64 // in clock ticks since the boot
}

// ReadProcess describes a process. It returns false if the process does not exist or is a zombie. It accesses no disk.
func ReadProcess(pid int) (Process, bool) {
	const state, parent, startTime = 0, 1, 19 // These fields follow the name, which may contain any character.
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) <= startTime || fields[state] == "Z" || fields[state] == "X" {
		return Process{}, false
	}
	p := Process{
		PID: pid, IsWaitingForDisk: fields[state] == "D", IsRunnable: fields[state] == "R",
		IsFrozen: fields[state] == "T" || fields[state] == "t", isSleeping: fields[state] == "S",
	}
	p.parent, _ = strconv.Atoi(fields[parent])
	p.startTime, _ = strconv.ParseUint(fields[startTime], 10, 64)
	return p, true
}

// Age returns the time since the process started. It may be too long by one clock tick.
func (p Process) Age() time.Duration {
	const clockTick = 10 * time.Millisecond
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // Linux always has this clock.
	return time.Duration(now.Nano()) - time.Duration(p.startTime)*clockTick
}

// IsWaitingForEvents reports whether one of PostgreSQL's processes sleeps in epoll_wait or select, as a postmaster does
// while it is ready for a connection. It returns false if the kernel does not show that. It accesses no disk.
func (h *Host) IsWaitingForEvents(pid int) bool {
	var kernelFunction []byte
	_ = h.Account.Do(func() (err error) { // Only a process's owner may read this file.
		kernelFunction, err = os.ReadFile(fmt.Sprintf("/proc/%d/wchan", pid))
		return err
	})
	name, _, _ := strings.Cut(string(kernelFunction), ".") // A compiler may add a suffix.
	p, _ := ReadProcess(pid)
	eventWaits := []string{"ep_poll", "do_epoll_wait", "do_select", "poll_schedule_timeout"}
	return p.isSleeping && slices.Contains(eventWaits, name) // A frozen process does not count as sleeping.
}

// CountWakeups returns how often a process has gone to sleep, or 0 if it does not exist. The number stays the same
// while the process hangs or has no work. It accesses no disk.
func (*Host) CountWakeups(pid int) (count uint64) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, value, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
	_, _ = fmt.Sscan(value, &count)
	return count
}

// ListChildren returns the live children of a process, oldest first. It accesses no disk.
func ListChildren(parent int) (children []Process, err error) {
	entries, err := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, _ := strconv.Atoi(entry.Name())
		if p, isAlive := ReadProcess(pid); isAlive && parent != 0 && p.parent == parent {
			children = append(children, p)
		}
	}
	slices.SortFunc(children, func(a, b Process) int { return cmp.Compare(a.startTime, b.startTime) })
	return children, err
}

// ListChildIDs returns the process IDs of a single-threaded process's children. Unlike ListChildren it reads only one
// file, but it may omit a child while another one exits. It accesses no disk.
func ListChildIDs(parent int) (children []int, err error) {
	list, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", parent))
	for field := range strings.FieldsSeq(string(list)) {
		pid, _ := strconv.Atoi(field)
		children = append(children, pid)
	}
	return children, err
}

// CountWrittenBytes returns how many bytes one of PostgreSQL's processes has written, or 0 if that is unknown.
func (h *Host) CountWrittenBytes(pid int) int64 {
	_, written := h.readIOCounters(pid)
	return written
}

// CountReadBytes returns how many bytes one of PostgreSQL's processes has read, or 0 if that is unknown.
func (h *Host) CountReadBytes(pid int) int64 {
	read, _ := h.readIOCounters(pid)
	return read
}

func (h *Host) readIOCounters(pid int) (read, written int64) {
	_ = h.Account.Do(func() error { // Only a process's owner may read its counters.
		counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
		if err == nil {
			_, err = fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written)
		}
		return err
	})
	return read, written
}
