package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Past says which restored copy is to be made, and of what.
type Past struct {
	ID         string       // of the restore
	To         time.Time    // nothing that was committed later is in it; zero: it has all that the archive has
	Point      string       // the restore point that it ends at; empty: at the time
	ArchiveEnd fsm.LSN      // the position that the archived WAL must reach; 0 if unknown
	Timeline   fsm.Timeline // the history that it goes along
	Size       int64        // of the data in the backup, in bytes
	Separate   bool         // the backup is another cluster's, whose tablespace directories this host may reach
	// ArchivedSegments, unless nil, names the segments in the archive. The WAL must also reach the last of them that
	// belongs to the history.
	ArchivedSegments []string
	// Settle, unless nil, works as superuser in every database of the promoted copy. No library is preloaded, and no trigger fires.
	Settle func(context.Context, *pgx.Conn) error
	// Unpack writes the backup: into dir, its log into wal unless that is empty, and each tablespace, by its OID, into the folder named.
	Unpack func(ctx context.Context, dir, wal string, spaces map[string]string) error
	// BeforeReplay, unless nil, is called between the scan of the WAL and its replay. Both fetch the same segments.
	BeforeReplay func()
	// Spaces are the tablespaces in the backup: where each was, by its OID. nil: all go to their original locations, and the caller checks that these are free.
	Spaces map[string]string
}

// pastDir lies beside the data directory.
const pastDir = ".restore"

// HasPast reports whether the copy of a restore is finished.
func (m *Manager) HasPast(restore string) bool {
	l, err := m.Local()
	return err == nil && l.Past == restore
}

// MakePast makes a restored copy beside the data directory, whose server runs on. The copy recovers by itself, is reached by nobody, and ends on a timeline of its own.
func (m *Manager) MakePast(ctx context.Context, p Past) error {
	m.copying.Lock()
	defer m.copying.Unlock()
	if err := m.dropPast(); err != nil {
		return fmt.Errorf("remove an earlier restored copy: %w", err)
	}
	l, err := m.planPast(ctx, p.Size)
	if err != nil {
		return fmt.Errorf("make a restored copy: %w", err)
	}
	err = m.change(func(rec *Local) error {
		rec.Past, rec.Scrap = "", l.folders()
		return nil
	})
	if err == nil {
		err = m.freshSibling(l.dir)
	}
	if err != nil {
		return fmt.Errorf("make a restored copy: %w", err)
	}
	u := m.newUnpacked(l)
	var plan recoveryPlan
	if err = u.unpack(ctx, p); err == nil {
		err = u.replay(func() (_ fsm.LSN, err error) {
			if plan, err = u.planRecovery(ctx, p, walForRestore); err != nil {
				return 0, err
			}
			if err := m.recoverPast(ctx, l.dir, p, plan); err != nil {
				return 0, err
			}
			_, _, fork, err := m.pastFork(ctx)
			return fork.At, err
		})
	}
	if err == nil {
		err = m.makeStandby(l.dir)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("make a restored copy: %w", err), m.sweep(true))
	}
	return m.change(func(rec *Local) error {
		rec.Past, rec.RestoredLastCommitTime, rec.Scrap = p.ID, plan.LastTime, nil
		return nil
	})
}

// CheckRoomForCopy returns ErrNoRoom unless a restored copy of size bytes fits beside the data directory.
func (m *Manager) CheckRoomForCopy(ctx context.Context, size int64) error {
	_, err := m.planPast(ctx, size)
	return err
}

// planPast lays it out as the data directory lies, and reports whether there is room. Tablespaces count with their present size.
func (m *Manager) planPast(ctx context.Context, size int64) (layout, error) {
	var now source
	old, err := m.parts(m.cfg.DataDir)
	if err != nil {
		return layout{}, err
	}
	now.size = size
	for _, o := range old {
		if oid := filepath.Base(o.link); oid != walDir {
			t := tablespace{oid: oid, path: o.dir, size: min(now.size, m.sizeOf(ctx, o.dir))}
			now.spaces, now.size = append(now.spaces, t), now.size-t.size
		}
	}
	l, err := m.plan(now)
	if err != nil {
		return l, err
	}
	l.dir = l.place.dir + pastDir
	disks, err := m.perDisk(l.needs)
	for _, d := range disks {
		if d.free < d.need {
			return l, fmt.Errorf("%w on the disk of %s: it takes %d MB there, %d MB are free: make room", ErrNoRoom, d.dir, d.need>>20, d.free>>20)
		}
	}
	return l, err
}

// pastLook is how often a recovering copy is looked at.
const pastLook = 200 * time.Millisecond

// recoverPast replays the log up to the target. PostgreSQL promotes the copy there, so that no later start goes beyond it, and is stopped.
func (m *Manager) recoverPast(ctx context.Context, dir string, p Past, plan recoveryPlan) error {
	undo, err := m.prepareRecovery(dir, "trust") // Only PostgreSQL's account can open the socket.
	if err != nil {
		return err
	}
	args := m.recoveryArgs(dir, p, plan, walForRestore, "promote")
	ended := make(chan error, 1)
	rctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, err := m.run(rctx, tool{name: "postgres", args: args})
		ended <- err
	}()
	if err := m.awaitPast(ctx, dir, ended); err != nil {
		return fmt.Errorf("replay the archived WAL: %w", err)
	}
	err = m.checkDroppedObjects(ctx, p, plan.WALScan)
	if err == nil {
		err = m.settle(ctx, p.Settle)
	}
	if err == nil {
		_, err = m.run(ctx, tool{name: "pg_ctl", args: []string{"-D", dir, "-m", "fast", "-t", "3600", "stop"}})
	}
	if err != nil {
		cancel()
		<-ended //nolint:errcheck // only its end matters: its files are removed next
		return err
	}
	if err := <-ended; err != nil {
		return err
	}
	now, err := m.controlOf(ctx, dir)
	if err == nil && now.State != "shut down" {
		err = fmt.Errorf("the copy did not stop cleanly: it is %s", now.State)
	}
	if err == nil && p.Point == "" {
		err = m.noteStopTime(dir, now.Timeline, plan.WALScan)
	}
	return errors.Join(err, undo())
}

// noteStopTime adds the time of the last transaction to the reason in the copy's timeline history file. PostgreSQL
// writes only the LSN, which does not help an operator who has to choose between timelines.
func (m *Manager) noteStopTime(dir string, timeline fsm.Timeline, scan pgconf.WALScan) error {
	path := filepath.Join(dir, walDir, pgconf.HistoryName(timeline))
	history, err := m.os.ReadFile(path, mostConf)
	if err != nil || scan.LastTime.IsZero() {
		return err
	}
	note := scan.LastTime.Format(" (2006-01-02 15:04:05.999999+00)\n")
	return m.replace(path, []byte(strings.TrimRight(string(history), "\n")+note), 0o600)
}

// awaitPast returns once the copy has been promoted.
func (m *Manager) awaitPast(ctx context.Context, dir string, ended chan error) error {
	tick := time.NewTicker(pastLook)
	defer tick.Stop()
	for !m.answersClients(dir) {
		select {
		case err := <-ended:
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err == nil {
				err = errors.New("PostgreSQL ended before")
			}
			return err
		case <-tick.C:
		}
	}
	return nil
}

// CheckPast looks whether the pages of the finished copy are whole, where they have checksums.
func (m *Manager) CheckPast(ctx context.Context) error {
	dir, now, _, err := m.pastFork(ctx)
	if err != nil {
		return fmt.Errorf("check a restored copy: %w", err)
	}
	if now.Checksums {
		if _, err := m.run(ctx, tool{name: "pg_checksums", args: []string{"--check", "-D", dir}}); err != nil {
			return fmt.Errorf("check a restored copy: %w", err)
		}
	}
	return nil
}

// PastFork tells where the timeline of the finished copy began.
func (m *Manager) PastFork(ctx context.Context) (*fsm.Fork, error) {
	_, _, fork, err := m.pastFork(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the history of the restored copy: %w", err)
	}
	l, err := m.Local()
	if err != nil {
		return nil, err
	}
	fork.LastTime = l.RestoredLastCommitTime
	return &fork, nil
}

func (m *Manager) pastFork(ctx context.Context) (dir string, now pgconf.ControlData, fork fsm.Fork, err error) {
	p, err := m.home()
	if err != nil {
		return dir, now, fork, err
	}
	dir = p.dir + pastDir
	if now, err = m.controlOf(ctx, dir); err != nil {
		return dir, now, fork, err
	}
	file, err := m.os.ReadFile(filepath.Join(dir, walDir, pgconf.HistoryName(now.Timeline)), mostSmall)
	if err != nil {
		return dir, now, fork, err
	}
	h, err := pgconf.ParseHistory(now.Timeline, file)
	from, _ := h.Parent()
	return dir, now, fsm.Fork{Timeline: now.Timeline, Parent: from.Timeline, At: from.End}, err
}

// remove removes a file of PostgreSQL's. A missing one is no error.
func (m *Manager) remove(path string) error {
	return m.os.Do(func() error {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// answersClients reports whether the server of a data directory says so: without hot_standby that is once its recovery is over.
func (m *Manager) answersClients(dir string) bool {
	b, err := m.os.ReadFile(filepath.Join(dir, "postmaster.pid"), mostSmall)
	if err != nil {
		return false
	}
	p, err := pgconf.ParsePidFile(b)
	return err == nil && p.Status == "ready"
}

func (m *Manager) controlOf(ctx context.Context, dir string) (pgconf.ControlData, error) {
	out, err := m.run(ctx, tool{name: "pg_controldata", args: []string{"-D", dir}})
	if err != nil {
		return pgconf.ControlData{}, err
	}
	return pgconf.ParseControlData(out)
}

// PutRestored puts the finished copy of a restore in the place of the data directory, which is set aside. Repeated it does nothing.
func (m *Manager) PutRestored(restore string) error {
	if pid, ok := m.RunningPostmaster(); ok {
		return fmt.Errorf("put restored data in place: %w (pid %d): stop it first", ErrRunning, pid)
	}
	if _, err := m.Resume(); err != nil {
		return err
	}
	l, err := m.Local()
	switch {
	case err != nil:
		return err
	case l.Restored == restore:
		return nil
	case l.Past != restore:
		return errors.New("put restored data in place: the copy is not here any more: 'matriarch restore --abort' goes on with the former data")
	}
	p, err := m.home()
	if err != nil {
		return err
	}
	from := p.dir + pastDir
	id, err := systemIDOf(m.os, from)
	if err != nil {
		return err
	}
	now := time.Now()
	err = m.replaceData(Swap{From: from, Stamp: stamp(now), Note: Note{At: now.UTC(), For: "the past", Lineage: l.Lineage}, SystemID: id, Restore: restore})
	if err != nil {
		return fmt.Errorf("put restored data in place: %w", err)
	}
	m.log.Info("restored data has taken the data directory's place", "path", p.dir)
	return nil
}

// DropPast removes the copy of a restore that was given up. During a clone it does nothing.
func (m *Manager) DropPast() error {
	if !m.copying.TryLock() { // Local.Scrap is the clone's until it ends
		return nil
	}
	defer m.copying.Unlock()
	return m.dropPast()
}

func (m *Manager) dropPast() error {
	l, err := m.Local()
	if err != nil {
		return err
	}
	if l.Past == "" {
		return m.sweep(false) // a copy that was interrupted
	}
	p, err := m.home()
	if err != nil {
		return err
	}
	parts, err := m.parts(p.dir + pastDir)
	if err != nil {
		return err
	}
	scrap := []string{p.dir + pastDir}
	for _, x := range parts {
		if isOwn(x.dir) {
			scrap = append(scrap, x.dir)
		}
	}
	err = m.change(func(rec *Local) error {
		rec.Past, rec.Scrap = "", scrap
		return nil
	})
	if err != nil {
		return err
	}
	return m.sweep(true)
}

// EndLog commits a transaction and switches to a new WAL segment. Once the old segment is archived, its last commit
// proves that the archive can be restored to the time of the call.
func (m *Manager) EndLog(ctx context.Context) (tl fsm.Timeline, end fsm.LSN, err error) {
	err = m.withConn(ctx, "switch to a new WAL segment", func(c *pgx.Conn) error {
		var segment, at string
		if _, err := c.Exec(ctx, "SELECT pg_logical_emit_message(true, 'matriarch', 'restore')"); err != nil {
			return err
		}
		if err := c.QueryRow(ctx, "SELECT pg_walfile_name(at), at::text FROM pg_switch_wal() at").Scan(&segment, &at); err != nil {
			return err
		}
		n, err := strconv.ParseUint(segment[:min(8, len(segment))], 16, 32)
		if err != nil {
			return fmt.Errorf("read the timeline: %w", err)
		}
		tl = fsm.Timeline(n)
		end, err = fsm.ParseLSN(strings.TrimSpace(at))
		return err
	})
	return tl, end, err
}
