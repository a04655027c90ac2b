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

// Copier makes one group's copy beside an empty data directory. InstallSeparateCopy puts it in place.
type Copier struct {
	PG     *pgmanager.Instance // with pgconf.ManagerRole as its superuser, which every cluster has
	Socket string              // that its WALClient calls
	From   fsm.Source
	Say    func(format string, args ...any)
	Show   func(progress.Stats) // between calls of Say

	scratch string
	control []byte
}

// Coordinator copies group 0, and completes From with what the workers need. Only the restored data shows which workers
// existed, and only their archives show where all groups can stop. So the restore is repeated until both agree.
func (c *Copier) Coordinator(ctx context.Context, to Target, timelines map[fsm.GroupID]fsm.Timeline) (made Copy, err error) {
	var remove func() error
	if c.scratch, c.control, remove, err = c.PG.Initializer.CreateScratchCluster(ctx); err != nil {
		return made, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	groups := map[fsm.GroupID]*group{}
	for next := []fsm.GroupID{0}; len(next) > 0; {
		var failed []error // of all groups at once: each try restores the coordinator
		for _, id := range next {
			g, err := c.open(ctx, id)
			if err == nil {
				err = g.chooseHistory(ctx, timelines[id], to)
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
			return made, errors.Join(failed...)
		}
		before := c.From.Point
		if err := c.plan(ctx, groups, to); err != nil {
			return made, err
		}
		if before == "" || before != c.From.Point {
			if made, err = c.buildCopy(ctx, groups[0], to.Time); err != nil {
				return made, err
			}
		}
		next = slices.DeleteFunc(made.Census.Workers(), func(id fsm.GroupID) bool { return groups[id] != nil })
	}
	return made, err
}

// plan chooses the restore point, where one is needed, and each group's backup.
func (c *Copier) plan(ctx context.Context, groups map[fsm.GroupID]*group, to Target) (err error) {
	if to.Name != "" || len(groups) > 1 {
		c.Say("looking for the restore point in the WAL of groups %v", slices.Sorted(maps.Keys(groups)))
		if c.From.Point, err = commonPoint(ctx, slices.Collect(maps.Values(groups)), to); err != nil {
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

// Worker copies a group as the coordinator's copy has planned it. A finished copy of an earlier try counts.
func (c *Copier) Worker(ctx context.Context, id fsm.GroupID) (made Copy, err error) {
	if c.PG.Restorer.HasCopy(c.copyID(id)) {
		return made, nil
	}
	var remove func() error
	if c.scratch, c.control, remove, err = c.PG.Initializer.CreateScratchCluster(ctx); err != nil {
		return made, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	g, err := c.open(ctx, id)
	if err == nil {
		g.history, err = g.historyOf(ctx, c.From.Parts[id].Timeline)
	}
	if err != nil {
		return made, err
	}
	return c.buildCopy(ctx, g, time.Time{})
}

func (c *Copier) copyID(id fsm.GroupID) string { return c.From.NameOf(id) + " " + c.From.Point }

const maxSegmentSize = 1 << 30

// open opens a group in the repository. The tool's data directory contains only a control file.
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

func (c *Copier) buildCopy(ctx context.Context, g *group, to time.Time) (made Copy, err error) {
	part := c.From.Parts[g.id]
	p := rebuild.RestoreSpec{ID: c.copyID(g.id), Separate: true, To: to, Point: c.From.Point, Timeline: part.Timeline, Size: part.Size, FixDatabase: made.detach}
	if p.Tablespaces, err = g.Tablespaces(ctx, part.Backup); err != nil {
		return made, err
	}
	made.group = g.id
	target := "the end of the archive"
	if p.Point != "" {
		p.To, _ = pointTime(p.Point)
		target = fmt.Sprintf("restore point %q", p.Point)
	} else if !to.IsZero() {
		target = to.Local().Format("2006-01-02 15:04:05 MST")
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
		made.note("settings removed from the copy", removed)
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
		return made, err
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
	err = c.PG.Restorer.BuildCopy(ctx, p) // p.Unpack records its results in made.
	return made, g.explainShortWAL(err, p, target)
}

// explainShortWAL replaces a *rebuild.WALEndsEarlyError by an error that names the missing segment or the latest
// target.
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

// newWALFetcher returns the function that gives the copy its WAL, screened so that replay writes into no tablespace of
// the original. step labels the progress.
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
		// Where a timeline's first segment is missing PostgreSQL takes its parent's, and would replay it beyond the
		// fork.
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
