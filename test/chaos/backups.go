package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"
)

const backupLimit = 5 * time.Minute

// upWithBackups creates the cluster. If the options name a backup script, it also waits for a backup of each group, in
// a directory that all hosts share.
func (f *lab) upWithBackups(ctx context.Context, o options) error {
	if o.backupScript == "" {
		return f.up(ctx)
	}
	repository, script := filepath.Join(o.dir, "repository"), filepath.Join(o.dir, "backup.sh")
	err := errors.Join(os.Setenv("BACKUP_DIR", repository), // The agents pass this variable on to the script.
		sh("install -m 755 "+o.backupScript+" "+script+" && install -d -o postgres "+repository))
	if err == nil {
		err = f.up(ctx)
	}
	if err == nil {
		_, err = f.runCommand(ctx, backupLimit, "config", "set", "backup="+script, "restore_test_every=off", "--yes")
	}
	if err != nil {
		return err
	}
	return retryUntil(ctx, backupLimit, func() error {
		_, err := f.runCommandOn(ctx, f.nodes[0], backupLimit, "backup", "create")
		return err
	})
}

// checkRestore restores the cluster to the present, from the first backups and the WAL that was archived during the
// faults. Every acknowledged number must return, and no later one.
func (f *lab) checkRestore(ctx context.Context, v *verdict) error {
	err := retryUntil(ctx, backupLimit, func() error {
		_, err := f.runCommandOn(ctx, f.nodes[0], backupLimit, "backup", "point", "after-faults")
		return err
	})
	for _, g := range groups() {
		err = errors.Join(err, f.exec(ctx, g, "INSERT INTO chaos_set VALUES (-1)"))
	}
	if err != nil {
		return err
	}
	if _, err := f.runCommandOn(ctx, f.nodes[0], backupLimit, "restore", "--to", "after-faults", "--yes"); err != nil {
		return err
	}
	if _, err := f.converge(ctx, backupLimit); err != nil {
		return err
	}
	f.trace.logf("the cluster is restored")
	for _, l := range v.loads {
		f.check(ctx, l, v)
	}
	return nil
}
