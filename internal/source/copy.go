package source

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

	"matriarch/fsm"
	"matriarch/internal/archive"
	"matriarch/internal/backup"
	"matriarch/internal/progress"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/rebuild"
)

// Copier restores one group of another cluster from that cluster's backups, next to an empty data directory.
// Restorer.InstallOtherClusterCopy then makes the result the data directory.
type Copier struct {
	PG     *pgmanager.Instance // must use pgconf.ManagerRole as its superuser, which every cluster has
	Socket string              // the Unix socket that PG's restore_command connects to
	From   fsm.Source
	Say    func(format string, args ...any)
	Show   func(progress.Stats) // reports the progress of the step that Printf announced last

	scratch string
	control []byte
}

// CopyCoordinator restores group 0, the Citus coordinator, and records in c.From the restore point and the backups that
// the workers must use. Only the restored metadata shows which workers existed, and only the workers' archives show
// which restore point all groups share. The restore is therefore repeated if a newly found worker changes that point.
func (c *Copier) Coordinator(ctx context.Context, target Target, timelines map[fsm.GroupID]fsm.Timeline) (result Copy, err error) {
	var remove func() error
	if c.scratch, c.control, remove, err = c.PG.Initializer.CreateScratchCluster(ctx); err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	groups := map[fsm.GroupID]*group{}
	for next := []fsm.GroupID{0}; len(next) > 0; {
		var failed []error // Collect all groups' errors, because each attempt restores the coordinator.
		for _, id := range next {
			g, err := c.open(ctx, id)
			if err == nil {
				err = g.chooseHistory(ctx, timelines[id], target)
			}
			if err != nil {
				failed = append(failed, fmt.Errorf("read %s: %w", c.From.NameOf(id), err))
			} else if timelines[id] != 0 {
				if warning := g.warnIfSuperseded(ctx); warning != "" {
					c.Say("warning: %s", warning)
				}
			}
			groups[id] = g
		}
		if len(failed) > 0 {
			return result, errors.Join(failed...)
		}
		before := c.From.Point
		if err := c.plan(ctx, groups, target); err != nil {
			return result, err
		}
		if before == "" || before != c.From.Point {
			if result, err = c.buildCopy(ctx, groups[0], target.Time); err != nil {
				return result, err
			}
		}
		next = slices.DeleteFunc(result.Census.Workers(), func(id fsm.GroupID) bool { return groups[id] != nil })
	}
	return result, err
}

// planRestore chooses each group's backup, and stores the choice in c.From. If the target is a named restore point or
// there are several groups, it first chooses a restore point that all groups have.
func (c *Copier) plan(ctx context.Context, groups map[fsm.GroupID]*group, target Target) (err error) {
	if target.Name != "" || len(groups) > 1 {
		c.Say("looking for the restore point in the WAL of groups %v", slices.Sorted(maps.Keys(groups)))
		if c.From.Point, err = commonPoint(ctx, slices.Collect(maps.Values(groups)), target); err != nil {
			return err
		}
	}
	c.From.Parts = map[fsm.GroupID]fsm.SourcePart{}
	for id, g := range groups {
		b, ok := g.points[c.From.Point]
		if !ok {
			b = g.newest()
		}
		c.From.Parts[id] = fsm.SourcePart{Backup: b.Label, Size: b.Size, Timeline: g.history.Timeline}
	}
	return nil
}

// CopyWorker restores a Citus worker group, with the backup and the restore point that c.From specifies. It does
// nothing if an earlier attempt has already finished this restore.
func (c *Copier) Worker(ctx context.Context, id fsm.GroupID) (result Copy, err error) {
	if c.PG.Restorer.HasCopy(c.copyID(id)) {
		return result, nil
	}
	var remove func() error
	if c.scratch, c.control, remove, err = c.PG.Initializer.CreateScratchCluster(ctx); err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	g, err := c.open(ctx, id)
	if err == nil {
		g.history, err = g.historyOf(ctx, c.From.Parts[id].Timeline)
	}
	if err != nil {
		return result, err
	}
	return c.buildCopy(ctx, g, time.Time{})
}

func (c *Copier) copyID(id fsm.GroupID) string { return c.From.NameOf(id) + " " + c.From.Point }

const maxSegmentSize = 1 << 30

// openGroup opens the backups and the WAL archive of one group. The backup tool gets a dummy data directory that
// contains only a pg_control file with the group's system identifier.
func (c *Copier) open(ctx context.Context, id fsm.GroupID) (*group, error) {
	dir, as := filepath.Join(c.scratch, fmt.Sprint("group-", id)), c.PG.Host.Account
	r, systemID, err := backup.NewReader(ctx, c.From.Tool, backup.Server{Name: c.From.NameOf(id), DataDir: dir}, c.PG.Host)
	if err != nil {
		return nil, err
	}
	err = as.Do(func() error {
		global := filepath.Join(dir, "global")
		return errors.Join(os.MkdirAll(global, 0o700),
			os.WriteFile(filepath.Join(global, "pg_control"), pgconf.WithSystemID(c.control, systemID), 0o600))
	})
	fetch := func(ctx context.Context, file string) ([]byte, error) {
		path := filepath.Join(dir, file)
		if err := r.Get(ctx, file, path); err != nil {
			return nil, err
		}
		b, err := as.ReadFile(path, maxSegmentSize)
		return b, errors.Join(err, as.Do(func() error { return os.Remove(path) }))
	}
	return &group{Reader: r, id: id, name: c.From.NameOf(id), fetch: fetch, points: map[string]fsm.Backup{}}, err
}

func (c *Copier) buildCopy(ctx context.Context, g *group, targetTime time.Time) (result Copy, err error) {
	part := c.From.Parts[g.id]
	p := rebuild.RestoreSpec{ID: c.copyID(g.id), Separate: true, To: targetTime, Point: c.From.Point, Timeline: part.Timeline, Size: part.Size, FixDatabase: result.detach}
	if p.Tablespaces, err = g.Tablespaces(ctx, part.Backup); err != nil {
		return result, err
	}
	result.group = g.id
	target := "the end of the archive"
	if p.Point != "" {
		p.To, _ = pointTime(p.Point)
		target = fmt.Sprintf("restore point %q", p.Point)
	} else if !targetTime.IsZero() {
		target = targetTime.Local().Format("2006-01-02 15:04:05 MST")
	} else {
		p.ArchiveEnd = g.historyEnd()
	}
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		c.Say("restoring backup %s of %s", part.Backup, g.name)
		var meter progress.Meter
		stop := c.PG.Data.WatchUnpack(ctx, dir, spaces, func(size int64) {
			c.Show(meter.Measure(time.Now(), progress.Stats{Activity: "restoring backup", Done: size, Total: part.Size}))
		})
		err := g.Restore(ctx, part.Backup, backup.Place{Dir: dir, WAL: wal, Spaces: spaces})
		if stop(); err != nil {
			return err
		}
		removed, err := c.PG.Restorer.SeparateFromOrigin(dir)
		result.note("settings removed from the copy", removed)
		c.Say("reading WAL along timeline %d up to %s", part.Timeline, target)
		return err
	}
	var replaying atomic.Bool
	p.BeforeReplay = func() {
		c.Say("replaying WAL along timeline %d up to %s", part.Timeline, target)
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
	return result, g.explainShortWAL(err, p, target)
}

// explainShortWAL replaces a *rebuild.WALEndsEarlyError with an error that names the missing segment, or the latest
// time that can be restored. It returns other errors unchanged.
func (g *group) explainShortWAL(err error, p rebuild.RestoreSpec, target string) error {
	short, ok := errors.AsType[*rebuild.WALEndsEarlyError](err)
	if !ok || short.At == 0 || short.InvalidAfter != 0 {
		return err
	}
	if gap := g.checkNoGapFrom(uint64(short.At) / g.size); gap != nil || short.Last.IsZero() || p.ArchiveEnd != 0 {
		return cmp.Or(gap, err)
	}
	return fmt.Errorf("the archive has no commit after %s: choose a time up to %s, or --to latest",
		target, short.Last.Format(time.RFC3339Nano))
}

// newWALFetcher returns the function that fetches archived WAL for the recovering backup. The function redirects CREATE
// TABLESPACE records, so that replay never writes to the original cluster's tablespaces. The argument step is the label
// for progress reports.
func (c *Copier) newWALFetcher(g *group, step string) func(ctx context.Context, name, path string) error {
	var meter progress.Meter
	first, last := ^fsm.LSN(0), g.lastSegment()
	return func(ctx context.Context, name, path string) error {
		tl, history := pgconf.ParseHistoryName(name)
		if tl > g.history.Timeline {
			return backup.ErrMissing
		}
		path, err := c.PG.Staging.ResolveInCopy(path)
		if err == nil {
			err = g.Get(ctx, name, path)
		}
		if err != nil || history {
			return err
		}
		st, err := c.PG.Host.Account.Stat(path)
		if err != nil {
			return err
		}
		tl, start, ok := pgconf.ParseSegmentName(name, uint64(st.Size()))
		if !ok {
			return fmt.Errorf("WAL segment %s of %s has %d bytes: the repository is damaged", name, g.name, st.Size())
		}
		first = min(first, start)
		replayed := progress.Stats{Activity: step, Done: int64(start-first) + st.Size()}
		if _, end, known := pgconf.ParseSegmentName(last, uint64(st.Size())); known {
			replayed.Total = int64(max(end, start)-first) + st.Size()
		}
		// If a timeline's first segment is missing, PostgreSQL reads the parent timeline's segment instead, and would
		// replay it beyond the switch point.
		switch keep := onHistory(g.history, tl, start, fsm.LSN(st.Size())); {
		case keep == 0:
			return backup.ErrMissing
		case keep < fsm.LSN(st.Size()):
			if err := c.PG.WAL.TrimSegment(path, keep); err != nil {
				return err
			}
		}
		c.Show(meter.Measure(time.Now(), replayed))
		return c.PG.Staging.ScreenWAL(start, path)
	}
}
