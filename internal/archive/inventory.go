package archive

import (
	"context"
	"errors"
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/pgconf"
)

// maxHoles is how many gaps of each repository the state lists. The newest decide what is recoverable.
const maxHoles = 10

// Inspector finds out what the repositories of a group contain. It runs on the group's primary.
type Inspector struct {
	Tool        backup.Tool
	SegmentSize uint64 // in bytes
	// LocalFile returns the path of a file in pg_wal, and whether the file exists.
	LocalFile func(name string) (path string, exists bool)
	// Fetch reads a small file from a store, with the errors of Store.Get. It reports whether the content equals that
	// of the file in pg_wal; it reports true if pg_wal has no such file.
	Fetch func(ctx context.Context, from Store, name string) (matches bool, err error)
}

// Inspect lists every repository, and pushes the timeline history that a repository is missing. An error of a
// repository is a finding, so it is part of the result. g.Archived must have been read before the call. made has the
// labels of the backups that were just made.
func (in Inspector) Inspect(ctx context.Context, g fsm.Group, made []string) fsm.Inventory {
	inv := fsm.Inventory{Created: made}
	segments := map[int][]string{}
	for _, r := range in.listRepositories(ctx, g) {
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
			repo.MissingHistory, err = in.ensureHistory(ctx, tool, g, backups)
		}
		if err != nil {
			repo.Unavailable, backups = err.Error(), nil
		}
		inv.Repositories, inv.Backups = append(inv.Repositories, repo), append(inv.Backups, backups...)
	}
	g = g.WithInventory(inv, g.Archived.To) // The first backup decides from where on WAL is expected.
	for _, repo := range inv.Repositories {
		holes := Holes(g, repo, fsm.BackupsIn(inv.Backups, repo.ID), segments[repo.ID], in.SegmentSize)
		inv.Gaps = append(inv.Gaps, holes[max(0, len(holes)-maxHoles):]...)
	}
	return inv
}

// listRepositories returns at least one repository. If the tool fails, each known repository gets the tool's error.
func (in Inspector) listRepositories(ctx context.Context, g fsm.Group) []backup.Repository {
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

// ensureHistory pushes the history files that one repository is missing. It returns the newest archived timeline if
// the repository still has no intact history file for it: recovery cannot begin without that file. It skips the
// timelines before the oldest backup, whose history files retention removes.
func (in Inspector) ensureHistory(
	ctx context.Context, tool backup.Tool, g fsm.Group, backups []fsm.Backup,
) (missing fsm.Timeline, err error) {
	newest := g.Archived.Timeline
	oldest := newest
	for _, b := range backups {
		oldest = min(oldest, b.Timeline)
	}
	for _, tl := range ownTimelines(g) {
		name := pgconf.HistoryName(tl)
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

// ownTimelines returns, in order, the timelines of the group's history and those that its restores began. PostgreSQL's
// search for the latest timeline stops at a missing number, so the archive needs the history files of both kinds.
func ownTimelines(g fsm.Group) []fsm.Timeline {
	timelines := g.UpToLastPromotion().Lineage()
	for _, r := range g.PastRestores {
		if r.Fork != nil {
			timelines[r.Fork.Timeline] = r.Epoch
		}
	}
	return slices.Sorted(maps.Keys(timelines))
}

// requeueKey identifies the epoch and the place for which the archiver has pushed the files of earlier timelines.
type requeueKey struct {
	epoch      fsm.Epoch
	tool, name string
}

func requeueKeyOf(s *fsm.State, g fsm.Group) requeueKey {
	return requeueKey{g.Epoch, s.Cluster.Settings.Backups.Tool, s.RepositoryName(g.ID)}
}
