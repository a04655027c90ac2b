package process

import (
	"context"
	"os"
	"runtime"
	"syscall"
	"time"

	"matriarch/internal/util/poll"
)

const (
	usageInterval = time.Second        // between two readings of the process's CPU time
	busyCPUTime   = usageInterval / 10 // A process that uses more within one interval is busy.
	idleAfter     = 10 * time.Second   // without load and without a change of the cluster state
)

// AdaptParallelism runs the process's goroutines on one processor while the node is idle, until ctx ends. With more
// processors, the Go scheduler wakes a second thread for every timer and every message, only to find no work for it.
//
// The process uses all processors again when it becomes busy, or as soon as activity is signaled. A failover therefore
// does not wait for the next reading. The Raft leader is never idle, because one slow goroutine could delay its
// heartbeats beyond the leader lease. AdaptParallelism does nothing if the environment sets GOMAXPROCS.
func AdaptParallelism(ctx context.Context, activity poll.Signal, isRaftLeader func() bool) {
	if os.Getenv("GOMAXPROCS") != "" {
		return
	}
	watchIdleness(ctx, activity, isRaftLeader, readCPUTime, func(isIdle bool) {
		if isIdle {
			runtime.GOMAXPROCS(1)
		} else {
			runtime.SetDefaultGOMAXPROCS()
		}
	})
}

// watchIdleness calls onChange whenever the process becomes idle or busy, until ctx ends. The process starts as busy.
func watchIdleness(
	ctx context.Context, activity poll.Signal, isRaftLeader func() bool, cpuTime func() time.Duration,
	onChange func(bool),
) {
	used := cpuTime()
	busyAt := time.Now()
	wasIdle := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-activity:
			busyAt = time.Now()
		case <-time.After(poll.UntilMultiple(usageInterval)):
			before := used
			if used = cpuTime(); used-before > busyCPUTime || isRaftLeader() {
				busyAt = time.Now()
			}
		}
		if isIdle := time.Since(busyAt) >= idleAfter; isIdle != wasIdle {
			wasIdle = isIdle
			onChange(isIdle)
		}
	}
}

func readCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It fails only for invalid arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
