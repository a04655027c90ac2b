package host

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
)

// CancelGrace is how long a cancelled tool may take to clean up after SIGINT.
const CancelGrace = 10 * time.Second

// outputLimits holds how many megabytes of output a program may write before it is stopped. All standard output is kept
// in memory, but only the last lines of standard error.
type outputLimits struct{ stdoutMB, stderrMB int64 }

var (
	toolOutput = outputLimits{stdoutMB: 16, stderrMB: 256}
	// programOutput applies to third-party programs. It is large enough for pgBackRest's list of 3 million WAL
	// segments, and for its log of 20 million files.
	programOutput = outputLimits{stdoutMB: 256, stderrMB: 4096}
)

// Command describes one run of a program.
type Command struct {
	Name         string
	Args         []string
	Env          []string
	Stdin        string
	Dir          string         // the working directory; empty means the root directory
	CancelSignal syscall.Signal // ends a cancelled run; 0 means SIGINT, which lets the program clean up
	OnLine       func(string)   // is called for every line of standard error
	output       outputLimits   // The zero value means toolOutput.

	// QuotesValues lets the returned error include parameter values. Set it only if the error is shown solely to the
	// user who supplied the values.
	QuotesValues bool
}

// Run runs one of PostgreSQL's programs as PostgreSQL's OS account and returns its standard output. An error includes
// the last lines of standard error.
func (h *Host) Run(ctx context.Context, command Command) ([]byte, error) {
	tail := &TailWriter{onLine: command.OnLine}
	out, err := h.Execute(ctx, h.Tools().Path(command.Name), command, CancelGrace, tail)
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("%s: %w", command.Name, context.Cause(ctx))
	case err != nil:
		if !command.QuotesValues {
			for i, line := range tail.lines {
				tail.lines[i] = omitParameterValue(line)
			}
		}
		return nil, fmt.Errorf("%s: %w: %s", command.Name, err, tail)
	}
	return out, nil
}

// RunTool runs the named PostgreSQL program with arguments, as PostgreSQL's OS account, and returns its standard
// output.
func (h *Host) RunTool(ctx context.Context, name string, args ...string) ([]byte, error) {
	return h.Run(ctx, Command{Name: name, Args: args})
}

// Execute runs the program at path as PostgreSQL's OS account and returns its standard output. The program is killed if
// the agent dies. Otherwise it could still be modifying the data directory when a restarted agent begins to use it.
// When ctx ends, the program is signalled, and is killed after the grace period.
func (h *Host) Execute(
	ctx context.Context, path string, t Command, grace time.Duration, stderr io.Writer,
) ([]byte, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	cmd := h.newProcess(ctx, path, t.Args, append(h.ToolEnvironment(), t.Env...), grace)
	cmd.Dir = cmp.Or(t.Dir, cmd.Dir)
	// The whole process group is signalled, because pg_basebackup and initdb have children that keep writing.
	kill := func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	var late *time.Timer
	cmd.Cancel = func() error {
		late = time.AfterFunc(grace, kill)
		return syscall.Kill(-cmd.Process.Pid, cmp.Or(t.CancelSignal, syscall.SIGINT))
	}
	var out chunks
	limits := cmp.Or(t.output, toolOutput)
	boundedOut := &limit.OutputWriter{To: &out, Name: "standard output", MaxMB: limits.stdoutMB, Stop: stop}
	boundedErr := &limit.OutputWriter{To: stderr, Name: "standard error", MaxMB: limits.stderrMB, Stop: stop}
	cmd.Stdout, cmd.Stderr = boundedOut, boundedErr
	if t.Stdin != "" {
		cmd.Stdin = strings.NewReader(t.Stdin)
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

// newProcess returns a command that runs as PostgreSQL's OS account, and is killed when the thread that starts it
// exits.
func (h *Host) newProcess(ctx context.Context, path string, args, env []string, grace time.Duration) *exec.Cmd {
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = "/"
	cmd.Env = env
	cmd.WaitDelay = grace
	cmd.SysProcAttr = h.Account.ProcessAttributes()
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return cmd
}

// chunks is an io.Writer that collects output in separate slices. Unlike a bytes.Buffer, it does not double its memory
// as it grows.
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

// tailLines is the number of lines at the end of a failed program's standard error that the returned error includes.
const tailLines = 12

// maxLineBytes is the maximum length of a line in a TailWriter. Longer lines are truncated.
const maxLineBytes = 4 << 10

// TailWriter keeps the last lines of its input, and passes each line to a callback. A carriage return also ends a line,
// as it does in progress reports.
type TailWriter struct {
	onLine  func(string)
	partial []byte
	lines   []string
}

func (w *TailWriter) Write(p []byte) (int, error) {
	for rest := p; ; {
		end := bytes.IndexAny(rest, "\r\n")
		if end < 0 {
			w.extendLine(rest)
			return len(p), nil
		}
		w.extendLine(rest[:end])
		line := string(w.partial)
		w.partial, rest = w.partial[:0], rest[end+1:]
		if w.onLine != nil {
			w.onLine(line)
		}
		line = strings.TrimSpace(line)
		if line != "" {
			w.lines = append(w.lines, line)
			w.lines = w.lines[max(0, len(w.lines)-tailLines):]
		}
	}
}

func (w *TailWriter) extendLine(p []byte) {
	w.partial = append(w.partial, p[:min(len(p), maxLineBytes-len(w.partial))]...)
}

// endLine passes a last line without a line end to the callback.
func (w *TailWriter) endLine() {
	if len(w.partial) > 0 {
		_, _ = w.Write([]byte{'\n'}) // Write never fails.
	}
}

// String returns the kept lines, joined by semicolons.
func (w *TailWriter) String() string {
	lines := w.lines
	if s := strings.TrimSpace(string(w.partial)); s != "" {
		lines = append(slices.Clip(lines), s)
	}
	return strings.Join(lines, "; ")
}

const (
	// programGrace is how long a cancelled third-party program may clean up. It is also how long the program's output
	// pipes may stay open after it has exited.
	programGrace = 2 * time.Second
	// maxPrograms limits the third-party programs that run at once. If a file system hangs, every call of RunProgram
	// leaves an unkillable process behind.
	maxPrograms = 64
)

// outputIsLogged takes the place of a hook's or a third-party program's output in an error.
const outputIsLogged = "see 'matriarch logs' for its output"

// RunProgram runs a third-party program, such as a backup tool, as PostgreSQL's OS account and in the environment of an
// archive_command. It returns the standard output, and passes each line of standard error to onLine. PostgreSQL's
// programs come first in PATH. An error wraps *exec.ExitError, or exec.ErrNotFound or fs.ErrNotExist if the program is
// not installed. The last lines of standard error are then logged. They are not in the error, which viewers can read.
// The standard output is also returned with an *exec.ExitError.
//
// RunProgram returns soon after ctx ends. A process that is blocked on a hung file system cannot be killed, so it is
// abandoned and exits when the file system responds.
func (h *Host) RunProgram(ctx context.Context, argv, env []string, onLine func(line string)) ([]byte, error) {
	name := filepath.Base(argv[0])
	if h.runningPrograms.Add(1) > maxPrograms {
		h.runningPrograms.Add(-1)
		return nil, message.Errorf("cannot start %s: %d programs started earlier are still running;"+
			"\nHINT: check what blocks them, for example a network file system", name, maxPrograms)
	}
	path := argv[0]
	if own := h.Tools().Path(path); !strings.Contains(path, "/") && isFile(own) {
		path = own
	}
	var mu sync.Mutex // guards left
	left := false
	lines := &TailWriter{onLine: func(line string) {
		mu.Lock()
		defer mu.Unlock()
		if !left {
			onLine(line)
		}
	}}
	env = append([]string{"PATH=" + h.Tools().Dir + ":" + os.Getenv("PATH")}, env...)
	env = append(ServerVariables(), env...)
	t := Command{Args: argv[1:], Env: env, CancelSignal: syscall.SIGTERM, output: programOutput}
	type result struct {
		out []byte
		err error
	}
	ended := make(chan result, 1)
	go func() {
		out, err := h.Execute(ctx, path, t, programGrace, lines)
		if errors.Is(err, exec.ErrWaitDelay) { // A child still holds the output, as a persistent ssh connection does.
			err = nil
		}
		lines.endLine()
		if output := lines.String(); err != nil && output != "" && h.QuotesPrograms {
			err = fmt.Errorf("%w: %s", err, output)
		} else if err != nil && output != "" && h.outputLogRate.Allow(output) {
			h.Log.Info("output of a failed program", "program", name, "error", err, "output", output)
		}
		// The count drops before the result is sent. Otherwise, the next program could be refused at the limit.
		h.runningPrograms.Add(-1)
		ended <- result{out, err}
	}()
	var r result
	select {
	case r = <-ended:
	case <-ctx.Done():
		select {
		case r = <-ended:
		case <-time.After(2 * programGrace):
			mu.Lock()
			left = true
			mu.Unlock()
			return nil, message.Errorf("%s: %w;"+
				"\nDETAIL: the process could not be killed and is still running:"+
				"\nHINT: check what blocks it, for example a network file system", name, context.Cause(ctx))
		}
	}
	err := cmp.Or(context.Cause(ctx), r.err)
	_, hasExited := errors.AsType[*exec.ExitError](err)
	switch {
	case hasExited && lines.String() != "" && !h.QuotesPrograms:
		return r.out, fmt.Errorf("%s: %w (%s)", name, err, outputIsLogged)
	case hasExited:
		return r.out, fmt.Errorf("%s: %w", name, err)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return r.out, nil
}

func isFile(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode().IsRegular()
}

// hookGrace is how long RunHook waits for the output pipes of a killed hook to close.
const hookGrace = time.Second

const (
	maxHookOutputMB = 16   // A hook that writes more is killed, and fails.
	maxHookLogLines = 1000 // Further lines of one run are not logged.
)

// RunHook runs an operator's hook command as PostgreSQL's OS account, in a new process session. The environment has
// only PATH, HOME, USER, LANG and the entries of env. The output is logged line by line. An error omits it, because
// viewers can read errors. When ctx ends, the command and its children are killed.
func (h *Host) RunHook(ctx context.Context, name string, argv, env []string) error {
	running, stop := context.WithCancel(ctx)
	defer stop()
	cmd := h.newProcess(running, argv[0], argv[1:], append(h.Account.Environment(), env...), hookGrace)
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	lines := 0
	out := &TailWriter{onLine: func(line string) {
		line = strings.TrimSpace(line)
		if line == "" {
			return
		}
		lines++
		switch {
		case lines <= maxHookLogLines:
			h.Log.Info("hook output", "hook", name, "output", line)
		case lines == maxHookLogLines+1:
			h.Log.Warn("further output of the hook is not logged", "hook", name, "lines", maxHookLogLines)
		}
	}}
	bounded := &limit.OutputWriter{
		To: out, Name: "standard output and standard error", MaxMB: maxHookOutputMB, Stop: stop,
	}
	cmd.Stdout, cmd.Stderr = bounded, bounded
	runtime.LockOSThread() // the death signal is sent when the forking thread ends
	defer runtime.UnlockOSThread()
	began := time.Now()
	err := cmd.Run()
	out.endLine()
	what := fmt.Sprintf("hook %s (%s)", name, filepath.Base(argv[0]))
	switch {
	case bounded.Err() != nil:
		return fmt.Errorf("%s: %w", what, bounded.Err())
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("%s timed out after %s", what,
			fsm.FormatDuration(time.Since(began).Round(100*time.Millisecond)))
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w", what, context.Cause(ctx))
	case err != nil:
		return fmt.Errorf("%s: %w (%s)", what, err, outputIsLogged)
	}
	h.Log.Info("hook succeeded", "hook", name, "took", time.Since(began).String())
	return nil
}
