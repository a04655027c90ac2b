package archive

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgformat"
)

// FindGaps returns the ranges of WAL that are missing or damaged in one backup repository. The argument segments lists
// the names of the repository's WAL segments. The check begins at the oldest backup, skipping backups that can never be
// restored, and ends at the position up to which the group has archived its WAL. Segments on timelines outside the
// group's history are ignored.
func FindGaps(
	g fsm.Group, repo fsm.Repository, backups []fsm.Backup, segments []string, segmentSize uint64,
) (gaps []fsm.WALGap) {
	i := slices.IndexFunc(backups, func(b fsm.Backup) bool { return !g.CheckBackup(b).IsPermanent() })
	if i < 0 {
		return nil
	}
	have := map[fsm.LSN]bool{}
	for _, name := range segments {
		f, err := pgformat.ParseWALFileName(name, segmentSize)
		if _, all := g.InHistory(f); err == nil && all && f.Kind == fsm.Segment {
			have[f.Start] = have[f.Start] || !slices.Contains(repo.Damaged, name)
		}
	}
	step := fsm.LSN(segmentSize)
	for at := backups[i].Start / step * step; at+step <= g.Archived.LSN; at += step {
		intact, listed := have[at]
		if intact {
			continue
		}
		tl := g.TimelineOf(at + step)
		if !g.Archived.Has(tl, at+step) { // The new primary has not archived this segment yet.
			break
		}
		name := pgformat.SegmentName(tl, at, segmentSize)
		if len(gaps) == 0 || gaps[len(gaps)-1].End != at {
			gaps = append(gaps, fsm.WALGap{First: name, Repo: repo.ID})
		}
		h := &gaps[len(gaps)-1]
		h.Last = name
		h.End = at + step
		h.Segments = h.Segments + 1
		h.Damaged = h.Damaged || listed
	}
	return gaps
}

// maxDamaged limits the damaged segments that the replicated state lists. The newest are kept, because they determine
// which times can be restored.
const maxDamaged = 100

// ParseDamagedNames returns the WAL segment names and the backup labels that occur in problems, the messages of a
// backup tool's verification.
func ParseDamagedNames(problems []string, backups []fsm.Backup) (names []string) {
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

// maxForeignTimelines limits the search for other servers' timelines, in case an archive returns a file for every name.
const maxForeignTimelines = 64

// FindForeignTimelines returns the timelines that servers outside the group have created in the group's WAL archive. It
// detects a timeline by fetching its history file. It tries the foreign timelines that g already records, and the
// numbers after the group's highest timeline, because PostgreSQL assigns timeline numbers consecutively. The function
// fetch must return backup.ErrMissing for a missing file.
func FindForeignTimelines(
	ctx context.Context, g fsm.Group, fetch func(ctx context.Context, name string) error,
) (found []fsm.Timeline, err error) {
	var highest fsm.Timeline
	for _, gr := range g.Grants {
		highest = max(highest, gr.Timeline)
	}
	candidates := slices.Clone(g.Backups.Foreign)
	next := func(tl fsm.Timeline) {
		if tl >= highest && !slices.Contains(candidates, tl+1) {
			candidates = append(candidates, tl+1)
		}
	}
	next(highest)
	for i := 0; i < len(candidates) && len(found) < maxForeignTimelines; i++ {
		switch err := fetch(ctx, pgformat.HistoryName(candidates[i])); {
		case err == nil:
			found = append(found, candidates[i])
			next(candidates[i])
		case !errors.Is(err, backup.ErrMissing):
			return nil, fmt.Errorf("could not check the archive for timelines of other servers: %w", err)
		}
	}
	slices.Sort(found)
	return found, nil
}

// DescribeProblems returns a sentence for each problem that the replicated state records about a group's backup
// repositories. The command "matriarch backup verify" prints these sentences.
func DescribeProblems(g fsm.Group) (problems []string) {
	add := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	for _, h := range g.Backups.Gaps {
		add("%s: recovery cannot continue past this gap; copy the WAL back into the archive, "+
			"or run 'matriarch backup create --full'",
			wording.GapIn(g.Backups, h))
	}
	for _, b := range g.Backups.Catalog {
		if g.CheckBackup(b) == fsm.BackupChecksumErrors {
			add("backup %s cannot be used: %s; see 'matriarch runbook no-backup'", b.Label, b.Failed)
		}
	}
	if !g.Backups.HasInventory() {
		add("there is no backup: run 'matriarch backup create'")
	}
	for _, r := range g.Backups.Repositories {
		switch _, canBeTested := g.BackupToTest(r.ID); {
		case !r.IsUsable():
			add("%s; see 'matriarch runbook archive-behind'", wording.RepositoryProblem(r))
		case len(g.UsableBackupsIn(r.ID)) == 0 && canBeTested:
			add("there is no usable backup in %s because a restore test failed: "+
				"fix the cause and run 'matriarch backup test', or run 'matriarch backup create --full'",
				wording.RepositoryName(r.ID))
		case len(g.UsableBackupsIn(r.ID)) == 0:
			add("there is no usable backup in %s: run 'matriarch backup create --full'",
				wording.RepositoryName(r.ID))
		}
	}
	return problems
}
