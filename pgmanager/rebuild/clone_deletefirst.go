package rebuild

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// otherStandbyTimeout is how long a clone that deletes the old data first waits while no other standby advances.
const otherStandbyTimeout = time.Minute

// awaitOtherStandby waits until another standby has flushed the primary's current WAL, or until no other standby is
// connected. It runs before the local data is deleted, because this node may be the only standby that has a commit.
func (c *Cloner) awaitOtherStandby(ctx context.Context, primary host.Upstream) error {
	conn, err := c.Sessions.ConnectTo(ctx, primary)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	var end string
	// The query fails on a standby.
	if err := conn.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn()::text").Scan(&end); err != nil {
		return err
	}
	const sql = `SELECT coalesce(bool_or(coalesce(flush_lsn >= $1::pg_lsn, false)), true),
		coalesce(sum(flush_lsn - '0/0'), 0)::int8 FROM pg_stat_replication JOIN pg_replication_slots ON pid = active_pid
		WHERE starts_with(slot_name, $2) AND slot_name <> $3`
	var flushed atomic.Int64
	err = poll.WhileAdvancing(ctx, otherStandbyTimeout, flushed.Load, func(ctx context.Context) error {
		return poll.Until(ctx, poll.Interval, func() (has bool, err error) {
			var bytes int64
			err = conn.QueryRow(ctx, sql, end, pgformat.SlotPrefix, primary.Slot).Scan(&has, &bytes)
			flushed.Store(bytes)
			return has, err
		})
	})
	if _, hasStalled := errors.AsType[*poll.StalledError](err); hasStalled {
		return message.Errorf("all other standbys are lagging, and made %w:\nHINT: try again when one has caught up",
			err)
	}
	return err
}

// deleteOldDataDir deletes the data directory to make room for the clone. It first records the deletion in the local
// state, so that a half-deleted directory is never started, and so that the locations of pg_wal and the tablespaces are
// remembered.
func (c *Cloner) deleteOldDataDir(ctx context.Context, up Source, l datadir.Layout, note host.SetAsideNote) error {
	if !note.IsPrefix {
		return message.Errorf("cannot delete data directory %s:"+
			"\nDETAIL: it may contain writes that are missing on the primary:"+
			"\nHINT: inspect it, then move or delete it manually", c.Host.DataDir)
	}
	if err := c.awaitOtherStandby(ctx, up.primary()); err != nil {
		return fmt.Errorf("could not confirm that another standby has this node's WAL: %w", err)
	}
	if up.Method.BeforeDelete != nil {
		if err := up.Method.BeforeDelete(ctx); err != nil {
			return err
		}
	}
	err := c.State.Update(func(rec *host.LocalState) error {
		rec.Unfinished.OldDataIntact = false
		rec.Unfinished.DeletionStamp, rec.Unfinished.ExternalLocations = l.Stamp, l.OldLocations
		return ctx.Err() // An election cancels the clone because it needs the old data, so do not delete.
	})
	if err != nil {
		return err
	}
	return c.Data.FinishDelete()
}

// checkSourceReadable tests that the source can be cloned, before the local data is deleted to make room for the clone.
// It takes a base backup of the source and discards it. This fails wherever the real clone would fail: on a page with a
// wrong checksum, or on a file that the source cannot read.
func (c *Cloner) checkSourceReadable(ctx context.Context, up Source, src SourceInfo) error {
	// With -X none, the source would wait until its WAL is archived, possibly forever.
	cmd, done, err := c.baseBackupCommand(up, "-X", "fetch", "--no-manifest")
	if err != nil {
		return err
	}
	defer done()
	var output checkOutput
	switch {
	case c.Host.Tools().Version.Major() >= 15:
		cmd.Args, cmd.OnLine = append(cmd.Args, "--target=blackhole"), output.addLine
		_, err = c.Host.Run(ctx, cmd)
	case len(src.Tablespaces) == 0:
		script := []string{"/bin/sh", "-c", `exec pg_basebackup -Ft -D - "$@" >/dev/null`, "sh"}
		if _, err = c.Host.RunProgram(ctx, append(script, cmd.Args...), cmd.Env, output.addLine); err != nil {
			err = fmt.Errorf("pg_basebackup: %w: %s", err, output.last)
		}
	default: // PostgreSQL 14 cannot send several tablespaces to standard output.
		c.Host.Log.Warn("cannot check the clone's source before deleting the old data: with tablespaces, " +
			"the check requires PostgreSQL 15")
	}
	if err != nil && (ctx.Err() != nil || !output.failedOnlyOnRecycledWAL()) {
		return message.Errorf("the data directory was not deleted, because %s cannot be cloned:"+
			"\nDETAIL: %w;"+
			"\nHINT: if the source has damaged pages, switch over to this node", up.Address(), err)
	}
	return nil
}

// checkOutput collects and classifies the error messages of the pg_basebackup run that tests a clone's source. The
// messages are needed because pg_basebackup uses the same exit code for all failures.
type checkOutput struct {
	last                       string
	walRemoved, checksumErrors bool
}

func (o *checkOutput) addLine(line string) {
	o.last = line
	o.walRemoved = o.walRemoved || strings.Contains(line, "has already been removed") ||
		strings.Contains(line, "could not find WAL file") || strings.Contains(line, "could not find any WAL files")
	o.checksumErrors = o.checksumErrors || strings.Contains(line, "checksum verification fail")
}

// failedOnlyOnRecycledWAL reports whether pg_basebackup failed only because the source recycled the backup's WAL in the
// meantime. That is not a sign of corruption, and it cannot happen to the real clone, which streams its WAL.
func (o *checkOutput) failedOnlyOnRecycledWAL() bool { return o.walRemoved && !o.checksumErrors }
