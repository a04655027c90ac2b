package unlogged

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
)

// Relations preserves and lists the unlogged relations of the server.
type Relations struct {
	host     *host.Host
	sessions *host.Sessions
	wal      *pgwal.Dir

	mu      sync.Mutex    // serializes the work on the preserved files
	listing chan struct{} // holds one token while a listing runs

	rebuildTurn time.Duration // see firstTurn
}

// New returns the Relations of a server. A server must have only one.
func New(h *host.Host, sessions *host.Sessions, wal *pgwal.Dir) *Relations {
	return &Relations{host: h, sessions: sessions, wal: wal, listing: make(chan struct{}, 1), rebuildTurn: firstTurn}
}

// Reinstate puts the saved contents of unlogged relations back, just before a former primary that was restarted as a
// standby is promoted again. It also moves the init forks away, so that the promotion does not empty the relations. If
// the standby has replayed any WAL since its clean shutdown as a primary, the saved contents are stale and are
// discarded instead.
//
// The call may be repeated. The caller must call RemovePreservedLinks after the promotion.
func (r *Relations) Reinstate(observe ObserveFunc) (err error) {
	defer errutil.WrapResult(&err, "could not restore the contents of unlogged tables")
	text, err := r.host.ReadSmallFile(r.shutdownRecordPath())
	if err != nil {
		return errutil.IgnoreNotExist(err)
	}
	var record shutdownRecord
	if json.Unmarshal(text, &record) != nil || record.Files == 0 {
		return r.DiscardContents()
	}
	inRecovery, replayed, err := observe()
	if err != nil || !inRecovery {
		return err // An earlier call has prepared the promotion, which is complete by now.
	}
	files := 0
	err = r.eachPreservedDatabase(func(d databaseDir) error {
		forks, _, err := d.listPreserved()
		files += len(forks)
		return err
	})
	if err != nil {
		return err
	}
	if replayed != record.End || files != record.Files {
		r.host.Log.Warn("unlogged tables will be emptied, because the data has changed since the last clean shutdown",
			"shutdown_lsn", record.End.String(), "replay_lsn", replayed.String(),
			"missing_files", record.Files-files)
		return r.DiscardContents()
	}
	r.host.Log.Info("restored the contents of unlogged tables after a clean restart", "files", files)
	return r.eachPreservedDatabase(databaseDir.reinstateForks)
}

// DiscardContents deletes the contents of unlogged relations that were saved when this server stopped as a primary,
// even if they have already been put back for a promotion. The caller must do this before the server replays another
// server's WAL, which makes the contents stale. It costs one stat call if nothing was saved.
func (r *Relations) DiscardContents() error {
	if err := r.eachPreservedDatabase(databaseDir.unlinkReinstatedForks); err != nil {
		return fmt.Errorf("could not discard preserved unlogged tables: %w", err)
	}
	return r.RemovePreservedLinks()
}

// RemovePreservedLinks removes the hard links that protected the contents of unlogged relations from recovery, and
// moves the relations' init forks back into place. The relations keep their current contents. It costs one stat call if
// there are no such links.
func (r *Relations) RemovePreservedLinks() error {
	if !r.StoppedAsPrimary() {
		return nil
	}
	err := r.eachDatabase(databaseDir.removePreserved)
	if err == nil {
		err = r.host.RemoveFile(r.shutdownRecordPath())
	}
	return errutil.Wrap(err, "could not remove the preserved files of unlogged tables")
}

// eachPreservedDatabase calls f for each database directory while holding r.mu. It does nothing unless files were
// preserved after a clean shutdown.
func (r *Relations) eachPreservedDatabase(f func(databaseDir) error) error {
	if !r.StoppedAsPrimary() {
		return nil
	}
	return r.eachDatabase(f)
}

// eachDatabase calls f for each database directory while holding r.mu.
func (r *Relations) eachDatabase(f func(databaseDir) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.walkDatabases(f)
}

// walkDatabases calls f, with the rights of PostgreSQL's account, for each database directory of each tablespace.
func (r *Relations) walkDatabases(f func(databaseDir) error) error {
	return r.host.Account.Do(func() error {
		dirs, err := listDatabaseDirs(r.host.DataDir, r.host.Tools().Version.Major())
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

// ObserveFunc returns whether the running server is in recovery, and its replay LSN.
type ObserveFunc func() (inRecovery bool, replayed fsm.LSN, err error)

// shutdownRecord describes the clean shutdown of a primary. It is stored in the data directory, so that it moves with
// the data when a clone or a restore replaces the directory.
type shutdownRecord struct {
	// End is the end LSN of the shutdown checkpoint record. A standby that has replayed nothing since has this replay
	// LSN.
	End fsm.LSN `json:"end"`
	// Files is the number of preserved files in all database directories.
	Files int `json:"files"`
}

func (r *Relations) shutdownRecordPath() string { return r.host.DataPath(preservedName) }

// StoppedAsPrimary reports whether the server was shut down cleanly as a primary, and has since neither followed
// another server nor been promoted. Such a server still has the contents of its unlogged relations, which no standby
// has.
func (r *Relations) StoppedAsPrimary() bool { return r.host.Exists(r.shutdownRecordPath()) }

// Preserve protects the contents of unlogged relations. Matriarch starts every server as a standby, and recovery would
// empty these relations. If the server was shut down cleanly as a primary, Preserve therefore hard-links the relations'
// forks into directories that recovery ignores. The caller must call it before every start.
func (r *Relations) Preserve(ctx context.Context) error {
	control, err := r.host.ControlData(ctx)
	if err != nil {
		return err
	}
	if control.State == "shut down in recovery" || control.State == "in archive recovery" {
		// A standby cannot have changed the preserved files. Recovery must find the init forks, however.
		return r.eachPreservedDatabase(databaseDir.restoreInitForks)
	}
	if err := r.RemovePreservedLinks(); err != nil || control.State != "shut down" {
		return err
	}
	if err := r.linkForks(control); err != nil {
		// A full disk or a file system without hard links must not keep the server from starting.
		r.host.Log.Error("could not preserve unlogged tables; they will be empty after this start", "error", err)
		return r.RemovePreservedLinks()
	}
	return nil
}

func (r *Relations) linkForks(control pgformat.ControlData) error {
	end, err := r.wal.CheckpointEnd(control)
	if err != nil {
		return err
	}
	forks := map[databaseDir][]string{}
	err = r.eachDatabase(func(d databaseDir) (err error) {
		forks[d], err = d.listUnloggedForks()
		return err
	})
	if err != nil {
		return err
	}
	record, indexes := shutdownRecord{End: end}, map[databaseDir][]string{}
	for d, names := range forks {
		indexes[d], forks[d], err = r.splitGiSTIndexes(d, names)
		if err != nil {
			return err
		}
		record.Files += len(indexes[d]) + len(forks[d])
	}
	// The record comes first, so that no link exists without it. Its count exposes an incomplete set of links.
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := r.host.ReplaceFile(r.shutdownRecordPath(), text); err != nil {
		return err
	}
	return r.eachDatabase(func(d databaseDir) error { return d.preserveForks(forks[d], indexes[d]) })
}
