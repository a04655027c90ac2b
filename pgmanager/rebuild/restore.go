package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// Restorer builds a restored copy beside the data directory, and puts the copy in its place.
type Restorer struct {
	host     *host.Host
	state    *host.StateStore
	sessions *host.Sessions
	data     *datadir.Dir
	staging  *Staging
}

// NewRestorer returns the Restorer of a server. A server must have only one.
func NewRestorer(
	h *host.Host, state *host.StateStore, sessions *host.Sessions, data *datadir.Dir, staging *Staging,
) *Restorer {
	return &Restorer{host: h, state: state, sessions: sessions, data: data, staging: staging}
}

// RestoreSpec describes a restored copy: its backup and its recovery target.
type RestoreSpec struct {
	ID         string       // of the restore
	To         time.Time    // the target time; zero means the end of the archive
	Point      string       // the target restore point; empty if the target is a time
	ArchiveEnd fsm.LSN      // the position that the archived WAL must reach; 0 if unknown
	Timeline   fsm.Timeline // the timeline to recover along
	Size       int64        // of the data in the backup, in bytes
	Separate   bool         // the backup is another cluster's, whose tablespace directories this host may reach
	// ArchivedSegments, unless nil, names the segments in the archive. The WAL must also reach the last of them that
	// belongs to the history.
	ArchivedSegments []string
	// FixDatabase, unless nil, runs as superuser in every database of the promoted copy. No library is preloaded, and
	// no trigger fires.
	FixDatabase func(context.Context, *pgx.Conn) error
	// Unpack writes the backup into dir, its WAL into wal unless that is empty, and each tablespace into the directory
	// that spaces gives for its OID.
	Unpack func(ctx context.Context, dir, wal string, spaces map[string]string) error
	// BeforeReplay, unless nil, is called between the scan of the WAL and its replay. Both fetch the same segments.
	BeforeReplay func()
	// Tablespaces maps the OID of each tablespace in the backup to its original location. If it is nil, all tablespaces
	// are restored to their original locations, and the caller must check that these are free.
	Tablespaces map[string]string
}

// HasCopy reports whether the copy of a restore is finished.
func (r *Restorer) HasCopy(restore string) bool {
	l, err := r.state.Read()
	return err == nil && l.RestoredCopy == restore
}

// BuildCopy builds a restored copy beside the data directory, whose server keeps running. The copy recovers without a
// network address, and ends on a new timeline.
func (r *Restorer) BuildCopy(ctx context.Context, p RestoreSpec) error {
	r.staging.mu.Lock()
	defer r.staging.mu.Unlock()
	if err := r.dropCopy(); err != nil {
		return fmt.Errorf("remove an earlier restored copy: %w", err)
	}
	l, err := r.data.PlanRestore(ctx, p.Size)
	if err != nil {
		return fmt.Errorf("make a restored copy: %w", err)
	}
	err = r.state.Update(func(rec *host.LocalState) error {
		rec.RestoredCopy, rec.Scrap = "", l.Dirs()
		return nil
	})
	if err == nil {
		err = r.data.CreateSibling(l.Dir)
	}
	if err != nil {
		return fmt.Errorf("make a restored copy: %w", err)
	}
	u := r.staging.newUnpackedBackup(l)
	var plan recoveryPlan
	if err = u.unpack(ctx, p); err == nil {
		err = u.replay(func() (_ fsm.LSN, err error) {
			if plan, err = u.planRecovery(ctx, p, walForRestore); err != nil {
				return 0, err
			}
			if err := r.recoverCopy(ctx, l.Dir, p, plan); err != nil {
				return 0, err
			}
			_, _, fork, err := r.inspectCopy(ctx)
			return fork.At, err
		})
	}
	if err == nil {
		err = settings.MakeStandby(r.host, l.Dir)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("make a restored copy: %w", err), r.data.RemoveScrap(true))
	}
	return r.state.Update(func(rec *host.LocalState) error {
		rec.RestoredCopy, rec.RestoredLastCommitTime, rec.Scrap = p.ID, plan.LastTime, nil
		return nil
	})
}

// CheckRoomForCopy returns ErrNoRoom unless a restored copy of size bytes fits beside the data directory.
func (r *Restorer) CheckRoomForCopy(ctx context.Context, size int64) error {
	_, err := r.data.PlanRestore(ctx, size)
	return err
}

// copyPollInterval is how often a recovering copy is checked.
const copyPollInterval = 200 * time.Millisecond

// recoverCopy replays the WAL up to the target. PostgreSQL promotes the copy there, so that no later start replays
// further, and is then stopped.
func (r *Restorer) recoverCopy(ctx context.Context, dir string, p RestoreSpec, plan recoveryPlan) error {
	undo, err := r.staging.prepareRecovery(dir, "trust") // Only PostgreSQL's account can open the socket.
	if err != nil {
		return err
	}
	args := r.staging.recoveryArgs(dir, p, plan, walForRestore, "promote")
	ended := make(chan error, 1)
	rctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, err := r.host.RunTool(rctx, "postgres", args...)
		ended <- err
	}()
	if err := r.awaitPromotion(ctx, dir, ended); err != nil {
		return fmt.Errorf("replay the archived WAL: %w", err)
	}
	err = r.checkDroppedObjects(ctx, p, plan.WALScan)
	if err == nil {
		err = r.visitDatabases(ctx, p.FixDatabase)
	}
	if err == nil {
		_, err = r.host.RunTool(ctx, "pg_ctl", "-D", dir, "-m", "fast", "-t", "3600", "stop")
	}
	if err != nil {
		cancel()
		<-ended //nolint:errcheck // only its end matters: its files are removed next
		return err
	}
	if err := <-ended; err != nil {
		return err
	}
	now, err := r.host.ControlDataOf(ctx, dir)
	if err == nil && now.State != "shut down" {
		err = fmt.Errorf("the copy did not stop cleanly: it is %s", now.State)
	}
	if err == nil && p.Point == "" {
		err = r.noteStopTime(dir, now.Timeline, plan.WALScan)
	}
	return errors.Join(err, undo())
}

// noteStopTime adds the time of the last transaction to the reason in the copy's timeline history file. PostgreSQL
// writes only the LSN, which does not help an operator who has to choose between timelines.
func (r *Restorer) noteStopTime(dir string, timeline fsm.Timeline, scan pgconf.WALScan) error {
	path := filepath.Join(dir, host.WALDirName, pgconf.HistoryName(timeline))
	history, err := r.host.ReadConfFile(path)
	if err != nil || scan.LastTime.IsZero() {
		return err
	}
	note := scan.LastTime.Format(" (2006-01-02 15:04:05.999999+00)\n")
	return r.host.ReplaceFile(path, []byte(strings.TrimRight(string(history), "\n")+note))
}

// awaitPromotion returns once the copy has been promoted.
func (r *Restorer) awaitPromotion(ctx context.Context, dir string, ended chan error) error {
	tick := time.NewTicker(copyPollInterval)
	defer tick.Stop()
	for !r.answersClients(dir) {
		select {
		case err := <-ended:
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return cmp.Or(err, errors.New("PostgreSQL ended before"))
		case <-tick.C:
		}
	}
	return nil
}

// VerifyChecksums verifies the data checksums of the finished copy, if it has any.
func (r *Restorer) VerifyChecksums(ctx context.Context) error {
	dir, now, _, err := r.inspectCopy(ctx)
	if err == nil && now.Checksums {
		_, err = r.host.RunTool(ctx, "pg_checksums", "--check", "-D", dir)
	}
	return errutil.Wrap(err, "check a restored copy")
}

// ReadFork returns where the timeline of the finished copy began.
func (r *Restorer) ReadFork(ctx context.Context) (*fsm.Fork, error) {
	_, _, fork, err := r.inspectCopy(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the history of the restored copy: %w", err)
	}
	l, err := r.state.Read()
	if err != nil {
		return nil, err
	}
	fork.LastTime = l.RestoredLastCommitTime
	return &fork, nil
}

func (r *Restorer) inspectCopy(ctx context.Context) (dir string, now pgconf.ControlData, fork fsm.Fork, err error) {
	p, err := r.data.Locate()
	if err != nil {
		return dir, now, fork, err
	}
	dir = p.Path + datadir.RestoreSuffix
	if now, err = r.host.ControlDataOf(ctx, dir); err != nil {
		return dir, now, fork, err
	}
	file, err := r.host.ReadSmallFile(filepath.Join(dir, host.WALDirName, pgconf.HistoryName(now.Timeline)))
	if err != nil {
		return dir, now, fork, err
	}
	h, err := pgconf.ParseHistory(now.Timeline, file)
	from, _ := h.Parent()
	return dir, now, fsm.Fork{Timeline: now.Timeline, Parent: from.Timeline, At: from.End}, err
}

// answersClients reports whether the server in dir accepts connections. Without hot_standby that is once recovery has
// ended.
func (r *Restorer) answersClients(dir string) bool {
	p, err := r.host.Postmaster.ReadPidFile(dir)
	return err == nil && p.Status == "ready"
}

// InstallCopy sets the data directory aside and puts the finished copy of a restore in its place. It is idempotent.
func (r *Restorer) InstallCopy(restore string) error {
	if err := r.host.Postmaster.RequireStopped(); err != nil {
		return fmt.Errorf("put restored data in place: %w", err)
	}
	if _, err := r.data.ResumeSwap(); err != nil {
		return err
	}
	l, err := r.state.Read()
	switch {
	case err != nil:
		return err
	case l.InstalledRestore == restore:
		return nil
	case l.RestoredCopy != restore:
		return errors.New("put restored data in place: the copy is not here any more: 'matriarch restore --abort' goes on with the former data")
	}
	p, err := r.data.Locate()
	if err != nil {
		return err
	}
	from := p.Path + datadir.RestoreSuffix
	id, err := host.SystemIDOf(r.host.Account, from)
	if err != nil {
		return err
	}
	now := time.Now()
	note := host.SetAsideNote{At: now.UTC(), For: "the past", Lineage: l.Lineage}
	err = r.data.Replace(host.Swap{From: from, Stamp: host.Timestamp(now), Note: note, SystemID: id, Restore: restore})
	if err != nil {
		return fmt.Errorf("put restored data in place: %w", err)
	}
	r.host.Log.Info("restored data has taken the data directory's place", "path", p.Path)
	return nil
}

// DropCopy removes the copy of an abandoned restore. It does nothing during a clone.
func (r *Restorer) DropCopy() error {
	if !r.staging.mu.TryLock() { // LocalState.Scrap belongs to the clone until it ends.
		return nil
	}
	defer r.staging.mu.Unlock()
	return r.dropCopy()
}

func (r *Restorer) dropCopy() error {
	l, err := r.state.Read()
	if err != nil {
		return err
	}
	if l.RestoredCopy == "" {
		return r.data.RemoveScrap(false) // There may be an incomplete copy.
	}
	p, err := r.data.Locate()
	if err != nil {
		return err
	}
	parts, err := r.data.ListParts(p.Path + datadir.RestoreSuffix)
	if err != nil {
		return err
	}
	scrap := []string{p.Path + datadir.RestoreSuffix}
	for _, x := range parts {
		if datadir.IsManagedDir(x.Dir) {
			scrap = append(scrap, x.Dir)
		}
	}
	err = r.state.Update(func(rec *host.LocalState) error {
		rec.RestoredCopy, rec.Scrap = "", scrap
		return nil
	})
	if err != nil {
		return err
	}
	return r.data.RemoveScrap(true)
}

// copyPort names the socket of a restored copy, which listens on no network address.
const copyPort = 1

// visitDatabases opens every database of the running restored copy that allows connections, and calls f there unless f
// is nil.
func (r *Restorer) visitDatabases(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	if f == nil {
		f = func(context.Context, *pgx.Conn) error { return nil }
	}
	var databases []string
	err := r.inCopy(ctx, host.MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT array_agg(datname::text) FROM pg_database WHERE datallowconn AND datconnlimit <> -2").Scan(&databases)
	})
	if err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	for _, d := range databases {
		if err := r.inCopy(ctx, d, f); err != nil {
			return fmt.Errorf("database %s: %w", d, err)
		}
	}
	return nil
}

func (r *Restorer) inCopy(ctx context.Context, database string, f func(context.Context, *pgx.Conn) error) error {
	c, err := r.sessions.ConnectTo(ctx, host.Upstream{Host: r.host.SocketDir, Port: copyPort},
		func(cfg *pgx.ConnConfig) {
			cfg.Database, cfg.ConnectTimeout = database, 0
			cfg.RuntimeParams["session_replication_role"] = "replica" // triggers of extensions need their libraries
		})
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	return f(ctx, c)
}

// halfDroppedSQL finds the databases and tablespaces that a DROP has made unusable without having committed.
const halfDroppedSQL = `
	SELECT 'database', datname::text, xmax::text::int8 FROM pg_database WHERE datconnlimit = -2
	UNION ALL
	SELECT 'tablespace', spcname::text, xmax::text::int8 FROM pg_tablespace
	WHERE oid >= 16384 AND NOT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || oid, true, false))`

// checkDroppedObjects returns an error if the target of the running copy lies within a DROP DATABASE or a DROP
// TABLESPACE. These commands cannot be rolled back, so the copy would have the object without its files. An object
// whose DROP had failed earlier, or is running at the end of the archive, was unusable in the original server as well:
// it causes a warning only.
func (r *Restorer) checkDroppedObjects(ctx context.Context, p RestoreSpec, scan pgconf.WALScan) error {
	return r.inCopy(ctx, host.MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		var kind, name string
		var xmax int64
		rows, _ := c.Query(ctx, halfDroppedSQL)
		_, err := pgx.ForEachRow(rows, []any{&kind, &name, &xmax}, func() error {
			before, inProgress := scan.CatalogChangeInProgress(uint32(xmax))
			if inProgress && (p.Point != "" || !p.To.IsZero()) {
				return fmt.Errorf("%s %q was being dropped at the target, and is unusable in the restored copy: "+
					"restore to %s or earlier to keep it, or to a later time to drop it",
					kind, name, before.Format(time.RFC3339))
			}
			r.host.Log.Warn("the restored copy has an object whose DROP did not complete: drop it again",
				"kind", kind, "name", name)
			return nil
		})
		return err
	})
}
