package newcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// timelineLookAhead is the number of consecutive unused timeline numbers after which the search for newer timelines
// stops. One unused number is not enough, because promotions can skip numbers.
const timelineLookAhead = 16

// readHistory reads a timeline's history file from the archive. The result has no entries if the file does not exist,
// as for timeline 1 or an unused number.
func (g *groupArchive) readHistory(ctx context.Context, tl fsm.Timeline) (pgformat.History, error) {
	file, err := g.fetch(ctx, pgformat.HistoryName(tl))
	if err != nil && !errors.Is(err, backup.ErrMissing) {
		return pgformat.History{}, err
	}
	return pgformat.ParseHistory(tl, file)
}

// listHistories reads the archive's history files, and returns the timeline histories that the original cluster may
// have followed, oldest first. It ignores the timelines below the highest timeline that has a backup. The backup proves
// that the cluster reached that timeline, and a cluster never returns to a lower one.
func (g *groupArchive) listHistories(ctx context.Context, backups []fsm.Backup) (all []pgformat.History, err error) {
	first := fsm.Timeline(1)
	for _, b := range backups {
		first = max(first, b.Timeline)
	}
	for tl, last := first, first; tl >= first && tl-min(tl, last) <= timelineLookAhead; tl++ {
		h, err := g.readHistory(ctx, tl)
		if err != nil {
			return nil, err
		}
		if tl == first || len(h.Entries) > 0 {
			all, last = append(all, h), tl
		}
	}
	return slices.DeleteFunc(all, func(h pgformat.History) bool {
		leadsHere := func(b fsm.Backup) bool { return h.TimelineAt(b.Stop) == b.Timeline }
		return h.Timeline != first && !slices.ContainsFunc(backups, leadsHere)
	}), nil
}

// findSoleHistory returns the timeline history that contains all other histories in the archive. If the histories
// diverge, it returns an error that lists the choices for the operator. Matriarch cannot choose by itself. A branch may
// come from a point-in-time restore of the original cluster, or from an unrelated server that archives to the same
// repository, and both cases look the same in the archive.
func (g *groupArchive) findSoleHistory(ctx context.Context, backups []fsm.Backup) (only pgformat.History, err error) {
	all, err := g.listHistories(ctx, backups)
	if err != nil {
		return only, err
	}
	var branches []pgformat.History
	for _, h := range all {
		end := g.timelineEnd(h.Timeline)
		continues := func(next pgformat.History) bool {
			return slices.ContainsFunc(next.Entries,
				func(e pgformat.HistoryEntry) bool { return e.Timeline == h.Timeline && e.End >= end })
		}
		if !slices.ContainsFunc(all, continues) {
			only, branches = h, append(branches, h)
		}
	}
	if len(branches) < 2 {
		return only, nil
	}
	var choices []string
	for _, h := range branches {
		choices = append(choices, g.describeBranch(ctx, h, branches, backups[len(backups)-1]))
	}
	return only, message.Errorf("the archive has diverging timelines:"+
		"\nDETAIL: the choices are %s;"+
		"\nHINT: add %s for the newest history, unless a server outside the cluster wrote it; a lower timeline has "+
		"what a restore or a failover discarded", strings.Join(choices, " and "), g.formatFlag(only.Timeline))
}

// formatFlag returns the flag of bootstrap that selects a timeline of this group.
func (g *groupArchive) formatFlag(tl fsm.Timeline) string {
	if g.id == 0 {
		return fmt.Sprintf("--timeline %d", tl)
	}
	return fmt.Sprintf("--timeline %d=%d", g.id, tl)
}

// describeBranch returns the --timeline flag that selects the history h, followed by facts that help the operator to
// distinguish h from the other branches.
func (g *groupArchive) describeBranch(
	ctx context.Context, h pgformat.History, branches []pgformat.History, newest fsm.Backup,
) string {
	var facts []string
	if end := g.describeEnd(ctx, h.Timeline); end != "" {
		facts = append(facts, end)
	}
	for _, e := range h.Entries {
		shared := !slices.ContainsFunc(branches,
			func(other pgformat.History) bool { return !slices.Contains(other.Entries, e) })
		// PostgreSQL notes the recovery target: "before TIME", "after TIME" or "at restore point NAME".
		if word, _, _ := strings.Cut(e.Reason, " "); !shared &&
			slices.Contains([]string{"before", "after", "at"}, word) {
			facts = append(facts, "follows a restore that stopped "+e.Reason)
		}
	}
	missesNewest := func(h pgformat.History) bool { return h.TimelineAt(newest.Stop) != newest.Timeline }
	if !missesNewest(h) && slices.ContainsFunc(branches, missesNewest) {
		facts = append(facts, "has the newest backup, finished at "+newest.Ended.UTC().Format(utcTimeLayout))
	}
	if len(facts) == 0 {
		return g.formatFlag(h.Timeline)
	}
	return fmt.Sprintf("%s (%s)", g.formatFlag(h.Timeline), strings.Join(facts, ", "))
}

const utcTimeLayout = time.DateTime + " UTC"

// describeEnd describes where a timeline's archived WAL ends, by the time of a restore point. It returns "" if the last
// three segments have none.
func (g *groupArchive) describeEnd(ctx context.Context, tl fsm.Timeline) string {
	end, size := g.timelineEnd(tl), fsm.LSN(g.size)
	if end == 0 {
		return "no WAL yet"
	}
	const segments = 3
	for back := size; back <= min(end, segments*size); back += size {
		file, err := g.fetch(ctx, pgformat.SegmentName(tl, end-back, g.size))
		if err != nil {
			break
		}
		var marks pgformat.RestorePointFinder
		for _, m := range slices.Backward(marks.FindIn(file)) {
			if at, isManaged := fsm.ParsePointTime(m.Name); isManaged {
				return "last restore point " + at.UTC().Format(utcTimeLayout)
			}
		}
	}
	return ""
}

// warnIfSuperseded returns a warning if the archive has a newer history than the chosen one, or else "".
func (g *groupArchive) warnIfSuperseded(ctx context.Context) string {
	all, err := g.listHistories(ctx, g.backups)
	if err != nil { // Only warn, because naming a timeline is also how to bypass a damaged history file.
		return fmt.Sprintf("could not look for newer timelines of %s: %v", g.name, err)
	}
	if newest := all[len(all)-1].Timeline; newest > g.history.Timeline {
		return fmt.Sprintf("the restore of %s ends on timeline %d, but the archive has a newer timeline: "+
			"to follow it, use %s", g.name, g.history.Timeline, g.formatFlag(newest))
	}
	return ""
}

// timelineEnd returns the LSN after the last archived segment of a timeline, or 0 if the timeline has no segment.
func (g *groupArchive) timelineEnd(timeline fsm.Timeline) (end fsm.LSN) {
	for name := range g.segments {
		if tl, start, ok := pgformat.ParseSegmentName(name, g.size); ok && tl == timeline {
			end = max(end, start+fsm.LSN(g.size))
		}
	}
	return end
}

// bytesInHistory returns how many bytes at the beginning of a WAL segment belong to the timeline history h. The segment
// is on timeline tl, begins at start, and has the given size.
func bytesInHistory(h pgformat.History, tl fsm.Timeline, start, size fsm.LSN) fsm.LSN {
	if tl == h.Timeline {
		return size
	}
	for _, e := range h.Entries {
		if e.Timeline == tl && e.End > start {
			return min(size, e.End-start)
		}
	}
	return 0
}
