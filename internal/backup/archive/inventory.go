package archive

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgformat"
)

// maxGaps limits the WAL gaps that the replicated state lists for each repository. The newest are kept, because they
// determine which times can be restored.
const maxGaps = 10

// CheckTimeout limits the check of one repository, so that a repository that hangs is reported.
const CheckTimeout = 10 * time.Minute

// Inspector lists the backups and the WAL in a group's backup repositories. It runs on the group's primary.
type Inspector struct {
	Tool        backup.Tool
	SegmentSize uint64 // in bytes
	// History is the ancestry of the group's newest timeline. It is the zero value if the file could not be read.
	History pgformat.History
	// LocalFile returns the path of a file in pg_wal, and whether the file exists.
	LocalFile func(name string) (path string, exists bool)
	// Fetch reads a small file from a store, and returns backup.ErrMissing if the store does not have it. The result
	// reports whether the content equals the file of the same name in pg_wal, and is true if pg_wal has no such file.
	Fetch func(ctx context.Context, from Store, name string) (matches bool, err error)
}

// Inspect returns the backups and the WAL gaps of every repository. It also uploads any timeline history files that a
// repository is missing. If a repository fails, its error is recorded in the result. The argument newLabels lists the
// backups that were just created. The caller must read g before the call: WAL that is archived after the listing but
// counted in g.Archived would look like a gap.
func (in Inspector) Inspect(ctx context.Context, g fsm.Group, newLabels []string) fsm.Inventory {
	inv := fsm.Inventory{Created: newLabels}
	segments := map[int][]string{}
	for _, r := range in.listRepositories(ctx, g) {
		ctx, cancel := context.WithTimeout(ctx, CheckTimeout)
		repo := fsm.Repository{ID: r.ID, Damaged: g.Backups.Repository(r.ID).Damaged}
		tool, err := in.Tool.Select(r.ID), r.Err
		var backups []fsm.Backup
		if err == nil {
			segments[r.ID], err = tool.Segments(ctx)
		}
		if err == nil {
			backups, err = tool.List(ctx) // The backups come second: retention removes a backup before its WAL.
		}
		if err == nil {
			backups, segments[r.ID] = in.omitAbandoned(g, backups, segments[r.ID])
			repo.MissingHistory, err = in.ensureHistory(ctx, tool, g, backups)
		}
		cancel()
		if err != nil {
			repo.Unavailable, backups = err.Error(), nil
		}
		inv.Repositories, inv.Backups = append(inv.Repositories, repo), append(inv.Backups, backups...)
	}
	g = g.WithInventory(inv, g.Archived.To) // FindGaps needs the defects of the backups.
	for _, repo := range inv.Repositories {
		gaps := FindGaps(g, repo, fsm.BackupsIn(inv.Backups, repo.ID), segments[repo.ID], in.SegmentSize)
		inv.Gaps = append(inv.Gaps, gaps[max(0, len(gaps)-maxGaps):]...)
	}
	return inv
}

// omitAbandoned removes the backups and WAL segments that were abandoned before the group's first recorded timeline, as
// by a failover or a restore under another manager. The cluster state cannot distinguish them from the group's
// ancestors.
func (in Inspector) omitAbandoned(g fsm.Group, backups []fsm.Backup, segments []string) ([]fsm.Backup, []string) {
	isAbandoned := func(tl fsm.Timeline, end fsm.LSN) bool {
		return in.History.Timeline != 0 && tl < g.Grants[0].Timeline && in.History.TimelineAt(end) != tl
	}
	backups = slices.DeleteFunc(backups, func(b fsm.Backup) bool { return isAbandoned(b.Timeline, b.Stop) })
	return backups, slices.DeleteFunc(segments, func(name string) bool {
		tl, start, _ := pgformat.ParseSegmentName(name, in.SegmentSize)
		return isAbandoned(tl, start+fsm.LSN(in.SegmentSize))
	})
}

// listRepositories returns the backup tool's repositories. If the tool fails, it returns the previously known
// repositories, or one placeholder, each with the tool's error.
func (in Inspector) listRepositories(ctx context.Context, g fsm.Group) []backup.Repository {
	ctx, cancel := context.WithTimeout(ctx, CheckTimeout)
	defer cancel()
	repos, err := in.Tool.Repositories(ctx)
	if err == nil {
		return repos
	}
	repos = []backup.Repository{{Err: err}}
	for i, r := range g.Backups.Repositories {
		repos = append(repos[:i], backup.Repository{ID: r.ID, Err: err})
	}
	return repos
}

// ensureHistory uploads the timeline history files that one repository is missing. It skips the timelines before the
// oldest backup, because the backup tool deletes their history files when it expires backups.
//
// Recovery cannot start without the history file of the newest archived timeline. If that file is still missing or
// damaged afterwards, ensureHistory returns that timeline.
func (in Inspector) ensureHistory(
	ctx context.Context, tool backup.Tool, g fsm.Group, backups []fsm.Backup,
) (missing fsm.Timeline, err error) {
	newest := g.Archived.Timeline
	oldest := newest
	for _, b := range backups {
		oldest = min(oldest, b.Timeline)
	}
	for _, tl := range ownTimelines(g) {
		name := pgformat.HistoryName(tl)
		path, exists := in.LocalFile(name)
		if tl < max(oldest, 2) || tl > newest || tl < newest && !exists {
			continue
		}
		matches, err := in.Fetch(ctx, tool, name)
		if errors.Is(err, backup.ErrMissing) && exists {
			_ = tool.Push(ctx, name, path) // The error may be another repository's. The next fetch decides.
			matches, err = in.Fetch(ctx, tool, name)
		}
		if err != nil && !errors.Is(err, backup.ErrMissing) {
			return 0, err
		}
		if tl == newest && (err != nil || !matches) {
			missing = tl
		}
	}
	return missing, nil
}

// ownTimelines returns, in ascending order, the timelines that the group itself has created: the timelines in its
// current history, and those that earlier point-in-time restores created. The archive needs a history file for each of
// them, because PostgreSQL's search for the latest timeline stops at the first missing number.
func ownTimelines(g fsm.Group) []fsm.Timeline {
	timelines := g.UpToLastPromotion().TimelineEpochs()
	for _, r := range g.PastRestores {
		if r.Fork != nil {
			timelines[r.Fork.Timeline] = r.Epoch
		}
	}
	return slices.Sorted(maps.Keys(timelines))
}

// requeueKey identifies an epoch and a backup repository. The WAL files of earlier timelines are queued for archiving
// once for each key.
type requeueKey struct {
	epoch      fsm.Epoch
	tool, name string
}

func (a *Archiver) keyOf(s *fsm.State) requeueKey {
	g := s.Groups[s.Nodes[a.cfg.Self].Group]
	return requeueKey{g.Epoch, s.Cluster.Settings.Backups.Tool, s.RepositoryName(g.ID)}
}
