package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"matriarch/pgmanager/pgconf"
)

// OneCopy says whether a clone deletes the data directory before it begins.
type OneCopy int

// The choices.
const (
	KeepOld       OneCopy = iota
	DeleteIfShort         // where both do not fit
	DeleteFirst
)

// planClone lays out a clone, and decides whether the old data goes first.
func (m *Manager) planClone(ctx context.Context, src source, one OneCopy) (layout, error) {
	l, err := m.plan(src)
	if err != nil || one == KeepOld || !m.HasData() {
		return l, err
	}
	if _, short := m.fits(l); one == DeleteIfShort && !errors.Is(short, ErrNoRoom) {
		return l, nil
	}
	old, err := m.parts(l.place.dir)
	l.deletes = true
	for _, o := range append(old, part{dir: l.place.dir}) {
		l.needs = append(l.needs, need{o.dir, -m.sizeOf(ctx, o.dir)})
	}
	return l, err
}

// sizeOf adds up the files in some folders, without those of other copies. It is an estimate: what cannot be read does not count.
func (m *Manager) sizeOf(ctx context.Context, dirs ...string) (size int64) {
	for _, dir := range dirs {
		entries, _ := m.os.ReadDir(dir)
		_ = m.os.Do(func() error { // never fails
			for _, e := range entries {
				if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
					size += info.Size()
				}
			}
			return nil
		})
		for _, e := range entries {
			if e.Type() == fs.ModeDir && !isOwn(e.Name()) && ctx.Err() == nil {
				size += m.sizeOf(ctx, filepath.Join(dir, e.Name()))
			}
		}
	}
	return size
}

// secondCopyWait is how long the other standbys may take to flush what the primary has.
const secondCopyWait = time.Minute

// awaitSecondCopy returns when another standby has all that the primary has now, or when none is connected: this node may be the only one that has
// confirmed a commit.
func (m *Manager) awaitSecondCopy(ctx context.Context, primary Upstream) error {
	ctx, cancel := context.WithTimeoutCause(ctx, secondCopyWait, errors.New("all of them lag behind: try again when one has caught up"))
	defer cancel()
	c, err := m.connect(ctx, primary)
	if err != nil {
		return err
	}
	defer closeConn(c)
	var end string
	if err := c.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn()::text").Scan(&end); err != nil { // fails on a standby
		return err
	}
	return poll(ctx, func() (has bool, err error) {
		err = c.QueryRow(ctx, `SELECT coalesce(bool_or(coalesce(flush_lsn >= $1::pg_lsn, false)), true) FROM pg_stat_replication JOIN pg_replication_slots ON pid = active_pid
			WHERE starts_with(slot_name, $2) AND slot_name <> $3`, end, pgconf.SlotPrefix, primary.Slot).Scan(&has)
		return has, err
	})
}

// deleteOld makes room for the clone that has begun. The record comes first, so that half a data directory is never started, and the layout outlives it.
func (m *Manager) deleteOld(ctx context.Context, primary Upstream, l layout, note Note) error {
	if !note.Prefix {
		return fmt.Errorf("delete %s: it may have writes that the primary lacks: look at it, then move or delete it yourself", m.cfg.DataDir)
	}
	if err := m.awaitSecondCopy(ctx, primary); err != nil {
		return fmt.Errorf("wait until another standby has this node's WAL: %w", err)
	}
	err := m.change(func(rec *Local) error {
		rec.Unfinished.Whole, rec.Unfinished.Delete, rec.Unfinished.Places = false, l.stamp, l.places
		return ctx.Err() // an election needs the data
	})
	if err != nil {
		return err
	}
	return m.finishDelete()
}

// finishDelete deletes what the record gives up, if anything. After a crash it goes on.
func (m *Manager) finishDelete() error {
	rec, err := m.Local()
	if err != nil || rec.Unfinished == nil || rec.Unfinished.Delete == "" {
		return err
	}
	p, err := m.home()
	if err != nil {
		return err
	}
	s := Swap{Stamp: rec.Unfinished.Delete, Note: Note{At: rec.Unfinished.Since, Prefix: true}}
	m.log.Warn("deleting the data directory to make room for its clone", "path", p.dir)
	there, err := m.inodeOf(p, p.dir)
	if there != 0 {
		err = m.putAside(p, s)
	}
	if err == nil {
		err = m.discard(p, p.dir+asideMark+s.Stamp)
	}
	if err != nil {
		return fmt.Errorf("delete the old data directory: %w", err)
	}
	return m.change(func(rec *Local) error {
		rec.Unfinished.Delete = ""
		return nil
	})
}
