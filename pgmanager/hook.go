package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"matriarch/internal/limit"
)

// hookGrace is how long the output of a killed hook is waited for.
const hookGrace = time.Second

const (
	maxHookOutputMB = 16   // A hook that writes more is killed, and fails.
	maxHookLogLines = 1000 // Further lines of one run are not logged.
)

// RunHook runs an operator's command as PostgreSQL's account, in a session of its own, with nothing in its environment but PATH, HOME, USER,
// LANG and env. Its output goes to the log line by line; the error has its last lines. When ctx ends the command and its children are killed.
func (m *Manager) RunHook(ctx context.Context, name string, argv, env []string) error {
	running, stop := context.WithCancel(ctx)
	defer stop()
	cmd := exec.CommandContext(running, argv[0], argv[1:]...)
	cmd.Dir = "/"
	cmd.Env = append(m.os.Environment(), env...)
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = hookGrace
	cmd.SysProcAttr = m.os.ProcessAttributes()
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	lines := 0
	out := &tailWriter{onLine: func(line string) {
		if line = strings.TrimSpace(line); line == "" {
			return
		}
		switch lines++; {
		case lines <= maxHookLogLines:
			m.log.Info("hook says", "hook", name, "output", line)
		case lines == maxHookLogLines+1:
			m.log.Warn("further output of the hook is not logged", "hook", name, "lines", maxHookLogLines)
		}
	}}
	bounded := &limit.Output{To: out, Name: "standard output and standard error", MaxMB: maxHookOutputMB, Stop: stop}
	cmd.Stdout, cmd.Stderr = bounded, bounded
	runtime.LockOSThread() // the death signal is sent when the forking thread ends
	defer runtime.UnlockOSThread()
	began := time.Now()
	err := cmd.Run()
	what := fmt.Sprintf("hook %s (%s)", name, filepath.Base(argv[0]))
	switch {
	case bounded.Err() != nil:
		return fmt.Errorf("%s: %w", what, bounded.Err())
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("%s took longer than %s", what, time.Since(began).Round(100*time.Millisecond))
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w", what, context.Cause(ctx))
	case err != nil:
		return fmt.Errorf("%s: %w: %s", what, err, out)
	}
	m.log.Info("hook succeeded", "hook", name, "took", time.Since(began).String())
	return nil
}
