package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/poll"
)

// niceValue gives the agent about nine times the CPU share of an ordinary process. The agent needs little CPU time, but
// its Raft heartbeats and keepalives must be on time even if PostgreSQL's backends saturate the host.
const niceValue = -10

// RaisePriority raises the CPU priority of this process until ctx ends. Child processes get the normal priority. So do
// new threads, which is why a goroutine repeats the work. Without CAP_SYS_NICE, RaisePriority only logs a message.
func RaisePriority(ctx context.Context, log *slog.Logger) {
	if err := raiseSessionPriority(); err != nil {
		log.Debug("could not raise the priority of the agent's session", "error", err)
	}
	raised, err := raiseThreadPriority(nil)
	if err != nil {
		log.Info("the agent runs at normal priority, so an overloaded host can cause a failover", "error", err)
		return
	}
	go func() {
		for poll.Tick(ctx, time.Second) {
			raised, _ = raiseThreadPriority(raised) // The first call has shown that it is permitted.
		}
	}()
}

// raiseSessionPriority raises the priority of this process's session, if the process leads one. Linux may divide the
// CPU time among sessions first (see "The autogroup feature" in sched(7)). Child processes have sessions of their own.
func raiseSessionPriority() error {
	if session, err := unix.Getsid(0); err != nil || session != os.Getpid() {
		return err
	}
	err := os.WriteFile("/proc/self/autogroup", fmt.Append(nil, niceValue), 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// raiseThreadPriority raises the priority of each thread that is not in its previous result. It returns all threads.
func raiseThreadPriority(previous []int) (threads []int, err error) {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return nil, fmt.Errorf("could not list threads: %w", err)
	}
	attr := unix.SchedAttr{Policy: unix.SCHED_NORMAL, Nice: niceValue, Flags: unix.SCHED_FLAG_RESET_ON_FORK}
	for _, t := range tasks {
		id, _ := strconv.Atoi(t.Name())
		threads = append(threads, id)
		if slices.Contains(previous, id) {
			continue
		}
		if err := unix.SchedSetAttr(id, &attr, 0); err != nil && !errors.Is(err, unix.ESRCH) {
			return nil, fmt.Errorf("could not set the nice value of thread %d: %w", id, err)
		}
	}
	return threads, nil
}
