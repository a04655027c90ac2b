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
	"matriarch/fsm/wording"
	"matriarch/internal/backup"
	"matriarch/internal/backup/archive"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

const (
	foreignCheckInterval = time.Minute // The check for foreign timelines fetches one small file.
	gapCheckInterval     = time.Hour   // The check for gaps lists the whole archive.
)

// WatchArchive checks the WAL archive while this node is the primary, until ctx ends. It looks for missing WAL
// segments, and for timelines that servers outside the cluster have archived. The check runs periodically, after a
// promotion and after each backup.
func (jobs *Runner) WatchArchive(ctx context.Context) error {
	var checked, listed time.Time
	var epoch fsm.Epoch
	var made string
	return jobs.Env.Changes.Run(ctx, func() time.Duration {
		s := jobs.Env.State()
		g := s.Groups[jobs.Env.Group()]
		if last := g.Backups.Last; last != nil && (last.ID != made || g.Epoch != epoch) {
			if g.Epoch != epoch { // A backup lists the repositories itself.
				listed = time.Time{}
			}
			made = last.ID
			epoch = g.Epoch
			checked = time.Time{}
		}
		if !jobs.Env.IsPrimary(s) || g.Maintenance != nil || g.Restore != nil {
			jobs.Env.Jobs.Record(fsm.JobArchiveCheck, nil)
			return poll.UntilNotified
		}
		if age := time.Since(checked); age < foreignCheckInterval {
			return foreignCheckInterval - age
		}
		if _, canFetch, _ := jobs.tools.Store(s); !canFetch && len(g.Backups.Foreign) == 0 {
			checked = time.Now()
			jobs.Env.Jobs.Record(fsm.JobArchiveCheck, nil)
			return foreignCheckInterval
		}
		list := time.Since(listed) >= gapCheckInterval
		err := jobs.checkArchive(ctx, list, nil)
		jobs.Env.Jobs.Record(fsm.JobArchiveCheck, err)
		checked = time.Now()
		if err == nil && list {
			listed = checked
		}
		if err != nil && ctx.Err() == nil {
			jobs.Env.Log.Warn("could not check the WAL archive", "error", err)
		}
		return foreignCheckInterval
	})
}

// readArchiveState returns the latest committed cluster state and this node's group. In the returned group, the
// position up to which WAL is archived comes from the local archiver. Call readArchiveState before listing a backup
// repository. WAL up to that position was then archived before the listing, so any segment missing from the listing is
// a real gap.
func (jobs *Runner) readArchiveState(ctx context.Context) (*fsm.State, fsm.Group, error) {
	s, err := jobs.Env.Consensus.Read(ctx)
	if err != nil {
		return nil, fsm.Group{}, fmt.Errorf("could not check the WAL archive: %w", err)
	}
	g := s.Groups[jobs.Env.Group()]
	if at, _ := jobs.Archiver.Report(); at.Has(g.Archived.Timeline, g.Archived.LSN) { // The state lags by some seconds.
		g.Archived.Timeline, g.Archived.LSN = at.Timeline, at.LSN
	}
	return s, g, nil
}

// checkArchive looks for timelines that servers outside the cluster have written to the WAL archive, and records new
// results in the cluster state. It also lists the contents of the backup repositories if mustList is set, if archiving
// is failing, or if a repository is unusable.
//
// The argument damaged maps a repository's ID to the names of the damaged parts that a verification found there. A
// repository without an entry keeps its earlier verification result.
func (jobs *Runner) checkArchive(ctx context.Context, mustList bool, damaged map[int][]string) error {
	jobs.tools.checking.Lock()
	defer jobs.tools.checking.Unlock()
	s, known, err := jobs.readArchiveState(ctx)
	if err != nil {
		return err
	}
	isPrimaryWithSameSettings := func() bool {
		now := jobs.Env.State()
		return jobs.Env.IsPrimary(now) && now.Cluster.Settings.Backups == s.Cluster.Settings.Backups
	}
	g := withDamage(known, damaged)
	c := fsm.ArchiveChecked{Group: g.ID, Epoch: g.Epoch}
	var inv fsm.Inventory
	var foreignErr error
	err = jobs.runWhile(ctx, isPrimaryWithSameSettings, func(ctx context.Context) (err error) {
		c.Foreign, foreignErr = jobs.tools.findForeignTimelines(ctx, s, g)
		if foreignErr != nil {
			c.Foreign = g.Backups.Foreign
		}
		_, failing := jobs.Archiver.Report()
		hasProblem := func(r fsm.Repository) bool { return !r.IsUsable() }
		suspect := foreignErr != nil || failing.Code != "" || slices.ContainsFunc(g.Backups.Repositories, hasProblem)
		if g.Backups.HasInventory() && (mustList || suspect) {
			inv, err = jobs.tools.inspect(ctx, s, g, nil)
		}
		return err
	})
	isForeignKnown := slices.Equal(c.Foreign, g.Backups.Foreign)
	switch {
	case !jobs.Env.IsPrimary(s) || !isPrimaryWithSameSettings():
		return message.Errorf("the primary or the backup settings changed during the check of the WAL archive:" +
			"\nHINT: try again")
	case err != nil:
		return err
	case len(inv.Repositories) == 0 && isForeignKnown:
		return foreignErr
	}
	c.Repositories = inv.Repositories
	c.Catalog = inv.Backups
	c.Gaps = inv.Gaps
	if isForeignKnown && reflect.DeepEqual(known.WithInventory(inv, time.Now()).Backups, known.Backups) {
		return nil
	}
	res, err := jobs.recordResult(ctx, c)
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return err
}

// withDamage returns a copy of g that records the results of a verification. The argument damaged maps a repository's
// ID to the names of its damaged parts.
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

// findForeignTimelines returns the timelines that other servers have written to the archive, if the archive can be
// read.
func (c *toolCache) findForeignTimelines(ctx context.Context, s *fsm.State, g fsm.Group) ([]fsm.Timeline, error) {
	store, canFetch, err := c.Store(s)
	if err != nil || !canFetch {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, archive.CheckTimeout)
	defer cancel()
	return archive.FindForeignTimelines(ctx, g, func(ctx context.Context, name string) error {
		_, err := c.fetchHistory(ctx, store, name)
		return err
	})
}

// fetchHistory fetches a timeline history file from the WAL archive, and reports whether it equals the file of the same
// name in pg_wal. The result is also true if pg_wal has no such file. The caller must hold c.checking, because all
// calls share one temporary file.
func (c *toolCache) fetchHistory(ctx context.Context, from archive.Store, name string) (matches bool, err error) {
	const scratch = "matriarch-probe.tmp" // PostgreSQL must never find a foreign history file under its real name.
	path, _ := c.pg.WAL.FilePath(scratch)
	err = from.Get(ctx, name, path)
	if _, written := c.pg.WAL.FilePath(scratch); written.IsZero() {
		return false, cmp.Or(err, backup.ErrMissing)
	}
	matches = true
	if local, written := c.pg.WAL.FilePath(name); err == nil && !written.IsZero() {
		_, err = c.pg.Host.RunProgram(ctx, []string{"cmp", "-s", local, path}, nil, func(string) {})
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
			matches, err = false, nil
		}
	}
	_, removed := c.pg.Host.RunProgram(context.WithoutCancel(ctx), []string{"rm", "-f", path}, nil, func(string) {})
	return matches, cmp.Or(removed, err)
}

// inspect lists the backups and the WAL in the group's backup repositories. The caller must hold c.checking. If a
// repository fails or hangs, the returned inventory says so and the error is nil. The error is only for failures on
// this node, such as a cancelled ctx.
func (c *toolCache) inspect(ctx context.Context, s *fsm.State, g fsm.Group, newLabels []string) (fsm.Inventory, error) {
	t, err := c.Tool(s)
	if err != nil || t == nil {
		return fsm.Inventory{}, err
	}
	size, err := c.pg.Staging.SegmentSize(ctx)
	if err != nil {
		return fsm.Inventory{}, fmt.Errorf("could not check the WAL archive: %w", err)
	}
	inspector := archive.Inspector{Tool: t, SegmentSize: size, Fetch: c.fetchHistory}
	if history, err := c.pg.WAL.ReadHistory(g.LastPromotion().Timeline); err == nil {
		inspector.History = history
	}
	inspector.LocalFile = func(name string) (string, bool) {
		path, written := c.pg.WAL.FilePath(name)
		return path, !written.IsZero()
	}
	return inspector.Inspect(ctx, g, newLabels), context.Cause(ctx)
}

// verifyBackups makes the backup tool verify each repository. It records the results in the cluster state, and returns
// a message for each problem that it found.
func (jobs *Runner) verifyBackups(ctx context.Context) (problems []string, err error) {
	s, t, err := jobs.openTool(fsm.Backups{})
	if err != nil {
		return nil, err
	}
	was := s.Cluster.Settings.Backups
	repos, _ := t.Repositories(ctx) // The check below records and reports every repository that cannot be read.
	damaged := map[int][]string{}
	var toolProblems []string
	for _, r := range repos {
		found, names, isChanged := verifyRepository(ctx, t.Select(r.ID), r, s.Groups[jobs.Env.Group()].Backups)
		if isChanged {
			damaged[r.ID] = names
		}
		for _, text := range found {
			if len(repos) > 1 {
				text = wording.RepositoryName(r.ID) + ": " + text
			}
			toolProblems = append(toolProblems, text)
		}
	}
	if now := jobs.Env.State().Cluster.Settings.Backups; was.Tool != now.Tool || was.Name != now.Name {
		return nil, message.Errorf("the backup tool or backup_name changed during the verification:\nHINT: try again")
	}
	// The tool may have read for hours, so its results are returned even if they cannot be recorded.
	if err := jobs.checkArchive(ctx, true, damaged); err != nil {
		problems = append(problems, err.Error())
	}
	return slices.Concat(problems, archive.DescribeProblems(jobs.Env.GroupState()), toolProblems), nil
}

// verifyRepository verifies one repository. It returns a message for each problem, and the names of the damaged parts
// if these replace the known ones. A verification that could not check everything only adds to the known damage.
func verifyRepository(
	ctx context.Context, t backup.Tool, r backup.Repository, known fsm.GroupBackups,
) (problems, damaged []string, isChanged bool) {
	if r.Err != nil {
		return []string{r.Err.Error()}, nil, false
	}
	found, verifyErr := t.Verify(ctx)
	backups, listErr := t.List(ctx)
	err := cmp.Or(verifyErr, listErr)
	if err == nil {
		return found, archive.ParseDamagedNames(found, backups), true
	}
	if listErr != nil {
		backups = fsm.BackupsIn(known.Catalog, r.ID)
	}
	damaged = archive.ParseDamagedNames(slices.Concat(known.Repository(r.ID).Damaged, found), backups)
	return append(found, err.Error()), damaged, len(found) > 0
}
