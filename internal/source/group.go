package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgconf"
)

// Target is where a copy ends. The zero value is the end of the archive.
type Target struct {
	Time time.Time
	Name string // of an operator's restore point
}

// group is what the repository has of one group.
type group struct {
	backup.Reader
	id       fsm.GroupID
	name     string
	fetch    func(ctx context.Context, file string) ([]byte, error)
	history  pgconf.History
	backups  []fsm.Backup    // on that history, oldest first
	size     uint64          // of a segment, in bytes
	segments map[string]bool // in the archive, of all timelines

	searched int                   // backups, from the newest, whose WAL was searched
	points   map[string]fsm.Backup // restore points found, each with the backup that leads to it
}

// chooseHistory selects the history of a timeline, or the only history if timeline is 0, and its backups that ended
// before the target.
func (g *group) chooseHistory(ctx context.Context, timeline fsm.Timeline, to Target) error {
	all, err := g.List(ctx)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return errors.New("the repository has no backup of it: check the name")
	}
	if err := g.listSegments(ctx); err != nil {
		return err
	}
	if timeline == 0 {
		g.history, err = g.onlyHistory(ctx, all)
	} else {
		g.history, err = g.historyOf(ctx, timeline)
	}
	if err != nil {
		return err
	}
	historyMissing := g.history.Timeline > 1 && len(g.history.Entries) == 0
	g.backups = slices.DeleteFunc(all, func(b fsm.Backup) bool {
		late := !to.Time.IsZero() && b.Ended.After(to.Time)
		facts := fsm.BackupFacts{Abandoned: g.history.TimelineAt(b.Stop) != b.Timeline, HistoryMissing: historyMissing}
		return late || facts.Check(b) != fsm.BackupUsable
	})
	if historyMissing {
		return fmt.Errorf("no backup can be used: %s is missing from the repository: "+
			"put the file back, or run 'matriarch backup verify' on the original",
			pgconf.HistoryName(g.history.Timeline))
	}
	if len(g.backups) == 0 {
		return fmt.Errorf("no backup on the way to timeline %d ended before the target: choose a later one",
			g.history.Timeline)
	}
	if b := g.newest(); !g.segments[pgconf.SegmentName(b.Timeline, b.Start, g.size)] {
		return fmt.Errorf("the archive lacks the WAL of backup %s: choose a time before it", b.Label)
	}
	return nil
}

func (g *group) newest() fsm.Backup { return g.backups[len(g.backups)-1] }

// listSegments lists the archived segments and finds their size, on which their names depend.
func (g *group) listSegments(ctx context.Context) error {
	names, err := g.Segments(ctx)
	if err != nil {
		return err
	}
	g.segments = map[string]bool{}
	for _, name := range names {
		g.segments[name] = true
	}
	const tries = 8 // a damaged segment need not matter for the target
	for _, name := range names[max(0, len(names)-tries):] {
		var file []byte
		if file, err = g.fetch(ctx, name); err == nil && pgconf.ValidSegmentSize(uint64(len(file))) {
			g.size = uint64(len(file))
			return nil
		}
	}
	return cmp.Or(err, errors.New("the archive has no WAL segment: check the repository"))
}

// segment names the nth segment of the history.
func (g *group) segment(n uint64) string {
	return g.history.SegmentAt(fsm.LSN(n*g.size), g.size)
}

// lastSegment names the end of the archive on the way to the chosen timeline.
func (g *group) lastSegment() (last string) {
	beyond := fmt.Sprintf("%08X", uint64(g.history.Timeline)+1)
	for name := range g.segments {
		if name < beyond {
			last = max(last, name)
		}
	}
	return last
}

// historyEnd returns the position after the last archived segment of the chosen history.
func (g *group) historyEnd() fsm.LSN { return g.history.ArchiveEnd(maps.Keys(g.segments), g.size) }

// checkNoGapFrom returns an error if the history has a gap at its nth segment or later.
func (g *group) checkNoGapFrom(n uint64) error {
	for g.segments[g.segment(n)] {
		n++
	}
	if uint64(g.historyEnd()) > n*g.size {
		return fmt.Errorf("WAL segment %s of %s is missing from the archive: put it back, or choose a target before it",
			g.segment(n), g.name)
	}
	return nil
}

// searchOlderBackup reads the WAL that follows the next older backup, and collects the restore points that fit the
// target.
func (g *group) searchOlderBackup(ctx context.Context, to Target) error {
	g.searched++
	from, until := g.backups[len(g.backups)-g.searched], ^fsm.LSN(0)
	if g.searched > 1 {
		until = g.backups[len(g.backups)-g.searched+1].Stop
	}
	var marks pgconf.RestorePointFinder
	for n := uint64(from.Stop) / g.size; n <= uint64(until)/g.size; n++ {
		file, err := g.fetch(ctx, g.segment(n))
		switch {
		case errors.Is(err, backup.ErrMissing) && to.Name != "": // A gap cannot make a name refer to another point.
			return nil
		case errors.Is(err, backup.ErrMissing):
			return g.checkNoGapFrom(n)
		case err != nil:
			return err
		}
		for _, m := range marks.FindIn(file) {
			at, ours := pointTime(m.Name)
			if !ours || m.End <= from.Stop || m.End > until {
				continue
			}
			if to.admits(m.Name, at) {
				g.points[m.Name] = from
			}
			if m.Name == fsm.ScheduledPointName(at) && !to.Time.IsZero() && !at.Before(to.Time) {
				return nil
			}
		}
	}
	return nil
}

func (t Target) admits(point string, at time.Time) bool {
	if t.Name != "" {
		return strings.HasPrefix(point, t.Name+" ")
	}
	return t.Time.IsZero() || !at.After(t.Time)
}

// pointTime returns the time after which one of Matriarch's restore points has no commit. See fsm.RestorePoint.WALName.
func pointTime(name string) (at time.Time, ours bool) {
	_, stamp, _ := strings.Cut(name, " ")
	at, err := time.Parse(time.RFC3339, stamp)
	if name != fsm.ScheduledPointName(at) {
		at = at.Add(fsm.RestorePointTimeout)
	}
	return at, err == nil
}

// commonPoint returns the newest restore point for the target that every group's archive has. Archives end at different
// times, and a failover can lose a point in one of them.
func commonPoint(ctx context.Context, groups []*group, to Target) (string, error) {
	for depth := 1; ; depth++ {
		more := false
		for _, g := range groups {
			more = more || depth < len(g.backups)
			if g.searched >= min(depth, len(g.backups)) {
				continue
			}
			if err := g.searchOlderBackup(ctx, to); err != nil {
				return "", fmt.Errorf("look for restore points: %w", err)
			}
		}
		if best := newestShared(groups); best != "" {
			return best, nil
		}
		if !more {
			break
		}
	}
	var found []string
	for _, g := range groups {
		found = append(found, fmt.Sprintf("%s has %d", g.name, len(g.points)))
	}
	return "", fmt.Errorf("no restore point for this target is in the archive of every group (%s): choose another target, or wait until its WAL is archived",
		strings.Join(found, ", "))
}

func newestShared(groups []*group) (best string) {
	var newest time.Time
	for name := range groups[0].points {
		lacks := func(g *group) bool { _, ok := g.points[name]; return !ok }
		if at, _ := pointTime(name); at.After(newest) && !slices.ContainsFunc(groups, lacks) {
			best, newest = name, at
		}
	}
	return best
}
