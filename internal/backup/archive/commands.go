package archive

import (
	"context"
	"errors"
	"fmt"
	"os/exec"

	"matriarch/internal/backup"
	"matriarch/pgmanager/pgformat"
)

// Commands is a Store that runs an operator's own archive_command and restore_command, as PostgreSQL would run them.
type Commands struct {
	Archive string
	Restore string // empty if files cannot be fetched from the archive
	DataDir string
	Runner  backup.Runner
}

// Push runs the archive_command. Most such commands fail if the file is already archived, even with the same content.
// After a failure, Push therefore fetches the archived file and compares it. It returns nil if the content is equal,
// and backup.ErrDiffers if it is not.
func (c Commands) Push(ctx context.Context, name, path string) error {
	err := c.runShell(ctx, "archive_command", pgformat.ExpandCommand(c.Archive, name, path, ""))
	if err == nil || c.Restore == "" || ctx.Err() != nil {
		return err
	}
	fetchedPath := path + ".archived"
	//nolint:errcheck // The next copy replaces one that is left.
	defer c.runShell(context.WithoutCancel(ctx), "could not remove the fetched WAL file",
		"rm -f "+pgformat.QuoteForShell(fetchedPath))
	if gerr := c.Get(ctx, name, fetchedPath); gerr != nil {
		return err
	}
	compare := "cmp " + pgformat.QuoteForShell(path) + " " + pgformat.QuoteForShell(fetchedPath)
	if cerr := c.runShell(ctx, "comparison with the archived file", compare); cerr != nil {
		return fmt.Errorf("%w: %w", backup.ErrDiffers, cerr)
	}
	return nil
}

// Get runs the restore_command. As for PostgreSQL, an exit code from 1 to 125 yields backup.ErrMissing, because such a
// command does not distinguish a missing file from an unreachable archive. The others mean a signal or a missing
// program.
func (c Commands) Get(ctx context.Context, name, path string) error {
	err := c.runShell(ctx, "restore_command", pgformat.ExpandCommand(c.Restore, name, path, ""))
	exit, hasExited := errors.AsType[*exec.ExitError](err)
	if hasExited && exit.ExitCode() > 0 && exit.ExitCode() <= 125 && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", backup.ErrMissing, err)
	}
	return err
}

func (c Commands) runShell(ctx context.Context, action, command string) error {
	argv := []string{"/bin/sh", "-c", "cd " + pgformat.QuoteForShell(c.DataDir) + " && " + command}
	if _, err := c.Runner.RunProgram(ctx, argv, nil, func(string) {}); err != nil {
		return fmt.Errorf("%s: %w", action, err)
	}
	return nil
}
