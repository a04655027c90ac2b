package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"reflect"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/archive"
	"matriarch/internal/backup"
)

const (
	foreignEvery = time.Minute // asks for one small file
	holesEvery   = time.Hour   // lists the whole archive
	archiveLimit = 10 * time.Minute
)

// WatchArchive has a primary check its archive from time to time, after a promotion and after each backup.
func (n *Runner) WatchArchive(ctx context.Context) error {
	var asked, listed time.Time
	var epoch fsm.Epoch
	var made string
	return admin.Poll(ctx, backupLook, func() (bool, error) {
		s := n.State()
		g := s.Groups[n.Group()]
		if last := g.Backups.Last; last != nil && (last.ID != made || g.Epoch != epoch) {
			if g.Epoch != epoch { // A backup lists the repositories itself.
				listed = time.Time{}
			}
			made, epoch, asked = last.ID, g.Epoch, time.Time{}
		}
		if !n.IsPrimary(s) || g.Maintenance != nil || g.Restore != nil || time.Since(asked) < foreignEvery {
			return false, nil
		}
		if _, gives, _ := n.keeper.Store(s); !gives && len(g.Backups.Foreign) == 0 {
			asked = time.Now()
			return false, nil
		}
		list := time.Since(listed) >= holesEvery
		err := n.checkArchive(ctx, list, nil)
		if asked = time.Now(); err == nil && list {
			listed = asked
		}
		if err != nil && ctx.Err() == nil {
			n.Log.Warn("the archive could not be checked", "error", err)
		}
		return false, nil
	})
}

// readArchiveState returns the newest state and this node's group, with the archiver's own position. It must be called
// before a repository is listed: all WAL that the group calls archived has to be in the listing.
func (n *Runner) readArchiveState(ctx context.Context) (*fsm.State, fsm.Group, error) {
	s, err := n.Consensus.Read(ctx)
	if err != nil {
		return nil, fsm.Group{}, fmt.Errorf("check the archive: %w", err)
	}
	g := s.Groups[n.Group()]
	if at, _ := n.Archiver.Report(); at.Has(g.Archived.Timeline, g.Archived.LSN) { // the state is some seconds behind
		g.Archived.Timeline, g.Archived.LSN = at.Timeline, at.LSN
	}
	return s, g, nil
}

// checkArchive looks for foreign timelines. It also lists the repositories if list is set, or if there is any sign of a
// fault. It records what is new. damaged has the findings of a verification by repository; other repositories keep
// their former findings.
func (n *Runner) checkArchive(ctx context.Context, list bool, damaged map[int][]string) error {
	n.keeper.checking.Lock()
	defer n.keeper.checking.Unlock()
	s, known, err := n.readArchiveState(ctx)
	if err != nil {
		return err
	}
	isPrimaryWithSameSettings := func() bool {
		now := n.State()
		return n.IsPrimary(now) && now.Cluster.Settings.Backups == s.Cluster.Settings.Backups
	}
	g := withDamage(known, damaged)
	c := fsm.ArchiveChecked{Group: g.ID, Epoch: g.Epoch}
	var inv fsm.Inventory
	var foreignErr error
	err = n.whileTrue(ctx, isPrimaryWithSameSettings, func(ctx context.Context) (err error) {
		if c.Foreign, foreignErr = n.keeper.foreign(ctx, s, g); foreignErr != nil {
			c.Foreign = g.Backups.Foreign
		}
		_, failing := n.Archiver.Report()
		hasProblem := func(r fsm.Repository) bool { return r.Problem() != "" }
		suspect := foreignErr != nil || failing.Code != "" || slices.ContainsFunc(g.Backups.Repositories, hasProblem)
		if g.Backups.HasInventory() && (list || suspect) {
			inv, err = n.keeper.inspect(ctx, s, g, nil)
		}
		return err
	})
	switch {
	case !n.IsPrimary(s) || !isPrimaryWithSameSettings():
		return errors.New("check the archive: the primary or the backup settings changed meanwhile: try again")
	case err != nil:
		return err
	case len(inv.Repositories) == 0 && slices.Equal(c.Foreign, g.Backups.Foreign):
		return foreignErr
	}
	c.Repositories, c.Kept, c.Holes = inv.Repositories, inv.Backups, inv.Holes
	unchanged := len(inv.Repositories) > 0 && slices.Equal(c.Foreign, g.Backups.Foreign) &&
		reflect.DeepEqual(known.WithInventory(inv, time.Now()).Backups, known.Backups)
	if unchanged {
		return nil
	}
	res, err := n.finish(ctx, c)
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return err
}

// withDamage returns the group with the findings of a verification, which are given by repository ID.
func withDamage(g fsm.Group, damaged map[int][]string) fsm.Group {
	repos := slices.Clone(g.Backups.Repositories)
	for id, names := range damaged {
		repo := g.Backups.Repository(id)
		repo.Damaged = names
		repos = append(slices.DeleteFunc(repos, func(r fsm.Repository) bool { return r.ID == id }), repo)
	}
	if g.Backups.HasInventory() {
		g.Backups.Repositories = repos
	}
	return g
}

// foreign asks the archive for timelines of other servers, if it can be read.
func (k *toolCache) foreign(ctx context.Context, s *fsm.State, g fsm.Group) ([]fsm.Timeline, error) {
	store, gives, err := k.Store(s)
	if err != nil || !gives {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, archiveLimit)
	defer cancel()
	return archive.Foreign(ctx, g, func(ctx context.Context, name string) error {
		_, err := k.fetchHistory(ctx, store, name)
		return err
	})
}

// fetchHistory implements archive.Inspector.Fetch. The caller holds k.checking, which guards the scratch file.
func (k *toolCache) fetchHistory(ctx context.Context, from archive.Store, name string) (matches bool, err error) {
	const scratch = "matriarch-probe.tmp" // PostgreSQL must never find such a history under its name
	path, _ := k.pg.WAL.FilePath(scratch)
	err = from.Get(ctx, name, path)
	if _, written := k.pg.WAL.FilePath(scratch); written.IsZero() {
		return false, cmp.Or(err, backup.ErrMissing)
	}
	matches = true
	if local, written := k.pg.WAL.FilePath(name); err == nil && !written.IsZero() {
		_, err = k.pg.Host.RunProgram(ctx, []string{"cmp", "-s", local, path}, nil, func(string) {})
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
			matches, err = false, nil
		}
	}
	_, removed := k.pg.Host.RunProgram(context.WithoutCancel(ctx), []string{"rm", "-f", path}, nil, func(string) {})
	return matches, cmp.Or(removed, err)
}

// inspect lists the group's repositories. The caller holds k.checking. A repository that fails or hangs is a finding;
// the error is for faults of this node.
func (k *toolCache) inspect(ctx context.Context, s *fsm.State, g fsm.Group, made []string) (fsm.Inventory, error) {
	t, err := k.Tool(s)
	if err != nil || t == nil {
		return fsm.Inventory{}, err
	}
	size, err := k.pg.Staging.SegmentSize(ctx)
	if err != nil {
		return fsm.Inventory{}, fmt.Errorf("check the archive: %w", err)
	}
	inspector := archive.Inspector{Tool: t, SegmentSize: size, Fetch: k.fetchHistory}
	inspector.LocalFile = func(name string) (string, bool) {
		path, written := k.pg.WAL.FilePath(name)
		return path, !written.IsZero()
	}
	limited, cancel := context.WithTimeout(ctx, archiveLimit)
	defer cancel()
	return inspector.Inspect(limited, g, made), context.Cause(ctx)
}

// verifyBackups has the tool read each repository, records the findings, and returns all problems as sentences.
func (n *Runner) verifyBackups(ctx context.Context, t backup.Tool) (problems []string, err error) {
	was := n.State().Cluster.Settings.Backups
	repos, _ := t.Repositories(ctx) // The check below records and reports every repository that cannot be read.
	damaged := map[int][]string{}
	var toolProblems []string
	for _, r := range repos {
		var found []string
		var backups []fsm.Backup
		if r.Err == nil {
			found, r.Err = t.Select(r.ID).Verify(ctx)
		}
		if r.Err == nil {
			backups, r.Err = t.Select(r.ID).List(ctx)
		}
		if r.Err == nil {
			damaged[r.ID] = archive.Damaged(found, backups)
		} else {
			found = append(found, r.Err.Error())
		}
		for _, text := range found {
			if len(repos) > 1 {
				text = fsm.Repository{ID: r.ID}.Name() + ": " + text
			}
			toolProblems = append(toolProblems, text)
		}
	}
	if now := n.State().Cluster.Settings.Backups; was.Tool != now.Tool || was.Name != now.Name {
		return nil, errors.New("verify the repository: the cluster has changed to another one meanwhile: try again")
	}
	if err := n.checkArchive(ctx, true, damaged); err != nil { // The tool may have read for hours: show its findings.
		problems = append(problems, err.Error())
	}
	return slices.Concat(problems, archive.Problems(n.State().Groups[n.Group()]), toolProblems), nil
}
