package rebuild

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
)

// Cloner replaces the data directory with a copy of another server or of a backup.
type Cloner struct {
	host     *host.Host
	state    *host.StateStore
	sessions *host.Sessions
	data     *datadir.Dir
	staging  *Staging
}

// NewCloner returns the Cloner of a server. A server must have only one.
func NewCloner(
	h *host.Host, state *host.StateStore, sessions *host.Sessions, data *datadir.Dir, staging *Staging,
) *Cloner {
	return &Cloner{host: h, state: state, sessions: sessions, data: data, staging: staging}
}

// CloneMethod says how a clone is made. The zero value is pg_basebackup at full speed, beside the old data.
type CloneMethod struct {
	Backup          *CloneBackup // in place of pg_basebackup
	MaxRate         int64        // of pg_basebackup, in bytes a second; 0: no limit
	OneCopy         datadir.OneCopy
	Primary         *host.Upstream // of the group, with this node's slot; nil: it is the source
	RequestedSource string         // the source that an operator chose: recorded for the next agent
}

// Clone replaces the data directory by a base backup of up, which is made beside it, on the same disk. The log and tablespaces that lie elsewhere get
// new folders where the old ones lie. Until the backup is complete the old directory stays as it is, and can be started, which ends the clone; then it is renamed to
// <DataDir>.set-aside-<UTC time>. progress (may be nil) gets bytes. up.Method chooses other ways.
//
// prefix says that every byte of the old directory came from the present primary. Only such directories are ever deleted, the oldest first, when
// more than Config.SetAsideLimit are kept; while all of them may hold the only copy of something, ErrAsideFull is returned. ErrNoRoom means that the
// backup would not fit, ErrMountPoint that nothing could take the old directory's place. All of these come before anything is touched.
func (c *Cloner) Clone(ctx context.Context, up Source, prefix bool, progress func(done, total int64)) error {
	c.staging.mu.Lock() // a restored copy ends soon, as no server runs here
	defer c.staging.mu.Unlock()
	err := c.clone(ctx, up, prefix, progress)
	if err == nil {
		return nil
	}
	if ctx.Err() == nil { // it failed: what this node has is worth more than another try
		err = errors.Join(err, c.data.AbandonClone())
	}
	if errors.Is(err, ErrFromBackup) {
		return err
	}
	return fmt.Errorf("clone from %s: %w", up.Address(), err)
}

func (c *Cloner) clone(ctx context.Context, up Source, prefix bool, progress func(done, total int64)) error {
	if err := c.host.RequireStopped(); err != nil {
		return err
	}
	if done, err := c.data.ResumeSwap(); done {
		return err
	}
	src, err := InspectSource(ctx, c.sessions, up.Upstream)
	if err != nil {
		return err
	}
	if err := c.data.RemoveScrap(true); err != nil {
		return fmt.Errorf("remove the rest of an interrupted clone: %w", err)
	}
	if err := c.data.FinishDelete(); err != nil {
		return err
	}
	l, err := c.data.MakeRoom(ctx, src.Footprint, up.Method.OneCopy)
	if err != nil {
		return err
	}
	if l.DeletesOld { // Also before a clone from a backup, which turns to this source if the backup fails.
		if err := c.checkSourceReadable(ctx, up, src); err != nil {
			return err
		}
	}
	note, err := c.data.BeginClone(up.Upstream, up.Method.RequestedSource, prefix, l)
	if err != nil {
		return err
	}
	if l.DeletesOld {
		if err := c.deleteOld(ctx, up.primary(), l, note); err != nil {
			return err
		}
	}
	if err := c.data.CreateSibling(l.Dir); err != nil {
		return err
	}
	tl, err := c.fillClone(ctx, up, src, l, progress)
	if err != nil {
		return err
	}
	if err := settings.MakeStandby(c.host, l.Dir); err != nil {
		return err
	}
	if err := c.data.Replace(host.Swap{From: l.Dir, Stamp: l.Stamp, Note: note, SystemID: src.systemID, Lineage: up.Lineage}); err != nil {
		return err
	}
	c.host.Log.Info("data directory cloned", "from", up.Address(), "timeline", tl, "by_backup", up.Method.Backup != nil)
	return nil
}

// fillClone writes the new data directory, and says which timeline it is on.
func (c *Cloner) fillClone(ctx context.Context, up Source, src SourceInfo, l datadir.Layout, progress func(done, total int64)) (fsm.Timeline, error) {
	if b := up.Method.Backup; b != nil {
		if err := c.fromBackup(ctx, up.primary(), *b, l, progress); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrFromBackup, err)
		}
		return b.Spec.Timeline, nil
	}
	if err := c.baseBackup(ctx, up, src.slotFree, l, progress); err != nil {
		return 0, err
	}
	if err := c.copyUnarchivedWAL(ctx, up.Upstream, l.Dir); err != nil { // a copy without it is better than none
		c.host.Log.Warn("could not copy the source's unarchived WAL: the archive has a gap if the source is lost before it archives that WAL", "from", up.Address(), "error", err)
	}
	return c.backupTimeline(l.Dir)
}

func (c *Cloner) baseBackup(ctx context.Context, up Source, useSlot bool, l datadir.Layout, progress func(done, total int64)) error {
	pass, done, err := c.sessions.WritePassFile(up.Upstream, c.host.ReplicationUser)
	if err != nil {
		return err
	}
	defer done()
	args := append([]string{
		"-D", l.Dir, "-X", "stream", "-c", "fast", "-w", "-P",
		"-h", up.Host, "-p", strconv.Itoa(up.Port), "-U", c.host.ReplicationUser,
	}, l.BaseBackupArgs()...)
	if rate := up.Method.MaxRate; rate > 0 {
		args = append(args, fmt.Sprintf("--max-rate=%dk", rate>>10))
	}
	if useSlot {
		args = append(args, "-S", up.Slot)
	}
	env := append(linkEnv(c.host.Config, up.Upstream, c.host.TLSFilePaths().Replication), pass...)
	_, err = c.host.Run(ctx, host.Command{Name: "pg_basebackup", Args: args, Env: env, OnLine: progressLines(progress), CancelSignal: syscall.SIGKILL}) // an election may wait for its end
	return err
}

// backupTimeline reads from backup_label which timeline a base backup starts on.
func (c *Cloner) backupTimeline(dir string) (fsm.Timeline, error) {
	v, err := c.host.ReadBackupLabel(dir, "START TIMELINE")
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(v, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("read backup_label: %w", err)
	}
	return fsm.Timeline(n), nil
}

// CheckSpace asks the source how much a clone of it takes, and reports why it could not be made now. It changes nothing.
func (c *Cloner) CheckSpace(ctx context.Context, up Source) error {
	src, err := InspectSource(ctx, c.sessions, up.Upstream)
	var l datadir.Layout
	if err == nil {
		l, err = c.data.PlanClone(ctx, src.Footprint, up.Method.OneCopy)
	}
	if err == nil {
		_, err = c.data.CheckFits(l)
	}
	if err != nil {
		return fmt.Errorf("clone from %s: %w", up.Address(), err)
	}
	return nil
}

// copyUnarchivedWAL gives a clone in dir, complete but for that, the log that its source has yet to archive. pg_basebackup takes what it brings for archived, and
// brings nothing from before it began: if the source were lost, nobody would archive that.
func (c *Cloner) copyUnarchivedWAL(ctx context.Context, up host.Upstream, dir string) error {
	conn, err := c.sessions.ConnectTo(ctx, up)
	if err != nil {
		return err
	}
	defer host.CloseConn(conn)
	rows, err := conn.Query(ctx, "SELECT left(name, -length($1)) FROM pg_ls_archive_statusdir() WHERE right(name, length($1)) = $1 ORDER BY 1", pgwal.ReadySuffix)
	if err != nil {
		return err
	}
	waits, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(waits) == 0 {
		return err
	}
	first, err := c.host.ReadBackupLabel(dir, "START WAL LOCATION") // 0/2000028 (file 000000010000000000000002)
	if err != nil {
		return err
	}
	_, first, _ = strings.Cut(strings.TrimSuffix(first, ")"), "(file ")
	for _, name := range waits {
		path := filepath.Join(dir, host.WALDirName, name)
		if !c.host.Exists(path) {
			if len(name) == len(first) && name[8:] >= first[8:] { // its stream brings that
				continue
			}
			if err := c.fetchWALFile(ctx, conn, name, path); err != nil {
				return fmt.Errorf("fetch %s: %w", name, err)
			}
		}
		status := filepath.Join(dir, host.WALDirName, pgwal.StatusDir, name)
		if err := c.host.ReplaceFile(status+pgwal.ReadySuffix, nil, 0o600); err != nil {
			return err
		}
		if err := c.host.RemoveFile(status + pgwal.DoneSuffix); err != nil {
			return err
		}
	}
	return nil
}

// fetchChunkSize is how much of a file of the log is fetched at once, in bytes.
const fetchChunkSize = 4 << 20

// fetchWALFile copies a file of another server's log.
func (c *Cloner) fetchWALFile(ctx context.Context, conn *pgx.Conn, name, to string) error {
	part := to + ".part"
	defer c.host.Account.Do(func() error { return os.Remove(part) }) //nolint:errcheck // it has its name by now
	for at := int64(0); ; at += fetchChunkSize {
		var b []byte
		if err := conn.QueryRow(ctx, "SELECT pg_read_binary_file('pg_wal/' || $1, $2, $3)", name, at, fetchChunkSize).Scan(&b); err != nil {
			return err
		}
		err := c.host.Account.Do(func() error { return writeAt(part, at, b) })
		if err != nil {
			return err
		}
		if len(b) < fetchChunkSize {
			return c.host.Account.Do(func() error { return host.RenameDurably(part, to) })
		}
	}
}

func writeAt(path string, at int64, b []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, at)
	return errors.Join(err, f.Sync(), f.Close())
}
