package rebuild

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
)

// Cloner replaces the data directory with a copy of another server or of a backup.
type Cloner struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions
	Data     *datadir.Dir
	Staging  *Staging
}

// CloneMethod says how a clone is built. The zero value runs pg_basebackup at full speed and keeps the old data.
type CloneMethod struct {
	Backup          *CloneBackup // the backup to restore instead of running pg_basebackup
	MaxRate         int64        // the rate of pg_basebackup in bytes per second; 0 means no limit
	DeletePolicy    datadir.DeletePolicy
	Primary         *host.Upstream // the primary, with this node's slot; nil if the source is the primary
	RequestedSource string         // the operator's choice of source, which is saved for a restarted agent

	// BeforeDelete, if not nil, is the last step before the old data is deleted to make room. An error keeps that data.
	BeforeDelete func(context.Context) error
}

// Clone replaces the data directory with a base backup of the source server, or with a stored backup if source.Method
// names one. The new directory is built next to the data directory. An external pg_wal and the tablespaces get new
// subdirectories in their old locations. progress may be nil, and counts bytes.
//
// The old directory stays unchanged until the backup is complete, unless source.Method asks to delete it first.
// Starting the server in the meantime aborts the clone. At the end, the old directory is renamed to
// <DataDir>.set-aside-<UTC time>.
//
// isPrefix says that the current primary has all the WAL of the old directory, so that the old directory holds no
// unique data. Only such renamed directories are ever deleted, oldest first, when there are more than
// Config.SetAsideLimit. The errors ErrSetAsideLimit, ErrNoRoom and ErrMountPoint of package datadir are returned before
// anything is changed.
func (c *Cloner) Clone(ctx context.Context, source Source, isPrefix bool, progress ProgressFunc) error {
	c.Staging.mu.Lock() // A running restore releases the lock soon, because the local server is stopped.
	defer c.Staging.mu.Unlock()
	err := c.clone(ctx, source, isPrefix, progress)
	if err == nil {
		return nil
	}
	if ctx.Err() == nil { // Make the existing data usable again rather than wait for another attempt.
		err = errors.Join(err, c.Data.AbandonClone())
	}
	if errors.Is(err, ErrFromBackup) {
		return err
	}
	return fmt.Errorf("could not clone from %s: %w", source.Address(), err)
}

func (c *Cloner) clone(ctx context.Context, up Source, prefix bool, progress ProgressFunc) error {
	if err := c.Host.Postmaster.RequireStopped(); err != nil {
		return err
	}
	if done, err := c.Data.ResumeSwap(); done {
		return err
	}
	src, err := InspectSource(ctx, c.Sessions, up.Upstream)
	if err != nil {
		return err
	}
	if err := c.Data.RemoveIncompleteDirs(true); err != nil {
		return fmt.Errorf("could not remove the files of an interrupted clone: %w", err)
	}
	if err := c.Data.FinishDelete(); err != nil {
		return err
	}
	l, err := c.Data.MakeRoom(ctx, src.Footprint, up.Method.DeletePolicy)
	if err != nil {
		return err
	}
	if l.DeletesOld { // A clone from a backup checks too, because it falls back to this source.
		if err := c.checkSourceReadable(ctx, up, src); err != nil {
			return err
		}
	}
	note, err := c.Data.BeginClone(up.Upstream, up.Method.RequestedSource, prefix, l)
	if err != nil {
		return err
	}
	if l.DeletesOld {
		if err := c.deleteOldDataDir(ctx, up, l, note); err != nil {
			return err
		}
	}
	if err := c.Data.CreateSibling(l.Dir); err != nil {
		return err
	}
	if err := c.Data.RecordVolume(); err != nil { // An interrupted clone continues only on this volume.
		return err
	}
	tl, err := c.fillClone(ctx, up, src, l, progress)
	if err != nil {
		return err
	}
	if err := settings.MakeStandby(c.Host, l.Dir); err != nil {
		return err
	}
	if err := settings.ForgetOriginalLines(c.Host); err != nil {
		return err
	}
	swap := host.Swap{From: l.Dir, Stamp: l.Stamp, Note: note, SystemID: src.systemID, Lineage: up.Lineage}
	if err := c.Data.Replace(swap); err != nil {
		return err
	}
	c.Host.Log.Info("data directory cloned", "from", up.Address(), "timeline", tl, "from_backup",
		up.Method.Backup != nil)
	return nil
}

// fillClone writes the new data directory and returns its timeline.
func (c *Cloner) fillClone(
	ctx context.Context, up Source, src SourceInfo, l datadir.Layout, progress ProgressFunc,
) (fsm.Timeline, error) {
	if b := up.Method.Backup; b != nil {
		if err := c.fillFromBackup(ctx, up.primary(), *b, l, progress); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrFromBackup, err)
		}
		return b.Spec.Timeline, nil
	}
	if err := c.runBaseBackup(ctx, up, src.isSlotUsable, l, progress); err != nil {
		return 0, err
	}
	if err := c.copyUnarchivedWAL(ctx, up.Upstream, l.Dir); err != nil { // The clone is still usable.
		c.Host.Log.Warn("could not copy the source's unarchived WAL: the clone is usable, but the archive will have "+
			"a gap if the source server is lost before it archives that WAL",
			"from", up.Address(), "error", err)
	}
	start, err := c.Host.ReadBackupLabel(l.Dir, "START TIMELINE")
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(start, 10, 32)
	return fsm.Timeline(n), errutil.Wrap(err, "invalid backup_label")
}

func (c *Cloner) runBaseBackup(
	ctx context.Context, up Source, useSlot bool, l datadir.Layout, progress ProgressFunc,
) error {
	args := append(l.BaseBackupArgs(), "-D", l.Dir, "-X", "stream", "-P", "--no-sync")
	cmd, done, err := c.baseBackupCommand(up, args...)
	if err != nil {
		return err
	}
	defer done()
	if useSlot {
		cmd.Args = append(cmd.Args, "-S", up.Slot)
	}
	cmd.OnLine = newProgressParser(progress)
	if _, err := c.Host.Run(ctx, cmd); err != nil {
		return err
	}
	return c.Host.SyncDataDir(ctx, l.Dir)
}

// baseBackupCommand returns the command that runs pg_basebackup against the source, and a function that removes its
// password file. A cancelled run is killed at once, because an election may be waiting for the clone to stop.
func (c *Cloner) baseBackupCommand(up Source, args ...string) (cmd host.Command, cleanup func(), err error) {
	pass, cleanup, err := c.Sessions.WritePassFile(up.Upstream)
	args = append(args, "-c", "fast", "-w", "-h", up.Host, "-p", strconv.Itoa(up.Port), "-U", c.Host.ReplicationUser)
	args = append(args, "-d", pgformat.Conninfo{}.WithKeepalives().String())
	if rate := up.Method.MaxRate; rate > 0 {
		args = append(args, fmt.Sprintf("--max-rate=%dk", rate>>10))
	}
	env := append(connectionEnv(c.Host.Config, up.Upstream, c.Host.TLSFilePaths().Replication), pass...)
	return host.Command{Name: "pg_basebackup", Args: args, Env: env, CancelSignal: syscall.SIGKILL}, cleanup, err
}

// CheckSpace queries the size of the source server, and returns an error if a clone of it could not be built now, for
// example because the disk is too small. It changes nothing locally.
func (c *Cloner) CheckSpace(ctx context.Context, source Source) error {
	src, err := InspectSource(ctx, c.Sessions, source.Upstream)
	var l datadir.Layout
	if err == nil {
		l, err = c.Data.PlanClone(ctx, src.Footprint, source.Method.DeletePolicy)
	}
	if err == nil {
		_, err = c.Data.CheckFits(l)
	}
	return errutil.Wrap(err, "cannot clone from %s", source.Address())
}

// copyUnarchivedWAL copies the WAL files that the source has not archived yet into the finished clone in dir, and marks
// them as ready for archiving. pg_basebackup copies no WAL from before its start, and marks the copied WAL as archived.
// Without this step, no node would archive that WAL if the source were lost.
func (c *Cloner) copyUnarchivedWAL(ctx context.Context, source host.Upstream, dir string) error {
	conn, err := c.Sessions.ConnectTo(ctx, source)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	rows, _ := conn.Query(ctx, `SELECT left(name, -length($1)) FROM pg_ls_archive_statusdir()
		WHERE right(name, length($1)) = $1 ORDER BY 1`, pgwal.ReadySuffix)
	unarchived, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(unarchived) == 0 {
		return err
	}
	first, err := c.Host.ReadBackupLabel(dir, "START WAL LOCATION") // 0/2000028 (file 000000010000000000000002)
	if err != nil {
		return err
	}
	_, first, _ = strings.Cut(strings.TrimSuffix(first, ")"), "(file ")
	for _, name := range unarchived {
		path := filepath.Join(dir, host.WALDirName, name)
		if !c.Host.Exists(path) {
			if len(name) == len(first) && name[8:] >= first[8:] { // The clone will stream this segment.
				continue
			}
			if err := c.Host.FetchWALFile(ctx, conn, name, path); err != nil {
				return fmt.Errorf("could not fetch WAL file %s: %w", name, err)
			}
		}
		status := filepath.Join(dir, host.WALDirName, pgwal.StatusDir, name)
		if err := c.Host.ReplaceFile(status+pgwal.ReadySuffix, nil); err != nil {
			return err
		}
		if err := c.Host.RemoveFile(status + pgwal.DoneSuffix); err != nil {
			return err
		}
	}
	return nil
}
