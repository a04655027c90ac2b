package pgmanager

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"matriarch/internal/limit"
	"matriarch/pgmanager/pgconf"
)

// toolGrace is how long a cancelled tool may take to clean up after SIGINT.
const toolGrace = 10 * time.Second

// outputLimits are the megabytes that a program may write before it is stopped. Standard output is kept in memory. Of
// standard error, only the last lines are kept.
type outputLimits struct{ stdoutMB, stderrMB int64 }

var (
	toolOutput = outputLimits{stdoutMB: 16, stderrMB: 256}
	// programOutput has room for pgBackRest's list of 3 million WAL segments, and for its log of 20 million files.
	programOutput = outputLimits{stdoutMB: 256, stderrMB: 4096}
)

// tool is one run of one of PostgreSQL's programs.
type tool struct {
	name   string
	args   []string
	env    []string
	in     string         // stdin
	end    syscall.Signal // ends a cancelled run; 0: SIGINT, upon which it cleans up
	onLine func(string)   // every line of stderr
	output outputLimits   // The zero value means toolOutput.

	quotesValues bool // the error may quote values of parameters, because it is only shown to the user who gave them
}

// run runs one of PostgreSQL's programs and returns its stdout.
func (m *Manager) run(ctx context.Context, t tool) ([]byte, error) {
	tail := &tailWriter{onLine: t.onLine}
	out, err := m.execute(ctx, m.tools.Path(t.name), t, toolGrace, tail)
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("%s: %w", t.name, context.Cause(ctx))
	case err != nil:
		if !t.quotesValues {
			for i, line := range tail.lines {
				tail.lines[i] = omitParameterValue(line)
			}
		}
		return nil, fmt.Errorf("%s: %w: %s", t.name, err, tail)
	}
	return out, nil
}

// execute runs a program as PostgreSQL's account. It dies with us, so that it never works on a data directory that a restarted agent already
// uses. One that was cancelled has the grace to clean up.
func (m *Manager) execute(ctx context.Context, path string, t tool, grace time.Duration, stderr io.Writer) ([]byte, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	cmd := exec.CommandContext(ctx, path, t.args...)
	cmd.Dir = "/"
	cmd.Env = append(m.environment(), t.env...)
	// A group of its own: pg_basebackup and initdb have children that keep writing.
	kill := func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	var late *time.Timer
	cmd.Cancel = func() error {
		late = time.AfterFunc(grace, kill)
		return syscall.Kill(-cmd.Process.Pid, cmp.Or(t.end, syscall.SIGINT))
	}
	cmd.WaitDelay = grace
	cmd.SysProcAttr = m.os.ProcessAttributes()
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	var out chunks
	limits := cmp.Or(t.output, toolOutput)
	boundedOut := &limit.Output{To: &out, Name: "standard output", MaxMB: limits.stdoutMB, Stop: stop}
	boundedErr := &limit.Output{To: stderr, Name: "standard error", MaxMB: limits.stderrMB, Stop: stop}
	cmd.Stdout, cmd.Stderr = boundedOut, boundedErr
	if t.in != "" {
		cmd.Stdin = strings.NewReader(t.in)
	}
	runtime.LockOSThread() // the death signal is sent when the forking thread ends
	defer runtime.UnlockOSThread()
	err := cmd.Run()
	if late != nil {
		late.Stop()
		kill()
	}
	if err := cmp.Or(boundedOut.Err(), boundedErr.Err()); err != nil {
		kill() // The closed pipe may have ended the program, but not its children.
		return nil, err
	}
	return bytes.Join(out, nil), err
}

// chunks collects output. Unlike a bytes.Buffer, it does not double its memory as it grows.
type chunks [][]byte

func (c *chunks) Write(p []byte) (int, error) {
	const chunkSize = 64 << 10
	if last := len(*c) - 1; last >= 0 && len((*c)[last])+len(p) <= chunkSize {
		(*c)[last] = append((*c)[last], p...)
	} else {
		*c = append(*c, bytes.Clone(p))
	}
	return len(p), nil
}

// environment is ours without what would change the behaviour of PostgreSQL or tell systemd about the wrong process.
func (m *Manager) environment() []string {
	env := []string{"LC_ALL=C", "HOME=" + m.os.Home, "USER=" + m.os.Name, "LOGNAME=" + m.os.Name}
	for _, kv := range os.Environ() {
		k, _, _ := strings.Cut(kv, "=")
		switch {
		case pgconf.ClientVariable(k), strings.HasPrefix(k, "MATRIARCH"), strings.HasPrefix(k, "LISTEN_"), strings.HasPrefix(k, "LC_"):
		case k == "HOME", k == "USER", k == "LOGNAME", k == "LANG", k == "NOTIFY_SOCKET", k == "WATCHDOG_USEC", k == "WATCHDOG_PID", k == "INVOCATION_ID":
		default:
			env = append(env, kv)
		}
	}
	return env
}

// tailLines is how much of a failed tool's stderr the error shows.
const tailLines = 12

// maxLineBytes is how much of a line a tailWriter keeps. The rest of the line is discarded.
const maxLineBytes = 4 << 10

// tailWriter keeps the last lines and hands each one on. Progress lines end in a carriage return.
type tailWriter struct {
	onLine func(string)
	part   []byte
	lines  []string
}

var _ io.Writer = (*tailWriter)(nil)

func (w *tailWriter) Write(p []byte) (int, error) {
	for rest := p; ; {
		end := bytes.IndexAny(rest, "\r\n")
		if end < 0 {
			w.extendLine(rest)
			return len(p), nil
		}
		w.extendLine(rest[:end])
		line := string(w.part)
		w.part, rest = w.part[:0], rest[end+1:]
		if w.onLine != nil {
			w.onLine(line)
		}
		if line = strings.TrimSpace(line); line != "" {
			w.lines = append(w.lines, line)
			w.lines = w.lines[max(0, len(w.lines)-tailLines):]
		}
	}
}

func (w *tailWriter) extendLine(p []byte) {
	w.part = append(w.part, p[:min(len(p), maxLineBytes-len(w.part))]...)
}

// String joins what is kept.
func (w *tailWriter) String() string {
	lines := w.lines
	if s := strings.TrimSpace(string(w.part)); s != "" {
		lines = append(slices.Clip(lines), s)
	}
	return strings.Join(lines, "; ")
}
