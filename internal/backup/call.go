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

// lastLines is how much of what a failed program said its error shows.
const lastLines = 12

// infoLine is what a program says although all is well.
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

// read returns what is at path, by the rights of PostgreSQL's account.
func read(ctx context.Context, run Runner, path string) ([]byte, error) {
	out, _, err := call(ctx, run, []string{"cat", path}, nil, nil)
	return out, err
}

// finishRestore takes the signal files out of a folder to which a backup was restored: how it is opened is the caller's matter. Without backup_label
// PostgreSQL would take what is there for the state at one moment, which it is not.
func finishRestore(ctx context.Context, run Runner, dir string) error {
	if _, err := read(ctx, run, filepath.Join(dir, "backup_label")); err != nil {
		return fmt.Errorf("it left no whole backup: %w", err)
	}
	_, _, err := call(ctx, run, []string{"rm", "-f", filepath.Join(dir, "recovery.signal"), filepath.Join(dir, "standby.signal")}, nil, nil)
	return err
}

func wrap(doing string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", doing, err)
	}
	return nil
}
