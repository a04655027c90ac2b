package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/poll"
)

// niceValue gives the agent about nine times the CPU share of an ordinary process. The agent needs little CPU time, but
// its Raft heartbeats and keepalives must be on time even if PostgreSQL's backends saturate the host.
const niceValue = -10

// RaiseSessionPriority raises the priority of this process's session, if the process leads one. Linux may divide the
// CPU time among sessions first (see "The autogroup feature" in sched(7)). Child processes have sessions of their own.
func RaiseSessionPriority() error {
	if session, err := unix.Getsid(0); err != nil || session != os.Getpid() {
		return err
	}
	err := os.WriteFile("/proc/self/autogroup", fmt.Append(nil, niceValue), 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// KeepThreadPriority raises the priority of every thread until ctx ends. It returns an error at once without
// CAP_SYS_NICE. Child processes get the normal priority. So do new threads, which is why the function repeats its work.
func KeepThreadPriority(ctx context.Context) error {
	for {
		if err := raiseThreadPriority(); err != nil {
			return err
		}
		if !poll.Tick(ctx, time.Second) {
			return nil
		}
	}
}

func raiseThreadPriority() error {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return fmt.Errorf("could not list threads: %w", err)
	}
	attr := unix.SchedAttr{Policy: unix.SCHED_NORMAL, Nice: niceValue, Flags: unix.SCHED_FLAG_RESET_ON_FORK}
	for _, t := range tasks {
		id, _ := strconv.Atoi(t.Name())
		if err := unix.SchedSetAttr(id, &attr, 0); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("could not set the nice value of thread %d: %w", id, err)
		}
	}
	return nil
}
