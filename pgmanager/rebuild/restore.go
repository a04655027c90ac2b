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
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Restorer performs point-in-time restores. It recovers a backup in a directory next to the data directory, and later
// replaces the data directory with this restored copy.
type Restorer struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions
	Data     *datadir.Dir
	Staging  *Staging
}

// RestoreSpec describes a point-in-time restore: the backup to unpack and the recovery target.
type RestoreSpec struct {
	ID           string       // identifies the restore
	TargetTime   time.Time    // the target time; zero means the end of the archive
	RestorePoint string       // the target restore point; empty if the target is a time
	ArchiveEnd   fsm.LSN      // the position that the archived WAL must reach; 0 if unknown
	Timeline     fsm.Timeline // the timeline to recover along
	Size         int64        // the size of the backup's data in bytes
	WALSize      int64        // the bytes of WAL from the backup's start to the end of the archive; 0 if unknown
	// IsFromOtherCluster means that the backup is another cluster's, whose tablespace directories may be in use here.
	IsFromOtherCluster bool
	// ArchivedSegments, unless nil, names all segments in the archive. The scanned WAL must then reach the last
	// archived segment in the history of Timeline.
	ArchivedSegments []string
	// ArchiveJobs is how many segments were uploaded at once. If several were, a crash may have left a hole.
	ArchiveJobs int
	// FixDatabase, unless nil, runs as superuser in every database of the promoted copy. No library is preloaded, and
	// no trigger fires.
	FixDatabase func(context.Context, *pgx.Conn) error
	// Unpack extracts the backup into dir. It puts pg_wal into walDir unless that is empty, and each tablespace into
	// the directory that tablespaceDirs has for its OID.
	Unpack func(ctx context.Context, dir, walDir string, tablespaceDirs map[string]string) error
	// BeforeReplay, unless nil, is called between the scan of the WAL and its replay. Both fetch the same segments.
	BeforeReplay func()
	// Tablespaces maps the OID of each tablespace in the backup to its original location. If it is nil, all tablespaces
	// are restored to their original locations, and the caller must check that these are free.
	Tablespaces map[string]string
}

// copyWALKeepSize is the wal_keep_size, in bytes, of the server that recovers a restored copy. It also retains the
// segments that the server has replayed.
const copyWALKeepSize = 1 << 30

// HasCopy reports whether the given point-in-time restore has been built and is ready to replace the data directory.
func (r *Restorer) HasCopy(restoreID string) bool {
	l, err := r.State.Read()
	return err == nil && l.RestoredCopy == restoreID
}

// BuildCopy unpacks a backup next to the data directory and recovers it to the target, while the local server keeps
// running. The recovering server listens on no network address. It is promoted to a new timeline and then stopped.
func (r *Restorer) BuildCopy(ctx context.Context, p RestoreSpec) (err error) {
	r.Staging.mu.Lock()
	defer r.Staging.mu.Unlock()
	if err := r.dropCopy(); err != nil {
		return fmt.Errorf("could not remove the directory of an earlier restore: %w", err)
	}
	defer errutil.WrapResult(&err, "could not build the restored copy")
	l, err := r.Data.PlanRestore(ctx, p.Size, min(p.WALSize, copyWALKeepSize))
	if err != nil {
		return err
	}
	err = r.State.Update(func(rec *host.LocalState) error {
		rec.RestoredCopy, rec.IncompleteDirs = "", l.Dirs()
		return nil
	})
	if err == nil {
		err = r.Data.CreateSibling(l.Dir)
	}
	if err != nil {
		return err
	}
	u := r.Staging.newUnpackedBackup(l)
	var plan recoveryPlan
	err = u.unpack(ctx, p)
	if err == nil {
		err = u.replay(func() (_ fsm.LSN, err error) {
			plan, err = u.planRecovery(ctx, p, walForRestore)
			if err != nil {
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
		err = settings.MakeStandby(r.Host, l.Dir)
	}
	if err != nil {
		return errors.Join(err, r.Data.RemoveIncompleteDirs(true))
	}
	return r.State.Update(func(rec *host.LocalState) error {
		rec.RestoredCopy = p.ID
		rec.RestoredLastCommitTime = plan.LastTime
		rec.IncompleteDirs = nil
		return nil
	})
}

// CheckRoomForCopy returns datadir.ErrNoRoom unless a backup of the given size in bytes can be restored next to the
// data directory.
func (r *Restorer) CheckRoomForCopy(ctx context.Context, size int64) error {
	_, err := r.Data.PlanRestore(ctx, size, 0)
	return err
}

// copyPollInterval is how often a restore checks whether its recovering server has been promoted.
const copyPollInterval = 200 * time.Millisecond

// recoverCopy runs PostgreSQL on the unpacked backup to replay the WAL up to the target. The server is promoted at the
// target, so that no later start replays further, and is then stopped.
func (r *Restorer) recoverCopy(ctx context.Context, dir string, p RestoreSpec, plan recoveryPlan) error {
	undo, err := r.Staging.prepareRecovery(dir, "trust") // Only PostgreSQL's account can open the socket.
	if err != nil {
		return err
	}
	unlink, err := plan.wal.linkLastSegment(plan.End)
	if err != nil {
		return err
	}
	args := r.Staging.recoveryArgs(dir, p, plan, walForRestore, "promote")
	// This server does not archive, so its checkpoints must keep the segments that it writes after the promotion.
	args = append(args, "-c", fmt.Sprintf("wal_keep_size=%dMB", copyWALKeepSize>>20))
	ended := make(chan error, 1)
	rctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, err := r.Host.RunTool(rctx, "postgres", args...)
		ended <- err
	}()
	if err := r.awaitPromotion(ctx, dir, ended); err != nil {
		return message.Errorf("replay of the archived WAL failed: %w;"+
			"\nHINT: run 'matriarch backup verify', or restore to an earlier target", err)
	}
	err = r.admitAgent(ctx)
	if err == nil {
		err = r.checkDroppedObjects(ctx, p, plan.WALScan)
	}
	if err == nil {
		err = r.VisitDatabases(ctx, p.FixDatabase)
	}
	if err == nil {
		_, err = r.Host.RunTool(ctx, "pg_ctl", "-D", dir, "-m", "fast", "-t", "3600", "stop")
	}
	if err != nil {
		cancel()
		<-ended //nolint:errcheck // only its end matters: its files are removed next
		return err
	}
	if err := <-ended; err != nil {
		return err
	}
	now, err := r.Host.ControlDataOf(ctx, dir)
	if err == nil && now.State != "shut down" {
		err = fmt.Errorf("PostgreSQL did not shut down cleanly on the restored copy: pg_control has the state \"%s\"",
			now.State)
	}
	if err == nil && p.RestorePoint == "" {
		err = r.recordStopTime(dir, now.Timeline, plan.WALScan)
	}
	return errors.Join(err, unlink(), undo())
}

// recordStopTime appends the time of the last replayed transaction to the new timeline's history file. PostgreSQL
// writes only the LSN there, which does not help an operator who has to choose between timelines.
func (r *Restorer) recordStopTime(dir string, timeline fsm.Timeline, scan pgformat.WALScan) error {
	path := filepath.Join(dir, host.WALDirName, pgformat.HistoryName(timeline))
	history, err := r.Host.ReadConfFile(path)
	if err != nil || scan.LastTime.IsZero() {
		return err
	}
	note := scan.LastTime.Format(" (2006-01-02 15:04:05.999999+00)\n")
	return r.Host.ReplaceFile(path, []byte(strings.TrimRight(string(history), "\n")+note))
}

// awaitPromotion waits until the server that recovers dir has been promoted. It returns an error if the server exits
// first, which the channel ended reports.
func (r *Restorer) awaitPromotion(ctx context.Context, dir string, ended chan error) error {
	tick := time.NewTicker(copyPollInterval)
	defer tick.Stop()
	for {
		// Without hot_standby the server is ready only once recovery has ended.
		if p, err := r.Host.Postmaster.ReadPidFile(dir); err == nil && p.Status == "ready" {
			return nil
		}
		select {
		case err := <-ended:
			return cmp.Or(context.Cause(ctx), err, errors.New("PostgreSQL exited before recovery was complete"))
		case <-tick.C:
		}
	}
}

// VerifyChecksums runs pg_checksums on the finished restored copy, if the copy has data checksums enabled.
func (r *Restorer) VerifyChecksums(ctx context.Context) error {
	dir, now, _, err := r.inspectCopy(ctx)
	if err == nil && now.Checksums {
		_, err = r.Host.RunTool(ctx, "pg_checksums", "--check", "-D", dir)
	}
	return errutil.Wrap(err, "could not verify the data checksums of the restored copy")
}

// ReadFork returns the new timeline of the finished restored copy, the point at which it branched off its parent
// timeline, the time of the last restored commit, and the number of prepared transactions.
func (r *Restorer) ReadFork(ctx context.Context) (*fsm.Fork, error) {
	dir, _, fork, err := r.inspectCopy(ctx)
	if err != nil {
		return nil, fmt.Errorf("could not read the timeline history of the restored copy: %w", err)
	}
	l, err := r.State.Read()
	if err != nil {
		return nil, err
	}
	// The shutdown checkpoint has written one file for each prepared transaction.
	prepared, err := r.Host.Account.ReadDir(filepath.Join(dir, "pg_twophase"))
	if err != nil {
		return nil, fmt.Errorf("could not list the prepared transactions of the restored copy: %w", err)
	}
	fork.LastTime, fork.Prepared = l.RestoredLastCommitTime, len(prepared)
	return &fork, nil
}

func (r *Restorer) inspectCopy(ctx context.Context) (dir string, now pgformat.ControlData, fork fsm.Fork, err error) {
	dir, err = r.Data.RestoreDir()
	if err == nil {
		now, err = r.Host.ControlDataOf(ctx, dir)
	}
	if err != nil {
		return dir, now, fork, err
	}
	file, err := r.Host.ReadSmallFile(filepath.Join(dir, host.WALDirName, pgformat.HistoryName(now.Timeline)))
	if err != nil {
		return dir, now, fork, err
	}
	h, err := pgformat.ParseHistory(now.Timeline, file)
	from, _ := h.Parent()
	return dir, now, fsm.Fork{Timeline: now.Timeline, Parent: from.Timeline, At: from.End}, err
}

// InstallCopy replaces the data directory with the finished result of the given point-in-time restore. The old
// directory is renamed, not deleted. The caller must have stopped the server. The call is idempotent.
func (r *Restorer) InstallCopy(restoreID string) error {
	if err := r.Host.Postmaster.RequireStopped(); err != nil {
		return fmt.Errorf("could not replace the data directory with the restored copy: %w", err)
	}
	if _, err := r.Data.ResumeSwap(); err != nil {
		return err
	}
	l, err := r.State.Read()
	switch {
	case err != nil:
		return err
	case l.InstalledRestore == restoreID:
		return nil
	case l.RestoredCopy != restoreID:
		return message.Errorf("cannot replace the data directory: the restored copy no longer exists:" +
			"\nHINT: run 'matriarch restore --abort' to continue with the old data")
	}
	p, err := r.Data.Locate()
	if err != nil {
		return err
	}
	from := p.Path + datadir.RestoreSuffix
	id, err := host.SystemIDOf(r.Host.Account, from)
	if err != nil {
		return err
	}
	now := time.Now()
	note := host.SetAsideNote{At: now.UTC(), ReplacedBy: "point-in-time restore", Lineage: l.Lineage}
	err = r.Data.Replace(host.Swap{
		From: from, Stamp: host.Timestamp(now), Note: note, SystemID: id, Restore: restoreID,
	})
	if err != nil {
		return fmt.Errorf("could not replace the data directory with the restored copy: %w", err)
	}
	r.Host.Log.Info("data directory replaced with the restored copy", "path", p.Path)
	return nil
}

// DropCopy removes the directories of an abandoned point-in-time restore. It does nothing while a clone or a restore is
// being built.
func (r *Restorer) DropCopy() error {
	if !r.Staging.mu.TryLock() { // The running clone or restore owns LocalState.IncompleteDirs until it ends.
		return nil
	}
	defer r.Staging.mu.Unlock()
	return r.dropCopy()
}

func (r *Restorer) dropCopy() error {
	l, err := r.State.Read()
	if err != nil {
		return err
	}
	if l.RestoredCopy == "" {
		return r.Data.RemoveIncompleteDirs(false) // There may be an incomplete copy.
	}
	dir, err := r.Data.RestoreDir()
	if err != nil {
		return err
	}
	parts, err := r.Data.ListExternalDirs(dir)
	if err != nil {
		return err
	}
	scrap := []string{dir}
	for _, x := range parts {
		if datadir.IsManagedDir(x.Dir) {
			scrap = append(scrap, x.Dir)
		}
	}
	err = r.State.Update(func(rec *host.LocalState) error {
		rec.RestoredCopy, rec.IncompleteDirs = "", scrap
		return nil
	})
	if err != nil {
		return err
	}
	return r.Data.RemoveIncompleteDirs(true)
}

// CopyPort is the port of the server that recovers a restored copy. It only determines the name of the Unix socket,
// because that server listens on no network address.
const CopyPort = 1

// VisitDatabases connects to each database of the running restored copy that allows connections. It calls f with each
// connection, unless f is nil.
func (r *Restorer) VisitDatabases(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	var databases []string
	err := r.withCopyConn(ctx, host.MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, `SELECT array_agg(datname::text) FROM pg_database
			WHERE datallowconn AND datconnlimit <> -2`).Scan(&databases)
	})
	if err != nil {
		return fmt.Errorf("could not list the databases: %w", err)
	}
	for _, d := range databases {
		if err := r.withCopyConn(ctx, d, f); err != nil {
			return fmt.Errorf("database %s: %w", d, err)
		}
	}
	return nil
}

func (r *Restorer) withCopyConn(ctx context.Context, database string, f func(context.Context, *pgx.Conn) error) error {
	c, err := r.Sessions.ConnectTo(ctx, host.Upstream{Host: r.Host.SocketDir, Port: CopyPort},
		func(cfg *pgx.ConnConfig) {
			cfg.Database, cfg.ConnectTimeout = database, 0
			cfg.RuntimeParams["session_replication_role"] = "replica" // triggers of extensions need their libraries
		})
	defer pgxutil.Close(c)
	if err != nil || f == nil {
		return err
	}
	return f(ctx, c)
}

// admitAgent creates the agent's role in a copy that was restored to a time before Matriarch managed the server. It
// logs in as the superuser that initdb has named after PostgreSQL's account.
func (r *Restorer) admitAgent(ctx context.Context) error {
	const invalidAuthorization = "28000" // The role is missing, or cannot log in.
	if err := r.withCopyConn(ctx, host.MaintenanceDB, nil); pgxutil.State(err) != invalidAuthorization {
		return err
	}
	c, err := r.Sessions.ConnectTo(ctx, host.Upstream{Host: r.Host.SocketDir, Port: CopyPort},
		func(cfg *pgx.ConnConfig) { cfg.User = r.Host.Account.Name })
	defer pgxutil.Close(c)
	if err == nil {
		_, err = c.Exec(ctx, pgformat.Role{Name: r.Host.Superuser, Attributes: "SUPERUSER LOGIN"}.EnsureSQL())
	}
	return errutil.Wrap(err, "could not create role %s, which the restored data does not have", r.Host.Superuser)
}

// halfDroppedSQL finds the databases and tablespaces that a DROP has made unusable without having committed.
const halfDroppedSQL = `
	SELECT 'database', datname::text, xmax::text::int8 FROM pg_database WHERE datconnlimit = -2
	UNION ALL
	SELECT 'tablespace', spcname::text, xmax::text::int8 FROM pg_tablespace
	WHERE oid >= 16384 AND NOT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || oid, true, false))`

// checkDroppedObjects returns an error if the recovery target falls in the middle of a DROP DATABASE or a DROP
// TABLESPACE. These commands cannot be rolled back, so the restored copy would have the object without its files.
//
// In two cases the function only logs a warning: if the DROP had failed earlier, and if the DROP was still running at
// the end of the archive. In both cases the object was unusable on the original server too.
func (r *Restorer) checkDroppedObjects(ctx context.Context, p RestoreSpec, scan pgformat.WALScan) error {
	return r.withCopyConn(ctx, host.MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		var kind, name string
		var xmax int64
		rows, _ := c.Query(ctx, halfDroppedSQL)
		_, err := pgx.ForEachRow(rows, []any{&kind, &name, &xmax}, func() error {
			before, inProgress := scan.CatalogChangeInProgress(uint32(xmax))
			if inProgress && (p.RestorePoint != "" || !p.TargetTime.IsZero()) {
				return message.Errorf("%s %q was being dropped at the restore target, and is unusable in the "+
					"restored copy:"+
					"\nHINT: restore to %s or earlier to keep it, or to a later time to drop it",
					kind, name, before.Format(time.RFC3339))
			}
			r.Host.Log.Warn("the restored copy has an object whose DROP did not complete: drop it again manually",
				"kind", kind, "name", name)
			return nil
		})
		return err
	})
}
