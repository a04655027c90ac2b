package archive

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"matriarch/internal/backup"
	"matriarch/internal/redact"
	"matriarch/pgmanager/pgconf"
)

// Commands are an operator's own archive_command and restore_command, run as PostgreSQL would run them.
type Commands struct {
	Archive string
	Restore string // empty: what is in the archive cannot be read
	DataDir string
	Runner  backup.Runner
}

// Push implements Store. Most such commands refuse a file that is there already, even the same one.
func (c Commands) Push(ctx context.Context, name, path string) error {
	err := c.shell(ctx, "archive_command", pgconf.ExpandCommand(c.Archive, name, path, ""))
	if err == nil || c.Restore == "" || ctx.Err() != nil {
		return err
	}
	there := path + ".archived"
	//nolint:errcheck // The next copy replaces one that is left.
	defer c.shell(context.WithoutCancel(ctx), "remove the copy", "rm -f "+pgconf.QuoteForShell(there))
	if gerr := c.Get(ctx, name, there); gerr != nil {
		return err
	}
	compare := "cmp " + pgconf.QuoteForShell(path) + " " + pgconf.QuoteForShell(there)
	if cerr := c.shell(ctx, "compare with the archive", compare); cerr != nil {
		return fmt.Errorf("%w: %w", backup.ErrDiffers, cerr)
	}
	return nil
}

// Get implements Store. Such a command does not distinguish a missing file from an unreachable archive.
func (c Commands) Get(ctx context.Context, name, path string) error {
	err := c.shell(ctx, "restore_command", pgconf.ExpandCommand(c.Restore, name, path, ""))
	if _, said := errors.AsType[*exec.ExitError](err); said && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", backup.ErrMissing, err)
	}
	return err
}

func (c Commands) shell(ctx context.Context, what, command string) error {
	var said string
	argv := []string{"/bin/sh", "-c", "cd " + pgconf.QuoteForShell(c.DataDir) + " && " + command}
	_, err := c.Runner.RunProgram(ctx, argv, nil, func(line string) {
		if line = strings.TrimSpace(line); line != "" {
			said = ": " + line
		}
	})
	if err != nil {
		// Every user can read this error in the status, and a program may repeat a password from its command line.
		secrets := append(redact.Fragments(c.Archive), redact.Fragments(c.Restore)...)
		return fmt.Errorf("%s: %w%s", what, err, redact.New(secrets).Clean(said))
	}
	return nil
}
