package backup

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
)

// runProgram runs a program once, and returns its standard output and its exit code. The code is 0 if the program could
// not be started.
func runProgram(
	ctx context.Context, run Runner, argv, env []string, progress func(line string),
) (out []byte, code int, err error) {
	out, err = run.RunProgram(ctx, argv, env, func(line string) {
		if line := strings.TrimSpace(line); line != "" && progress != nil {
			progress(line)
		}
	})
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exit.ExitCode()
	}
	return out, code, err
}

// readFile reads a file with the permissions of PostgreSQL's account.
func readFile(ctx context.Context, run Runner, path string) ([]byte, error) {
	out, _, err := runProgram(ctx, run, []string{"cat", path}, nil, nil)
	return out, err
}

// finishRestore removes recovery.signal and standby.signal from a restored backup, because the caller decides how to
// start the server. It returns an error if backup_label is missing. Without that file PostgreSQL would start recovery
// at the wrong checkpoint, and would corrupt the data.
func finishRestore(ctx context.Context, run Runner, dir string) error {
	if _, err := readFile(ctx, run, filepath.Join(dir, "backup_label")); err != nil {
		return fmt.Errorf("the backup tool restored an incomplete backup without backup_label: %w", err)
	}
	_, _, err := runProgram(ctx, run,
		[]string{"rm", "-f", filepath.Join(dir, "recovery.signal"), filepath.Join(dir, "standby.signal")}, nil, nil)
	return err
}

func wrapError(action string, err error) error {
	if err != nil {
		return fmt.Errorf("could not %s: %w", action, err)
	}
	return nil
}
