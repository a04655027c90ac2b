package newcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/backup/archive"
	"matriarch/internal/util/message"
	"matriarch/internal/util/progress"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
)

// Copier restores one group of another cluster from that cluster's backups. It builds the restored copy in a directory
// next to the local data directory, which is empty. The caller then moves the copy into place with
// Restorer.InstallOtherClusterCopy.
type Copier struct {
	PG           *pgmanager.Instance // must use pgformat.ManagerRole as its superuser, which every cluster has
	Socket       string              // the Unix socket that PG's restore_command connects to
	From         fsm.Source
	LockedRoles  []string // the roles that lose the backup's password, because the new cluster has another
	Printf       func(format string, args ...any)
	ShowProgress func(progress.Stats) // reports the progress of the step that Printf announced last
	// AfterDetach, unless nil, runs in each database of the copy once that is detached from the original cluster.
	AfterDetach func(context.Context, *pgx.Conn) error

	scratch string
	control []byte
}

// CopyCoordinator restores group 0, which is the Citus coordinator. It records in c.From the restore point and the
// backups that the workers must use.
//
// All groups must be restored to a restore point that is in every group's archive. The list of workers, however, is
// known only after the coordinator's metadata has been restored. CopyCoordinator therefore repeats the restore with an
// older restore point if a worker's archive turns out not to have the chosen one.
func (c *Copier) CopyCoordinator(
	ctx context.Context, target Target, timelines map[fsm.GroupID]fsm.Timeline,
) (result CopyResult, err error) {
	var remove func() error
	c.scratch, c.control, remove, err = c.PG.Initializer.CreateScratchCluster(ctx)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	groups := map[fsm.GroupID]*groupArchive{}
	for next := []fsm.GroupID{0}; len(next) > 0; {
		var failed []error // Collect all groups' errors, because each attempt restores the coordinator.
		for _, id := range next {
			g, err := c.openGroup(ctx, id, false)
			if err == nil {
				err = g.chooseHistory(ctx, timelines[id], target)
			}
			if err != nil {
				failed = append(failed, fmt.Errorf("could not read the backups of %s: %w", c.From.NameOf(id), err))
				continue
			}
			if timelines[id] != 0 {
				c.warn(g.warnIfSuperseded(ctx))
			}
			if c.From.Tool == fsm.PgBackRest {
				c.warn(g.omitInterruptedUploads())
			}
			groups[id] = g
		}
		if len(failed) > 0 {
			return result, errors.Join(failed...)
		}
		before := c.From.Point
		if err := c.planRestore(ctx, groups, target); err != nil {
			return result, err
		}
		if before == "" || before != c.From.Point {
			result, err = c.buildCopy(ctx, groups[0], target.Time, 0)
			if err != nil {
				return result, err
			}
		}
		next = slices.DeleteFunc(result.Topology.Workers(), func(id fsm.GroupID) bool { return groups[id] != nil })
	}
	return result, err
}

func (c *Copier) warn(text string) {
	if text != "" {
		c.Printf("warning: %s", text)
	}
}

// planRestore chooses each group's backup, and stores the choice in c.From. If the target is a named restore point or
// there are several groups, it first chooses a restore point that all groups have.
func (c *Copier) planRestore(ctx context.Context, groups map[fsm.GroupID]*groupArchive, target Target) (err error) {
	if target.Name != "" || len(groups) > 1 {
		if len(groups) > 1 {
			c.Printf("looking for the restore point in the WAL of groups %v", slices.Sorted(maps.Keys(groups)))
		} else {
			c.Printf("looking for the restore point in the WAL")
		}
		c.From.Point, err = findCommonPoint(ctx, slices.Collect(maps.Values(groups)), target)
		if err != nil {
			return err
		}
	}
	c.From.Parts = map[fsm.GroupID]fsm.SourcePart{}
	for id, g := range groups {
		b, ok := g.points[c.From.Point]
		if !ok {
			b = g.newestBackup()
		}
		c.From.Parts[id] = fsm.SourcePart{Backup: b.Label, Size: b.Size, Timeline: g.history.Timeline}
	}
	return nil
}

// CopyWorker restores a Citus worker group, with the backup and the restore point that c.From specifies. It does
// nothing if an earlier attempt has already finished this restore.
func (c *Copier) CopyWorker(ctx context.Context, id fsm.GroupID) (result CopyResult, err error) {
	if c.PG.Restorer.HasCopy(c.copyID(id)) {
		return result, nil
	}
	return c.CopyGroup(ctx, id, time.Time{}, 0)
}

// CopyGroup restores one group from the backup that c.From specifies. Recovery stops at the restore point in c.From, or
// else at targetTime. If archiveEnd is not 0, the WAL up to there must be all WAL that was written by that time.
func (c *Copier) CopyGroup(
	ctx context.Context, id fsm.GroupID, targetTime time.Time, archiveEnd fsm.LSN,
) (result CopyResult, err error) {
	var remove func() error
	c.scratch, c.control, remove, err = c.PG.Initializer.CreateScratchCluster(ctx)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	g, err := c.openGroup(ctx, id, archiveEnd != 0)
	if err == nil {
		g.history, err = g.readHistory(ctx, c.From.Parts[id].Timeline)
	}
	if err != nil {
		return result, err
	}
	return c.buildCopy(ctx, g, targetTime, archiveEnd)
}

func (c *Copier) copyID(id fsm.GroupID) string { return c.From.NameOf(id) + " " + c.From.Point }

const maxSegmentSize = 1 << 30

// openGroup opens the backups and the WAL archive of one group. The backup tool gets a dummy data directory that
// contains only a pg_control file with the group's system identifier.
func (c *Copier) openGroup(ctx context.Context, id fsm.GroupID, knowsEnd bool) (*groupArchive, error) {
	dir, as := filepath.Join(c.scratch, fmt.Sprint("group-", id)), c.PG.Host.Account
	r, systemID, err := backup.NewReader(ctx, c.From.Tool,
		backup.Server{Name: c.From.NameOf(id), DataDir: dir}, c.PG.Host.Tools().Version.Major(), knowsEnd, c.PG.Host)
	if err != nil {
		return nil, err
	}
	err = as.Do(func() error {
		global := filepath.Join(dir, "global")
		return errors.Join(os.MkdirAll(global, 0o700),
			os.WriteFile(filepath.Join(global, "pg_control"), pgformat.WithSystemID(c.control, systemID), 0o600))
	})
	fetch := func(ctx context.Context, file string) ([]byte, error) {
		path := filepath.Join(dir, file)
		if err := r.Get(ctx, file, path); err != nil {
			return nil, err
		}
		b, err := as.ReadFile(path, maxSegmentSize)
		return b, errors.Join(err, as.Do(func() error { return os.Remove(path) }))
	}
	return &groupArchive{Reader: r, id: id, name: c.From.NameOf(id), fetch: fetch, points: map[string]fsm.Backup{}}, err
}

func (c *Copier) buildCopy(
	ctx context.Context, g *groupArchive, targetTime time.Time, archiveEnd fsm.LSN,
) (result CopyResult, err error) {
	part := c.From.Parts[g.id]
	p := rebuild.RestoreSpec{
		ID: c.copyID(g.id), IsFromOtherCluster: true, TargetTime: targetTime, RestorePoint: c.From.Point,
		Timeline: part.Timeline, Size: part.Size, ArchiveEnd: archiveEnd,
	}
	p.FixDatabase = func(ctx context.Context, db *pgx.Conn) error {
		if err := result.detach(ctx, db); err != nil || c.AfterDetach == nil {
			return err
		}
		return c.AfterDetach(ctx, db)
	}
	p.Tablespaces, err = g.Tablespaces(ctx, part.Backup)
	if err != nil {
		return result, err
	}
	result.group, result.lockedRoles = g.id, c.LockedRoles
	target := "the end of the archive"
	if p.RestorePoint != "" {
		p.TargetTime, _ = fsm.ParsePointTime(p.RestorePoint)
		target = fmt.Sprintf("restore point %q", p.RestorePoint)
	} else if !targetTime.IsZero() {
		target = targetTime.Local().Format("2006-01-02 15:04:05 MST")
	} else {
		p.ArchiveEnd = g.historyEnd()
	}
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		c.Printf("restoring backup %s of %s", part.Backup, g.name)
		var meter progress.Meter
		stop := c.PG.Data.WatchUnpack(ctx, dir, spaces, func(size int64) {
			c.ShowProgress(meter.Measure(time.Now(),
				progress.Stats{Activity: "restoring backup", Done: size, Total: part.Size}))
		})
		err := g.Restore(ctx, part.Backup, backup.RestoreDirs{Dir: dir, WAL: wal, Tablespaces: spaces})
		stop()
		if err != nil {
			return err
		}
		removed, err := c.PG.Restorer.RemoveOriginSettings(dir)
		result.addNote("parameters removed from the restored configuration", removed)
		c.Printf("reading WAL along timeline %d up to %s", part.Timeline, target)
		return err
	}
	var replaying atomic.Bool
	p.BeforeReplay = func() {
		c.Printf("replaying WAL along timeline %d up to %s", part.Timeline, target)
		replaying.Store(true)
	}
	scanWAL, replayWAL := c.newWALFetcher(g, "reading WAL"), c.newWALFetcher(g, "replaying WAL")
	l, err := c.PG.WAL.Listen(c.Socket)
	if err != nil {
		return result, err
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer l.Close()
	serving.Go(func() {
		archive.ServeRestore(ctx, l, func(ctx context.Context, name, path string) error {
			if replaying.Load() {
				return replayWAL(ctx, name, path)
			}
			return scanWAL(ctx, name, path)
		})
	})
	err = c.PG.Restorer.BuildCopy(ctx, p) // The callbacks in p fill in result.
	if short, ok := errors.AsType[*rebuild.WALEndsEarlyError](err); ok && short.MissingSegment != "" {
		if unreadable := backup.ExplainMissingSegment(ctx, g, short.MissingSegment); unreadable != nil {
			return result, unreadable
		}
	}
	return result, g.explainShortWAL(err, p, target)
}

// explainShortWAL replaces a *rebuild.WALEndsEarlyError with an error that names the missing segment, or the latest
// time that can be restored. It returns other errors unchanged.
func (g *groupArchive) explainShortWAL(err error, p rebuild.RestoreSpec, target string) error {
	short, ok := errors.AsType[*rebuild.WALEndsEarlyError](err)
	if !ok || short.EndLSN == 0 || short.InvalidAfter != 0 || g.segments == nil {
		return err
	}
	if gap := g.checkNoGapFrom(uint64(short.EndLSN) / g.size); gap != nil ||
		short.LatestTime.IsZero() || p.ArchiveEnd != 0 {
		return cmp.Or(gap, err)
	}
	return message.Errorf("the archive has no commit after %s:\nHINT: choose a time up to %s, or --to latest",
		target, short.LatestTime.Format(time.RFC3339Nano))
}

// newWALFetcher returns the function that fetches archived WAL for the recovering backup. The function redirects CREATE
// TABLESPACE records, so that replay never writes to the original cluster's tablespaces. The argument step is the label
// for progress reports.
func (c *Copier) newWALFetcher(g *groupArchive, step string) func(ctx context.Context, name, path string) error {
	var meter progress.Meter
	first, last := ^fsm.LSN(0), g.lastSegment()
	return func(ctx context.Context, name, path string) error {
		tl, history := pgformat.ParseHistoryName(name)
		if tl > g.history.Timeline {
			return backup.ErrMissing
		}
		path, err := c.PG.Staging.ResolveInCopy(path)
		if err == nil {
			jobs := fsm.Settings{Backups: fsm.Backups{Tool: c.From.Tool}}.ArchiveJobs()
			err = c.PG.Staging.FetchWAL(ctx, name, path, jobs, g.Get)
		}
		if err != nil || history {
			return err
		}
		st, err := c.PG.Host.Account.Stat(path)
		if err != nil {
			return err
		}
		tl, start, ok := pgformat.ParseSegmentName(name, uint64(st.Size()))
		if !ok {
			return fmt.Errorf("WAL segment %s of %s has %d bytes: the repository is damaged", name, g.name, st.Size())
		}
		first = min(first, start)
		replayed := progress.Stats{Activity: step, Done: int64(start-first) + st.Size()}
		if _, end, known := pgformat.ParseSegmentName(last, uint64(st.Size())); known {
			replayed.Total = int64(max(end, start)-first) + st.Size()
		}
		// If a timeline's first segment is missing, PostgreSQL reads the parent timeline's segment instead, and would
		// replay it beyond the switch point.
		switch keep := bytesInHistory(g.history, tl, start, fsm.LSN(st.Size())); {
		case keep == 0:
			return backup.ErrMissing
		case keep < fsm.LSN(st.Size()):
			if err := c.PG.WAL.TrimSegment(path, keep); err != nil {
				return err
			}
		}
		c.ShowProgress(meter.Measure(time.Now(), replayed))
		return c.PG.Staging.RedirectTablespaces(start, path)
	}
}
