package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgconf"
)

// lookAhead is how many timeline numbers in a row have to be unused for the archive to end there. Promotions skip numbers.
const lookAhead = 16

// historyOf has no entries for the first timeline, and for a number that is not in use.
func (g *group) historyOf(ctx context.Context, tl fsm.Timeline) (pgconf.History, error) {
	file, err := g.fetch(ctx, pgconf.HistoryName(tl))
	if err != nil && !errors.Is(err, backup.ErrMissing) {
		return pgconf.History{}, err
	}
	return pgconf.ParseHistory(tl, file)
}

// histories returns those that may be the cluster's own, oldest first. The cluster made the backups, and never returns to a lower timeline.
func (g *group) histories(ctx context.Context, backups []fsm.Backup) (all []pgconf.History, err error) {
	first := fsm.Timeline(1)
	for _, b := range backups {
		first = max(first, b.Timeline)
	}
	for tl, last := first, first; tl <= last+lookAhead; tl++ {
		h, err := g.historyOf(ctx, tl)
		if err != nil {
			return nil, err
		}
		if tl == first || len(h.Entries) > 0 {
			all, last = append(all, h), tl
		}
	}
	return slices.DeleteFunc(all, func(h pgconf.History) bool {
		return h.Timeline != first && !slices.ContainsFunc(backups, func(b fsm.Backup) bool { return h.At(b.Stop) == b.Timeline })
	}), nil
}

// onlyHistory returns the history that contains all others. A restore of the cluster and a copy that archives there leave the same kind of branch, so only the
// operator can choose between branches.
func (g *group) onlyHistory(ctx context.Context, backups []fsm.Backup) (only pgconf.History, err error) {
	all, err := g.histories(ctx, backups)
	if err != nil {
		return only, err
	}
	var choices []string
	for _, h := range all {
		end := g.end(h.Timeline)
		continues := func(next pgconf.History) bool {
			return slices.ContainsFunc(next.Entries, func(e pgconf.HistoryEntry) bool { return e.Timeline == h.Timeline && e.End >= end })
		}
		if !slices.ContainsFunc(all, continues) {
			only, choices = h, append(choices, g.describe(h, backups))
		}
	}
	if len(choices) > 1 {
		return only, fmt.Errorf("the archive's history branches, after a restore, a failover or because another server has archived there: choose %s; "+
			"'matriarch list --columns member,tl' on the original, or its logs, show its timeline", strings.Join(choices, " or "))
	}
	return only, nil
}

func (g *group) describe(h pgconf.History, backups []fsm.Backup) string {
	facts := []string{"no WAL yet"}
	if end := g.end(h.Timeline); end != 0 {
		facts[0] = "WAL up to " + end.String()
	}
	if p, ok := h.Parent(); ok {
		facts = append(facts, fmt.Sprintf("left timeline %d at %s", p.Timeline, p.End))
	}
	if b := backups[len(backups)-1]; h.At(b.Stop) == b.Timeline {
		facts = append(facts, "has the newest backup")
	}
	return fmt.Sprintf("--timeline %d=%d (%s)", g.id, h.Timeline, strings.Join(facts, ", "))
}

// end is the position after the last archived segment of a timeline; 0: it has none.
func (g *group) end(timeline fsm.Timeline) (end fsm.LSN) {
	for name := range g.segments {
		if tl, start, ok := pgconf.ParseSegmentName(name, g.size); ok && tl == timeline {
			end = max(end, start+fsm.LSN(g.size))
		}
	}
	return end
}

// onHistory is how many bytes at the beginning of a segment belong to a history.
func onHistory(h pgconf.History, tl fsm.Timeline, start, size fsm.LSN) fsm.LSN {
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
