package pgmanager

// Every start is a recovery, and recovery empties each relation that has an init fork: it unlinks the other forks
// when it begins, and copies the init fork to the main fork when it ends. The functions in this file carry the
// contents of unlogged relations from a primary's clean shutdown to its next promotion. See decision 85.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// shutdownRecord describes the clean shutdown of a primary. It is stored in the data directory, so that it moves with
// the data when a clone or a restore replaces the directory.
type shutdownRecord struct {
	// End is the end of the shutdown checkpoint record: the replay position of a standby that has replayed no more.
	End fsm.LSN `json:"end"`
	// Files is the number of preserved files in all database directories.
	Files int `json:"files"`
}

func (m *Manager) shutdownRecordPath() string { return filepath.Join(m.cfg.DataDir, preservedName) }

// StoppedAsPrimary reports whether the server has neither followed another server nor been promoted since it was shut
// down cleanly as a primary. Only this server has the contents of the unlogged relations.
func (m *Manager) StoppedAsPrimary() bool { return m.exists(m.shutdownRecordPath()) }

// preserveUnlogged runs before every start. After a clean shutdown of a primary it links the forks of the unlogged
// relations into directories that recovery does not touch.
func (m *Manager) preserveUnlogged(ctx context.Context) error {
	control, err := m.ControlData(ctx)
	if err != nil {
		return err
	}
	if control.State == "shut down in recovery" || control.State == "in archive recovery" {
		// A standby cannot have changed the preserved files. Recovery must find the init forks, however.
		return m.eachPreservedDatabase(databaseDir.restoreInitForks)
	}
	if err := m.RemovePreservedLinks(); err != nil || control.State != "shut down" {
		return err
	}
	if err := m.linkUnlogged(control); err != nil {
		// A full disk or a file system without hard links must not keep the server from starting.
		m.log.Error("could not preserve unlogged tables: this start empties them", "error", err)
		return m.RemovePreservedLinks()
	}
	return nil
}

func (m *Manager) linkUnlogged(control pgconf.ControlData) error {
	history, err := m.history(control.Timeline)
	if err != nil {
		return err
	}
	wal := walFiles{m: m, history: history, size: fsm.LSN(control.SegmentSize)}
	defer wal.close()
	end, ok := pgconf.RecordEnd(control.Checkpoint, control.SegmentSize, wal.read)
	if !ok {
		return errors.Join(fmt.Errorf("no valid shutdown checkpoint record at %s", control.Checkpoint), wal.err)
	}
	record := shutdownRecord{End: end}
	forks := map[databaseDir][]string{}
	err = m.eachDatabase(func(d databaseDir) (err error) {
		forks[d], err = d.listUnloggedForks()
		record.Files += len(forks[d])
		return err
	})
	if err != nil {
		return err
	}
	// The record comes first, so that no link exists without it. Its count exposes an incomplete set of links.
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := m.replace(m.shutdownRecordPath(), text, 0o600); err != nil {
		return err
	}
	return m.eachDatabase(func(d databaseDir) error { return d.preserveForks(forks[d]) })
}

// ReinstateUnlogged prepares the running standby for its promotion. If the standby has replayed no WAL since its own
// clean shutdown as a primary, the unlogged relations get their contents back, and their init forks are moved away so
// that the promotion leaves them alone. Otherwise the preserved contents are stale, and are discarded.
//
// The call may be repeated. The caller must call RemovePreservedLinks after the promotion.
func (m *Manager) ReinstateUnlogged(ctx context.Context) error {
	text, err := m.os.ReadFile(m.shutdownRecordPath(), mostSmall)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reinstate unlogged tables: %w", err)
	}
	var record shutdownRecord
	if json.Unmarshal(text, &record) != nil || record.Files == 0 {
		return m.DiscardUnloggedContents()
	}
	if err := m.reinstateForks(ctx, record); err != nil {
		return fmt.Errorf("reinstate unlogged tables: %w", err)
	}
	return nil
}

func (m *Manager) reinstateForks(ctx context.Context, record shutdownRecord) error {
	o := m.Observe(ctx)
	if !o.Reachable {
		return fmt.Errorf("PostgreSQL does not answer: %s", o.Reason)
	}
	if !o.InRecovery {
		return nil // An earlier call has prepared the promotion, which is complete by now.
	}
	files := 0
	err := m.eachPreservedDatabase(func(d databaseDir) error {
		forks, _, err := d.listPreserved()
		files += len(forks)
		return err
	})
	if err != nil {
		return err
	}
	if o.ReplayLSN != record.End || files != record.Files {
		m.log.Warn("unlogged tables are emptied: the server has changed since its clean shutdown",
			"shutdown_lsn", record.End.String(), "replay_lsn", o.ReplayLSN.String(),
			"missing_files", record.Files-files)
		return m.DiscardUnloggedContents()
	}
	control, err := m.ControlData(ctx)
	if err != nil {
		return err
	}
	m.log.Info("unlogged tables keep their contents", "files", files)
	return m.eachPreservedDatabase(func(d databaseDir) error { return d.reinstateForks(control.Checksums) })
}

// DiscardUnloggedContents gives up the preserved contents on a standby, which must happen before the standby replays
// another server's WAL. It also undoes ReinstateUnlogged. It costs one stat call if nothing is preserved.
func (m *Manager) DiscardUnloggedContents() error {
	if err := m.eachPreservedDatabase(databaseDir.unlinkReinstatedForks); err != nil {
		return fmt.Errorf("discard preserved unlogged tables: %w", err)
	}
	return m.RemovePreservedLinks()
}

// RemovePreservedLinks puts the init forks back and removes the preserved links. The relations keep the contents
// that they have. It costs one stat call if nothing is preserved.
func (m *Manager) RemovePreservedLinks() error {
	if !m.StoppedAsPrimary() {
		return nil
	}
	err := m.eachDatabase(databaseDir.removePreserved)
	if err == nil {
		err = m.os.Do(func() error { return ignoreNotExist(os.Remove(m.shutdownRecordPath())) })
	}
	if err != nil {
		return fmt.Errorf("remove the preserved files of unlogged tables: %w", err)
	}
	return nil
}

// eachPreservedDatabase is eachDatabase if a shutdown record exists, and does nothing otherwise.
func (m *Manager) eachPreservedDatabase(f func(databaseDir) error) error {
	if !m.StoppedAsPrimary() {
		return nil
	}
	return m.eachDatabase(f)
}

// eachDatabase calls walkDatabases while holding unloggedMu.
func (m *Manager) eachDatabase(f func(databaseDir) error) error {
	m.unloggedMu.Lock()
	defer m.unloggedMu.Unlock()
	return m.walkDatabases(f)
}

// walkDatabases calls f, with the rights of PostgreSQL's account, for each database directory of each tablespace.
func (m *Manager) walkDatabases(f func(databaseDir) error) error {
	return m.os.Do(func() error {
		dirs, err := listDatabaseDirs(m.cfg.DataDir, m.tools.Version.Major())
		if err != nil {
			return err
		}
		for _, d := range dirs {
			if err := f(d); err != nil {
				return err
			}
		}
		return nil
	})
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
