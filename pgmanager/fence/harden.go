package fence

import (
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"golang.org/x/sys/unix"
)

// capIPCLock is CAP_IPC_LOCK, the capability that exempts a process from RLIMIT_MEMLOCK.
const capIPCLock = 14

// harden protects the process from memory and CPU starvation. It skips the steps that are not permitted: fencing stays
// correct, but may be less punctual under load.
func harden(log *slog.Logger) {
	// With several processors, Go's garbage collector spins while it waits for another thread. At real-time priority,
	// the spinning thread can keep that thread, and everything else on the host, from running.
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(25)
	steps := []struct {
		name string
		do   func() error
	}{
		{"lock memory", lockMemory},
		{"real-time priority", setRealTimePriority},
		{"protect from the OOM killer", func() error { return setOOMScore(os.Getpid(), -1000) }},
	}
	for _, s := range steps {
		if err := s.do(); err != nil {
			log.Info("an optional protection of the sentinel (fencing process) is unavailable; continuing without it",
				"step", s.name, "error", err)
		}
	}
}

// lockMemory locks each page of this process into RAM at its first use. It fails without trying if RLIMIT_MEMLOCK
// applies, because a later allocation beyond the limit would crash the process.
func lockMemory() error {
	var lim unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &lim); err != nil {
		return fmt.Errorf("could not read the limit on locked memory: %w", err)
	}
	if lim.Cur != unix.RLIM_INFINITY && !hasCapability(capIPCLock) {
		return fmt.Errorf("cannot lock memory: the limit is %d bytes; set LimitMEMLOCK=infinity in the systemd unit",
			lim.Cur)
	}
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT); err != nil {
		return fmt.Errorf("could not lock memory: %w", err)
	}
	return nil
}

func hasCapability(c uint) bool {
	hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	return unix.Capget(&hdr, &data[0]) == nil && data[c/32].Effective&(1<<(c%32)) != 0
}

// setRealTimePriority switches every thread to SCHED_RR, because the Go runtime may handle a timer on any thread.
// Unlike SCHED_FIFO, that policy lets no busy thread starve the others. Threads that are created later inherit it. The
// calling thread later forks the postmaster, which must run at normal priority, so that thread also gets
// SCHED_FLAG_RESET_ON_FORK.
func setRealTimePriority() error {
	self := unix.Gettid()
	for range 2 { // The second pass finds the threads that were created during the first.
		tasks, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return fmt.Errorf("could not list threads: %w", err)
		}
		for _, t := range tasks {
			tid, err := strconv.Atoi(t.Name())
			if err != nil {
				continue
			}
			attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: 10}
			if tid == self {
				attr.Flags = unix.SCHED_FLAG_RESET_ON_FORK
			}
			if err := unix.SchedSetAttr(tid, &attr, 0); err != nil && err != unix.ESRCH {
				return fmt.Errorf("could not set SCHED_RR: %w", err)
			}
		}
	}
	return nil
}

func setOOMScore(pid, score int) error {
	if err := os.WriteFile(procPath(pid, "oom_score_adj"), []byte(strconv.Itoa(score)), 0); err != nil {
		return fmt.Errorf("could not set the OOM score of process %d: %w", pid, err)
	}
	return nil
}
