package archive

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/view/wording"
	"matriarch/pgmanager/pgconf"
)

// Holes finds the WAL that a group has archived since the oldest of the backups in one repository, and that is damaged
// or not among that repository's segments. A segment of another history fills no gap. size is that of a segment.
func Holes(g fsm.Group, repo fsm.Repository, backups []fsm.Backup, segments []string, size uint64) (holes []fsm.WALGap) {
	i := slices.IndexFunc(backups, func(b fsm.Backup) bool { return !g.CheckBackup(b).IsPermanent() })
	if i < 0 {
		return nil
	}
	have := map[fsm.LSN]bool{}
	for _, name := range segments {
		f, err := pgconf.ParseWALFileName(name, size)
		if _, all := g.InHistory(f); err == nil && all && f.Kind == fsm.Segment {
			have[f.Start] = have[f.Start] || !slices.Contains(repo.Damaged, name)
		}
	}
	step := fsm.LSN(size)
	for at := backups[i].Start / step * step; at+step <= g.Archived.LSN; at += step {
		intact, listed := have[at]
		if intact {
			continue
		}
		tl := g.TimelineOf(at + step)
		if !g.Archived.Has(tl, at+step) { // the new primary has yet to archive it
			break
		}
		name := pgconf.SegmentName(tl, at, size)
		if len(holes) == 0 || holes[len(holes)-1].End != at {
			holes = append(holes, fsm.WALGap{First: name, Repo: repo.ID})
		}
		h := &holes[len(holes)-1]
		h.Last, h.End, h.Segments, h.Damaged = name, at+step, h.Segments+1, h.Damaged || listed
	}
	return holes
}

// maxDamaged is how many damaged segments the state lists. The newest decide what is recoverable.
const maxDamaged = 100

// Damaged returns the WAL segments and the backups that a tool's problems name.
func Damaged(problems []string, backups []fsm.Backup) (names []string) {
	text := strings.Join(problems, "\n")
	names = backup.SegmentsIn(text)
	names = names[max(0, len(names)-maxDamaged):]
	for _, b := range backups {
		if regexp.MustCompile(`(^|\W)` + regexp.QuoteMeta(b.Label) + `(\W|$)`).MatchString(text) {
			names = append(names, b.Label)
		}
	}
	return names
}

// maxForeign ends the search in an archive that answers every name with a file.
const maxForeign = 64

// Foreign finds the timelines that other servers have begun in a group's archive: the known ones that still exist, and
// those that follow the group's highest number, as PostgreSQL assigns them. get fetches a file, with the errors of
// Store.
func Foreign(ctx context.Context, g fsm.Group, get func(ctx context.Context, name string) error) (found []fsm.Timeline, err error) {
	var most fsm.Timeline
	for _, gr := range g.Grants {
		most = max(most, gr.Timeline)
	}
	ask := slices.Clone(g.Backups.Foreign)
	next := func(tl fsm.Timeline) {
		if tl >= most && !slices.Contains(ask, tl+1) {
			ask = append(ask, tl+1)
		}
	}
	next(most)
	for i := 0; i < len(ask) && len(found) < maxForeign; i++ {
		switch err := get(ctx, pgconf.HistoryName(ask[i])); {
		case err == nil:
			found = append(found, ask[i])
			next(ask[i])
		case !errors.Is(err, backup.ErrMissing):
			return nil, fmt.Errorf("look for timelines of other servers: %w", err)
		}
	}
	slices.Sort(found)
	return found, nil
}

// Problems returns what the state knows to be wrong with a group's repositories, as sentences for backup verify.
func Problems(g fsm.Group) (problems []string) {
	add := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	for _, h := range g.Backups.Gaps {
		add("%s: no restore gets past that; put the WAL back, or run 'matriarch backup create --full'",
			wording.GapIn(g.Backups, h))
	}
	for _, b := range g.Backups.Catalog {
		if g.CheckBackup(b) == fsm.BackupChecksumErrors {
			add("backup %s cannot be used: %s; see 'matriarch runbook no-backup'", b.Label, b.Failed)
		}
	}
	if !g.Backups.HasInventory() {
		add("there is no backup: 'matriarch backup create' makes one")
	}
	for _, r := range g.Backups.Repositories {
		switch _, canBeTested := g.BackupToTest(r.ID); {
		case !r.IsUsable():
			add("%s; see 'matriarch runbook archive-behind'", wording.RepositoryProblem(r))
		case len(g.UsableBackupsIn(r.ID)) == 0 && canBeTested:
			add("there is no usable backup in %s since a restore test failed: remove the cause and run "+
				"'matriarch backup test', or run 'matriarch backup create --full'", wording.RepositoryName(r.ID))
		case len(g.UsableBackupsIn(r.ID)) == 0:
			add("there is no usable backup in %s: 'matriarch backup create --full' makes one",
				wording.RepositoryName(r.ID))
		}
	}
	return problems
}
