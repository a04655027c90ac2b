package newcluster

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
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// Target is the recovery target of a restore: a time or a named restore point. The zero value is the end of the
// archive.
type Target struct {
	Time time.Time
	Name string // the name of a restore point that an operator created
}

// groupArchive gives access to the backups and the archived WAL of one group of the original cluster.
type groupArchive struct {
	backup.Reader
	id       fsm.GroupID
	name     string
	fetch    func(ctx context.Context, file string) ([]byte, error)
	history  pgformat.History
	backups  []fsm.Backup    // the usable backups in the chosen history, oldest first
	size     uint64          // of a segment, in bytes
	segments map[string]bool // in the archive, of all timelines

	searched int                   // the number of backups, newest first, whose WAL was searched
	points   map[string]fsm.Backup // maps each restore point found to the backup that precedes it
}

// chooseHistory selects the timeline history that recovery will follow. It also selects the candidate backups: the
// usable backups in that history that ended before the target. If the argument timeline is 0, the history is chosen
// automatically, and chooseHistory returns an error if the archive contains diverging histories.
func (g *groupArchive) chooseHistory(ctx context.Context, timeline fsm.Timeline, target Target) error {
	all, err := g.List(ctx)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return message.Errorf("the repository has no backup under this name:\nHINT: check the value of --from-backup")
	}
	if err := g.listSegments(ctx); err != nil {
		return err
	}
	if timeline == 0 {
		g.history, err = g.findSoleHistory(ctx, all)
	} else {
		g.history, err = g.readHistory(ctx, timeline)
	}
	if err != nil {
		return err
	}
	historyMissing := g.history.Timeline > 1 && len(g.history.Entries) == 0
	g.backups = slices.DeleteFunc(all, func(b fsm.Backup) bool {
		late := !target.Time.IsZero() && b.Ended.After(target.Time)
		facts := fsm.BackupFacts{Abandoned: g.history.TimelineAt(b.Stop) != b.Timeline, HistoryMissing: historyMissing}
		return late || facts.Check(b) != fsm.BackupUsable
	})
	if historyMissing {
		return message.Errorf("no backup can be used: %s is missing from the repository:"+
			"\nHINT: copy the file back, or run 'matriarch backup verify' on the original cluster",
			pgformat.HistoryName(g.history.Timeline))
	}
	if len(g.backups) == 0 {
		return message.Errorf("no backup in the history of timeline %d finished before the target:"+
			"\nHINT: choose a later target", g.history.Timeline)
	}
	if b := g.newestBackup(); !g.segments[pgformat.SegmentName(b.Timeline, b.Start, g.size)] {
		return message.Errorf("the WAL of backup %s is missing from the archive:"+
			"\nHINT: choose a time before this backup", b.Label)
	}
	return nil
}

func (g *groupArchive) newestBackup() fsm.Backup { return g.backups[len(g.backups)-1] }

// omitInterruptedUploads forgets the last segments of the archive if they follow a hole that a crash has left. It
// returns a warning about them, or "" if there is no such hole.
func (g *groupArchive) omitInterruptedUploads() string {
	names := slices.Collect(maps.Keys(g.segments))
	hole, found := g.history.FindInterruptedUpload(names, g.newestBackup().Stop, g.size, fsm.MaxArchiveJobs)
	if !found {
		return ""
	}
	missing, last := g.history.SegmentAt(hole, g.size), g.lastSegment()
	maps.DeleteFunc(g.segments, func(name string, _ bool) bool { return missing < name && name <= last })
	return fmt.Sprintf("WAL segment %s of %s is missing, as after a crash during archiving, so the segments up to %s "+
		"cannot be restored; if you find that segment, copy it into the archive and restore again",
		missing, g.name, last)
}

// listSegments lists the archived WAL segments. It also fetches one to learn the segment size, which is needed to
// convert between segment names and LSNs.
func (g *groupArchive) listSegments(ctx context.Context) error {
	names, err := g.Segments(ctx)
	if err != nil {
		return err
	}
	g.segments = map[string]bool{}
	for _, name := range names {
		g.segments[name] = true
	}
	const tries = 8 // Try several segments, because a damaged one may be irrelevant for the target.
	for _, name := range names[max(0, len(names)-tries):] {
		var file []byte
		file, err = g.fetch(ctx, name)
		if err == nil && pgformat.ValidSegmentSize(uint64(len(file))) {
			g.size = uint64(len(file))
			return nil
		}
	}
	return cmp.Or(err, message.Errorf("the archive has no WAL segment:\nHINT: check the repository"))
}

// segmentName returns the file name of WAL segment number n in the chosen timeline history.
func (g *groupArchive) segmentName(n uint64) string {
	return g.history.SegmentAt(fsm.LSN(n*g.size), g.size)
}

// lastSegment returns the name of the newest archived WAL segment on the chosen timeline or on a lower one.
func (g *groupArchive) lastSegment() (last string) {
	beyond := fmt.Sprintf("%08X", uint64(g.history.Timeline)+1)
	for name := range g.segments {
		if name < beyond {
			last = max(last, name)
		}
	}
	return last
}

// historyEnd returns the position after the last archived segment of the chosen history.
func (g *groupArchive) historyEnd() fsm.LSN {
	return g.history.ArchiveEnd(maps.Keys(g.segments), g.size)
}

// checkNoGapFrom returns an error if a WAL segment is missing between segment number n and the end of the archive, in
// the chosen timeline history.
func (g *groupArchive) checkNoGapFrom(n uint64) error {
	for g.segments[g.segmentName(n)] {
		n++
	}
	if uint64(g.historyEnd()) > n*g.size {
		return message.Errorf("WAL segment %s of %s is missing from the archive:"+
			"\nHINT: copy it back, or choose a target before this segment", g.segmentName(n), g.name)
	}
	return nil
}

// searchOlderBackup extends the search for restore points one backup further into the past. It scans the archived WAL
// from the end of the newest backup that has not been searched yet to the end of the next newer backup. It adds the
// restore points that match the target to g.points.
func (g *groupArchive) searchOlderBackup(ctx context.Context, target Target) error {
	g.searched++
	from, until := g.backups[len(g.backups)-g.searched], ^fsm.LSN(0)
	if g.searched > 1 {
		until = g.backups[len(g.backups)-g.searched+1].Stop
	}
	var marks pgformat.RestorePointFinder
	for n := uint64(from.Stop) / g.size; n <= uint64(until)/g.size; n++ {
		file, err := g.fetch(ctx, g.segmentName(n))
		switch {
		case errors.Is(err, backup.ErrMissing) && target.Name != "": // A gap cannot make a name refer to another point.
			return nil
		case errors.Is(err, backup.ErrMissing):
			return g.checkNoGapFrom(n)
		case err != nil:
			return err
		}
		for _, m := range marks.FindIn(file) {
			at, isManaged := fsm.ParsePointTime(m.Name)
			if !isManaged || m.End <= from.Stop || m.End > until {
				continue
			}
			if target.acceptsPoint(m.Name, at) {
				g.points[m.Name] = from
			}
			if m.Name == fsm.ScheduledPointName(at) && !target.Time.IsZero() && !at.Before(target.Time) {
				return nil
			}
		}
	}
	return nil
}

func (t Target) acceptsPoint(point string, at time.Time) bool {
	if t.Name != "" {
		return strings.HasPrefix(point, t.Name+" ")
	}
	return t.Time.IsZero() || !at.After(t.Time)
}

// findCommonPoint returns the newest restore point that matches the target and is in the archive of every group. The
// groups can differ, because their archives end at different times and a failover can lose a restore point.
func findCommonPoint(ctx context.Context, groups []*groupArchive, target Target) (string, error) {
	for depth := 1; ; depth++ {
		more := false
		for _, g := range groups {
			more = more || depth < len(g.backups)
			if g.searched >= min(depth, len(g.backups)) {
				continue
			}
			if err := g.searchOlderBackup(ctx, target); err != nil {
				return "", fmt.Errorf("could not search the WAL for restore points: %w", err)
			}
		}
		if best := newestCommonPoint(groups); best != "" {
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
	return "", message.Errorf("no restore point for this target is in the archive of every group (%s):"+
		"\nHINT: choose another target, or wait until its WAL is archived", strings.Join(found, ", "))
}

func newestCommonPoint(groups []*groupArchive) (best string) {
	var newest time.Time
	for name := range groups[0].points {
		isMissingPoint := func(g *groupArchive) bool { _, ok := g.points[name]; return !ok }
		if at, _ := fsm.ParsePointTime(name); at.After(newest) && !slices.ContainsFunc(groups, isMissingPoint) {
			best, newest = name, at
		}
	}
	return best
}
