package fence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

// spawnTimeout bounds the wait for a new sentinel to answer.
const spawnTimeout = 10 * time.Second

// SpawnConfig describes how to start a sentinel process.
type SpawnConfig struct {
	Executable string   // absolute path
	Args       []string // without the program's name
	Env        []string // nil: the caller's
	LogFile    string   // receives the sentinel's standard output and standard error
	Socket     string   // the Unix socket on which the sentinel will listen
}

// Spawn starts a sentinel as a detached process, and waits until it responds. It does nothing if a sentinel already
// responds on the socket. The service manager must not kill the sentinel together with the agent (systemd:
// KillMode=process).
func Spawn(ctx context.Context, cfg SpawnConfig) error {
	ctx, cancel := context.WithTimeout(ctx, spawnTimeout)
	defer cancel()
	if _, err := Peek(ctx, cfg.Socket); err == nil {
		return nil
	}
	var log *os.File
	err := osuser.WithOwnRights(func() (err error) {
		log, err = os.OpenFile(cfg.LogFile, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
		return err
	})
	if err != nil {
		return fmt.Errorf("could not start sentinel (fencing process): %w", err)
	}
	defer log.Close()
	cmd := exec.Command(cfg.Executable, cfg.Args...)
	cmd.Env = cfg.Env
	cmd.Dir = "/"
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if os.Geteuid() == 0 { // The sentinel gets root's file permissions, which the caller may have dropped.
		cmd.SysProcAttr.Credential = &syscall.Credential{}
	}
	if err := startWithDefaultTimerSlack(cmd.Start); err != nil {
		return fmt.Errorf("could not start sentinel (fencing process): %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }() // Wait reaps a sentinel that exits before the agent.
	return awaitSentinel(ctx, cfg, ended)
}

// defaultTimerSlack is Linux's default timer slack: how much later than requested the kernel may end a sleep.
const defaultTimerSlack = 50 * time.Microsecond

// startWithDefaultTimerSlack calls start while this thread has the default timer slack. Otherwise the sentinel and
// PostgreSQL would inherit the caller's timer slack.
func startWithDefaultTimerSlack(start func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil {
		return start() // Imprecise timers are better than no sentinel.
	}
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(defaultTimerSlack.Nanoseconds()), 0, 0, 0) // A failure is tolerated.
	defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(own), 0, 0, 0) }()
	return start()
}

func awaitSentinel(ctx context.Context, cfg SpawnConfig, ended <-chan error) error {
	for nap := minBackoff; ; nap = min(2*nap, maxBackoff) {
		_, err := Peek(ctx, cfg.Socket)
		if err == nil {
			return nil
		}
		select {
		case exit := <-ended:
			if _, err := Peek(ctx, cfg.Socket); err == nil {
				return nil // Another sentinel started first and holds the lock.
			}
			return fmt.Errorf("could not start sentinel (fencing process): %w",
				errors.Join(errors.New("the process exited "+
					"immediately: see "+cfg.LogFile), exit))
		case <-ctx.Done():
			return fmt.Errorf("could not start sentinel (fencing process): no response on socket %s (%w); see %s",
				cfg.Socket, err, cfg.LogFile)
		case <-time.After(nap):
		}
	}
}
