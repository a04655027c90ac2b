package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// ErrFromBackup means that the backup or the archive failed a clone. A clone from a member may still work.
var ErrFromBackup = errors.New("restore the backup")

// CloneBackup is a backup from which a standby is made.
type CloneBackup struct {
	Past Past // its Timeline, Size, Spaces and Unpack
	// Archived tells how far the archive has the group's WAL; an error: it will get no further.
	Archived func() (fsm.Archived, error)
	Patience time.Duration // the clone fails after so long without progress
}

// fromBackup fills l from a backup, and replays the archive up to a checkpoint that the primary writes now. So the copy has every commit that this node
// has ever confirmed before it takes the data directory's place, and it has no WAL that the archive lacks.
func (m *Manager) fromBackup(ctx context.Context, primary Upstream, b CloneBackup, l layout, progress func(done, total int64)) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	u := m.newUnpacked(l)
	watching.Go(func() { cancel(m.watchBackup(ctx, primary, b, u, progress)) })
	if err := u.unpack(ctx, b.Past); err != nil {
		return err
	}
	p := b.Past
	p.To, p.Point = time.Now(), "matriarch clone "+l.stamp
	checkpoint, end, err := m.markClone(ctx, primary, p)
	if err != nil {
		return fmt.Errorf("write a restore point on the primary: %w", err)
	}
	err = poll(ctx, func() (bool, error) {
		at, err := b.Archived()
		return at.Has(p.Timeline, end), err
	})
	if err != nil {
		return fmt.Errorf("wait until the archive has the WAL up to %s: %w", end, err)
	}
	if err := u.replay(func() (fsm.LSN, error) { return end, m.replayClone(ctx, u, p, checkpoint) }); err != nil {
		return fmt.Errorf("replay the archived WAL: %w", err)
	}
	if err := m.copyConfiguration(ctx, primary, l.dir); err != nil {
		return fmt.Errorf("copy the primary's configuration files: %w", err)
	}
	return nil
}

// CloneReplays reports whether a clone from a backup is replaying archived WAL. There may be no data directory meanwhile.
func (m *Manager) CloneReplays() bool {
	u := m.replaying.Load()
	return u != nil && strings.HasSuffix(u.layout.dir, cloneDir)
}

// markClone has the primary write a checkpoint and then p's restore point, and end the segment.
func (m *Manager) markClone(ctx context.Context, primary Upstream, p Past) (checkpoint, end fsm.LSN, err error) {
	c, err := m.connect(ctx, primary)
	if err != nil {
		return 0, 0, err
	}
	defer closeConn(c)
	if _, err := c.Exec(ctx, "CHECKPOINT"); err != nil {
		return 0, 0, err
	}
	var tl fsm.Timeline
	err = c.QueryRow(ctx, "SELECT timeline_id, (checkpoint_lsn - '0/0')::int8, (pg_create_restore_point($1) - '0/0')::int8 FROM pg_control_checkpoint()", p.Point).Scan(&tl, &checkpoint, &end)
	if err != nil {
		return 0, 0, err
	}
	if tl != p.Timeline {
		return 0, 0, fmt.Errorf("it is on timeline %d by now, not on %d", tl, p.Timeline)
	}
	_, err = c.Exec(ctx, "SELECT pg_switch_wal()")
	return checkpoint, end, err
}

// replayClone runs PostgreSQL in the copy until it stops at the restore point, still in recovery.
func (m *Manager) replayClone(ctx context.Context, u *unpacked, p Past, checkpoint fsm.LSN) error {
	dir := u.layout.dir
	plan, err := u.planRecovery(ctx, p, walForClone)
	if err != nil {
		return err
	}
	undo, err := m.prepareRecovery(dir, "reject")
	if err != nil {
		return err
	}
	args := m.recoveryArgs(dir, p, plan, walForClone, "shutdown")
	if _, err := m.run(ctx, tool{name: "postgres", args: args}); err != nil {
		return err
	}
	c, err := m.controlOf(ctx, dir)
	if err != nil {
		return err
	}
	if c.State != "shut down in recovery" || c.Timeline != p.Timeline || c.Checkpoint < checkpoint {
		return fmt.Errorf("the copy is %s at %s on timeline %d, and has to reach %s on timeline %d", c.State, c.Checkpoint, c.Timeline, checkpoint, p.Timeline)
	}
	return errors.Join(undo(), m.os.Do(func() error { return syncDir(dir) }))
}

// copyConfiguration brings the *.conf files of dir up to date: the WAL has no change to them, not even by ALTER SYSTEM.
func (m *Manager) copyConfiguration(ctx context.Context, from Upstream, dir string) error {
	c, err := m.connect(ctx, from)
	if err != nil {
		return err
	}
	defer closeConn(c)
	rows, err := c.Query(ctx, `SELECT name, pg_read_binary_file(name) FROM (SELECT pg_ls_dir('.') UNION SELECT 'conf.d/' || pg_ls_dir('conf.d', true, false)) f (name)
		WHERE name LIKE '%.conf' AND NOT (pg_stat_file(name, true)).isdir`)
	if err != nil {
		return err
	}
	var name string
	var text []byte
	_, err = pgx.ForEachRow(rows, []any{&name, &text}, func() error {
		path, err := within(dir, name)
		if err == nil && strings.Contains(name, "/") {
			err = m.os.Do(func() error { return os.MkdirAll(filepath.Dir(path), 0o700) })
		}
		if err != nil {
			return err
		}
		return m.replace(path, text, 0o600)
	})
	return err
}

// watchBackup reports the progress, and returns an error when there is none. Meanwhile it keeps this node's slot from filling the primary's disk with
// WAL that the archive has.
func (m *Manager) watchBackup(ctx context.Context, primary Upstream, b CloneBackup, u *unpacked, progress func(done, total int64)) error {
	var bytes, segments int64
	var slot fsm.LSN
	for moved := time.Now(); time.Since(moved) < b.Patience; {
		if at, err := b.Archived(); err == nil && at.Timeline == b.Past.Timeline && at.LSN > slot {
			slot = at.LSN
			if err := m.advanceOwnSlot(ctx, primary, slot); err != nil && ctx.Err() == nil {
				m.log.Warn("the primary keeps archived WAL for this node", "error", err)
			}
		}
		began := time.Now()
		rec, err := m.Local()
		if err != nil {
			return err
		}
		if size, n := m.sizeOf(ctx, rec.Scrap...), u.segments.Load(); size != bytes || n != segments {
			bytes, segments, moved = size, n, time.Now()
		}
		if progress != nil {
			progress(min(bytes, b.Past.Size), b.Past.Size)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(min(time.Second+10*time.Since(began), b.Patience/4)): // counting many files takes its time
		}
	}
	return fmt.Errorf("no progress for %s: check that the repository answers", b.Patience)
}

func (m *Manager) advanceOwnSlot(ctx context.Context, primary Upstream, to fsm.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	c, err := m.connect(ctx, primary)
	if err != nil {
		return err
	}
	defer closeConn(c)
	_, err = c.Exec(ctx, "SELECT pg_replication_slot_advance(slot_name, $2::pg_lsn) FROM pg_replication_slots WHERE slot_name = $1 AND NOT active AND restart_lsn < $2::pg_lsn",
		primary.Slot, to.String())
	return err
}

// poll asks until the answer is yes or an error.
func poll(ctx context.Context, ask func() (bool, error)) error {
	for {
		if yes, err := ask(); yes || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(100 * time.Millisecond):
		}
	}
}
