package rebuild

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgwal"
)

// ErrFromBackup means that a clone failed because of the backup or the archive. A clone from a member may still work.
var ErrFromBackup = errors.New("could not restore the backup")

// CloneBackup describes a stored backup from which a standby is built, instead of running pg_basebackup.
type CloneBackup struct {
	Spec RestoreSpec // only Timeline, Size, Tablespaces and Unpack are used
	// Archived returns how far the group's WAL is archived. An error means that archiving will not advance.
	Archived     func() (fsm.Archived, error)
	StallTimeout time.Duration // how long the unpacking or the archiving may make no progress
}

// fillFromBackup restores a backup into the directories in l. It then makes the primary write a checkpoint, waits until
// that WAL is archived, and replays the archived WAL up to that point. Replaying so far ensures that the clone has
// every commit that this node acknowledged as a synchronous standby before it was cloned. All WAL in the clone is also
// in the archive.
//
// The checkpoint and the replay have no time limit. The restore_command limits the time for fetching each WAL file.
func (c *Cloner) fillFromBackup(
	ctx context.Context, primary host.Upstream, b CloneBackup, l datadir.Layout, progress ProgressFunc,
) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	u := c.Staging.newUnpackedBackup(l)
	var size atomic.Int64
	watching.Go(func() { cancel(c.watchBackup(ctx, primary, b, &size, progress)) })
	err := poll.WhileAdvancing(ctx, b.StallTimeout, size.Load, func(ctx context.Context) error {
		return u.unpack(ctx, b.Spec)
	})
	if _, hasStalled := errors.AsType[*poll.StalledError](err); hasStalled {
		return message.Errorf("the clone made %w:\nHINT: check that the backup repository is reachable", err)
	}
	if err != nil {
		return err
	}
	p := b.Spec
	p.TargetTime, p.RestorePoint = time.Now(), "matriarch clone "+l.Stamp
	checkpoint, end, err := c.writeRestorePoint(ctx, primary, p)
	if err != nil {
		return fmt.Errorf("could not create a restore point on the primary: %w", err)
	}
	if err := b.awaitArchived(ctx, end); err != nil {
		return fmt.Errorf("stopped waiting for the WAL up to %s to be archived: %w", end, err)
	}
	if err := u.replay(func() (fsm.LSN, error) { return end, c.replayClone(ctx, u, p, checkpoint) }); err != nil {
		return fmt.Errorf("replay of the archived WAL failed: %w", err)
	}
	return errutil.Wrap(c.copyConfiguration(ctx, primary, l.Dir), "could not copy the primary's configuration files")
}

// awaitArchived waits until the WAL up to end is archived, for as long as archiving advances.
func (b CloneBackup) awaitArchived(ctx context.Context, end fsm.LSN) error {
	readPosition := func() fsm.LSN {
		at, _ := b.Archived() // An error ends the wait below.
		return at.LSN
	}
	return poll.WhileAdvancing(ctx, b.StallTimeout, readPosition, func(ctx context.Context) error {
		return poll.Until(ctx, poll.Interval, func() (bool, error) {
			at, err := b.Archived()
			return at.Has(b.Spec.Timeline, end), err
		})
	})
}

// writeRestorePoint makes the primary write a checkpoint, create the restore point p.RestorePoint, and switch to a new
// WAL segment. It returns the LSNs of the checkpoint and of the restore point.
func (c *Cloner) writeRestorePoint(
	ctx context.Context, primary host.Upstream, p RestoreSpec,
) (checkpoint, end fsm.LSN, err error) {
	conn, err := c.Sessions.ConnectTo(ctx, primary)
	if err != nil {
		return 0, 0, err
	}
	defer pgxutil.Close(conn)
	if _, err := conn.Exec(ctx, "CHECKPOINT"); err != nil {
		return 0, 0, err
	}
	var tl fsm.Timeline
	err = conn.QueryRow(ctx, `SELECT timeline_id, (checkpoint_lsn - '0/0')::int8,
		(pg_create_restore_point($1) - '0/0')::int8 FROM pg_control_checkpoint()`, p.RestorePoint).
		Scan(&tl, &checkpoint, &end)
	if err != nil {
		return 0, 0, err
	}
	if tl != p.Timeline {
		return 0, 0, fmt.Errorf("the primary is now on timeline %d, not on timeline %d", tl, p.Timeline)
	}
	_, err = conn.Exec(ctx, "SELECT pg_switch_wal()")
	return checkpoint, end, err
}

// replayClone runs PostgreSQL on the unpacked backup until recovery reaches the restore point. The server shuts down
// there without being promoted.
func (c *Cloner) replayClone(ctx context.Context, u *unpackedBackup, p RestoreSpec, checkpoint fsm.LSN) error {
	dir := u.layout.Dir
	plan, err := u.planRecovery(ctx, p, walForClone)
	if err != nil {
		return err
	}
	undo, err := c.Staging.prepareRecovery(dir, "reject")
	if err != nil {
		return err
	}
	args := c.Staging.recoveryArgs(dir, p, plan, walForClone, "shutdown")
	if _, err := c.Host.RunTool(ctx, "postgres", args...); err != nil {
		return err
	}
	control, err := c.Host.ControlDataOf(ctx, dir)
	if err != nil {
		return err
	}
	if control.State != "shut down in recovery" || control.Timeline != p.Timeline || control.Checkpoint < checkpoint {
		return fmt.Errorf("recovery ended in state \"%s\" at %s on timeline %d, but must reach %s on timeline %d",
			control.State,
			control.Checkpoint, control.Timeline, checkpoint, p.Timeline)
	}
	return errors.Join(undo(), c.Host.Account.Do(func() error { return durable.SyncDir(dir) }))
}

// copyConfiguration copies the *.conf files of a server into dir. The WAL does not record changes to these files, not
// even those by ALTER SYSTEM.
func (c *Cloner) copyConfiguration(ctx context.Context, server host.Upstream, dir string) error {
	conn, err := c.Sessions.ConnectTo(ctx, server)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	rows, _ := conn.Query(ctx, `SELECT name, pg_read_binary_file(name)
		FROM (SELECT pg_ls_dir('.') UNION SELECT 'conf.d/' || pg_ls_dir('conf.d', true, false)) f (name)
		WHERE name LIKE '%.conf' AND NOT (pg_stat_file(name, true)).isdir`)
	var name string
	var text []byte
	_, err = pgx.ForEachRow(rows, []any{&name, &text}, func() error {
		path, err := pgwal.ResolveWithin(dir, name)
		if err == nil && strings.Contains(name, "/") {
			err = c.Host.Account.Do(func() error { return os.MkdirAll(filepath.Dir(path), 0o700) })
		}
		if err != nil {
			return err
		}
		return c.Host.ReplaceFile(path, text)
	})
	return err
}

// watchBackup reports the progress of a clone from a backup, and stores its bytes in size. It also advances
// this node's slot on the primary, so that the slot does not fill the primary's disk with WAL that is already archived.
func (c *Cloner) watchBackup(
	ctx context.Context, primary host.Upstream, b CloneBackup, size *atomic.Int64, progress ProgressFunc,
) error {
	var slot fsm.LSN
	for ctx.Err() == nil {
		if at, err := b.Archived(); err == nil && at.Timeline == b.Spec.Timeline && at.LSN > slot {
			slot = at.LSN
			if err := c.advanceOwnSlot(ctx, primary, slot); err != nil && ctx.Err() == nil {
				c.Host.Log.Warn("could not advance this node's replication slot: "+
					"the primary retains WAL that is already archived", "error", err)
			}
		}
		began := time.Now()
		rec, err := c.State.Read()
		if err != nil {
			return err
		}
		size.Store(c.Data.SizeOf(ctx, rec.IncompleteDirs...))
		if progress != nil {
			progress(min(size.Load(), b.Spec.Size), b.Spec.Size)
		}
		poll.Sleep(ctx, min(time.Second+10*time.Since(began), b.StallTimeout/4)) // Measuring many files is slow.
	}
	return nil
}

func (c *Cloner) advanceOwnSlot(ctx context.Context, primary host.Upstream, to fsm.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	conn, err := c.Sessions.ConnectTo(ctx, primary)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	_, err = conn.Exec(ctx, `SELECT pg_replication_slot_advance(slot_name, $2::pg_lsn) FROM pg_replication_slots
		WHERE slot_name = $1 AND NOT active AND restart_lsn < $2::pg_lsn`,
		primary.Slot, to.String())
	return err
}
