package backup

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"

	"matriarch/internal/redact"
)

// lastLines is how many lines of a failed program's standard error its error shows.
const lastLines = 12

// infoLine matches the lines of standard error that report no problem.
var infoLine = regexp.MustCompile(`^(INFO|DETAIL): `)

var redactor = sync.OnceValue(func() *redact.Redactor { return redact.New(nil) })

// call runs a program once. code is its exit code, 0 if it has none; the error ends with its last lines.
func call(ctx context.Context, run Runner, argv, env []string, progress func(line string)) (out []byte, code int, err error) {
	var said []string
	out, err = run.RunProgram(ctx, argv, env, func(line string) {
		if line = strings.TrimSpace(line); line == "" {
			return
		}
		if !infoLine.MatchString(line) {
			said = append(said, line)
			said = said[max(0, len(said)-lastLines):]
		}
		if progress != nil {
			progress(line)
		}
	})
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		// Viewers can read the error in the status and the history.
		return out, exit.ExitCode(), fmt.Errorf("%w: %s", err, redactor().Clean(strings.Join(said, "; ")))
	}
	return out, 0, err
}

// read reads a file with the permissions of PostgreSQL's account.
func read(ctx context.Context, run Runner, path string) ([]byte, error) {
	out, _, err := call(ctx, run, []string{"cat", path}, nil, nil)
	return out, err
}

// finishRestore removes the signal files from a restored backup, because the caller decides how to start it. It fails
// without backup_label: PostgreSQL would take the files for a consistent snapshot, which they are not.
func finishRestore(ctx context.Context, run Runner, dir string) error {
	if _, err := read(ctx, run, filepath.Join(dir, "backup_label")); err != nil {
		return fmt.Errorf("it left no whole backup: %w", err)
	}
	_, _, err := call(ctx, run,
		[]string{"rm", "-f", filepath.Join(dir, "recovery.signal"), filepath.Join(dir, "standby.signal")}, nil, nil)
	return err
}

func wrap(doing string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", doing, err)
	}
	return nil
}
