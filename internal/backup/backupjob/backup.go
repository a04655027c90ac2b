package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/fsm/wording"
	"matriarch/internal/backup"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/rebuild"
)

// backupJob is one backup run on the primary. It creates a backup in each repository, checks the repositories, and
// expires old backups.
type backupJob struct {
	runner *Runner
	run    fsm.BackupRun
	tool   backup.Tool

	newLabels     []string      // the labels of the backups that the tool has stored.
	ended         time.Time     // the end time of the last of those backups.
	expiredLabels []string      // the labels of the backups that retention has removed.
	inventory     fsm.Inventory // the result of the latest check that succeeded.
	// hasChecksumErrors means that pages on this node have wrong checksums.
	hasChecksumErrors bool
}

func (jobs *Runner) runBackup(ctx context.Context, run fsm.BackupRun) {
	began := time.Now()
	wanted := func() bool { now := jobs.assignedBackup(); return now != nil && now.ID == run.ID }
	job := backupJob{runner: jobs, run: run}
	err := jobs.runWhile(ctx, wanted, job.createBackups)
	if err == nil {
		jobs.archiveBackupEnd(ctx, job.ended)
	}
	// The lock is held until the result is recorded, so that this result cannot overwrite that of a later check.
	jobs.tools.checking.Lock()
	defer jobs.tools.checking.Unlock()
	if wanted() {
		err = errors.Join(err, jobs.runWhile(ctx, wanted, job.checkAndExpire))
	} else if err == nil {
		err = poll.ErrObsolete
	}
	jobs.progress.Store(nil)
	if ctx.Err() != nil {
		return // The backup is repeated after the agent restarts.
	}
	over := fsm.BackupOver{
		Group: jobs.Env.Group(), ID: run.ID, Made: job.newLabels, Expired: job.expiredLabels,
		ChecksumErrors: job.hasChecksumErrors, Repositories: job.inventory.Repositories, Gaps: job.inventory.Gaps,
	}
	if len(job.inventory.Repositories) > 0 {
		over.Catalog = append([]fsm.Backup{}, job.inventory.Backups...) // An empty list differs from nil.
	}
	if err != nil {
		over.Failed = fsm.Quote(strings.ReplaceAll(err.Error(), "\n", "; "))
		jobs.Env.Log.Error("backup failed", "error", err)
	} else {
		jobs.Env.Log.Info("backup completed", "full", run.Full,
			"duration", fsm.FormatDuration(time.Since(began).Round(time.Millisecond)))
	}
	if _, err := jobs.recordResult(ctx, over); err != nil {
		jobs.Env.Log.Warn("could not record the result of the backup in the cluster state",
			"error", err) // The backup is then repeated.
	}
}

// createBackups creates a backup in each repository. It creates no backup unless all repositories are readable. WAL
// archiving stops while any repository is unavailable, and a backup is unusable without its WAL.
func (j *backupJob) createBackups(ctx context.Context) (err error) {
	s := j.runner.Env.State()
	j.tool, err = j.runner.tools.requireTool(s)
	if err != nil {
		return err
	}
	repos, err := requireRepositories(ctx, j.tool)
	if err != nil && j.runner.mayCreateStanza(ctx, s) {
		err = j.tool.Prepare(ctx)
		if err == nil {
			repos, err = requireRepositories(ctx, j.tool)
		}
	}
	if err != nil {
		return fmt.Errorf("%w; see 'matriarch runbook archive-behind'", err)
	}
	j.awaitArchiveCommand(ctx, s.Cluster.Settings.Backups.Tool)
	// pgBackRest refuses a backup while pg_control still has the timeline from before a promotion.
	if err := j.runner.pg.Checkpointer.Run(ctx); err != nil {
		return err
	}
	var failures []error
	for _, r := range repos {
		err := j.createBackup(ctx, r.ID)
		j.hasChecksumErrors = j.hasChecksumErrors || errors.Is(err, backup.ErrChecksums)
		if j.hasChecksumErrors {
			return fmt.Errorf("%w; %s", err, adviseOnChecksumErrors(s, j.run.Node))
		}
		if err != nil && len(repos) > 1 {
			err = fmt.Errorf("%s: %w", wording.RepositoryName(r.ID), err)
		}
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

// awaitArchiveCommand waits for a busy agent to configure PostgreSQL for a tool that was chosen a moment ago. If that
// does not happen within a minute, the backup begins nevertheless, and the tool reports what is wrong.
func (j *backupJob) awaitArchiveCommand(ctx context.Context, tool string) {
	err := poll.Within(ctx, time.Minute, func(ctx context.Context) (bool, error) {
		isStale, err := j.runner.pg.Server.IsArchiveCommandStale(ctx, tool)
		return !isStale, err
	})
	if err != nil {
		j.runner.Env.Log.Warn("could not confirm that archive_command is set for the backup tool", "error", err)
	}
}

// createBackup creates a backup in one repository, and confirms that the repository lists the new backup.
func (j *backupJob) createBackup(ctx context.Context, repo int) error {
	tool := j.tool.Select(repo)
	before, err := tool.List(ctx)
	if err != nil {
		return err
	}
	g := j.runner.Env.GroupState()
	g.Backups.Catalog = before
	j.runner.reportStep("backing up")
	copied := j.runner.newProgressMeter("backing up")
	err = tool.Create(ctx, j.run.Full || !decide.CanAddIncremental(g, repo), func(line string) {
		if done, total, ok := rebuild.ParseProgress(line); ok {
			copied(done, total) // Viewers can read the progress, so it omits the tool's other lines.
		}
	})
	if err != nil {
		return err
	}
	after, err := tool.List(ctx)
	if err != nil {
		return err
	}
	after = withoutBackups(after, before)
	if len(after) == 0 {
		return errors.New("the backup tool reported success, but the repository lists no new backup")
	}
	made := after[len(after)-1]
	j.newLabels = append(j.newLabels, made.Label)
	j.ended = made.Ended
	if made.Failed != "" {
		j.hasChecksumErrors = true // The tool has stored the backup despite the errors.
		return fmt.Errorf("backup %s cannot be used: %s", made.Label, made.Failed)
	}
	return nil
}

func adviseOnChecksumErrors(s *fsm.State, id fsm.NodeID) string {
	n := s.Nodes[id]
	if len(s.Members(n.Group)) == 1 {
		return fmt.Sprintf("the data of %s is damaged, and there is no standby with an intact copy: "+
			"see 'matriarch runbook no-backup'", n.Name)
	}
	return fmt.Sprintf("the data of %s is damaged: run 'matriarch switchover%s' and 'matriarch backup create%s "+
		"--full', then 'matriarch reinit %s'", n.Name, s.Label(n.Group).Flag(), s.Label(n.Group).Flag(), n.Name)
}

// checkAndExpire checks the repositories, confirms that the new backups are usable, and applies retention to each
// repository that got a backup.
func (j *backupJob) checkAndExpire(ctx context.Context) error {
	j.runner.reportStep("checking the repository")
	s, g, err := j.inspect(ctx)
	if err != nil {
		return err
	}
	var failures []error
	for _, label := range j.newLabels {
		i := slices.IndexFunc(g.Backups.Catalog, func(b fsm.Backup) bool { return b.Label == label })
		if i < 0 {
			failures = append(failures,
				message.Errorf("new backup %s is no longer listed in the repository:"+
					"\nHINT: run 'matriarch backup verify'", label))
			continue
		}
		b := g.Backups.Catalog[i]
		if defect := g.CheckBackup(b); defect != fsm.BackupUsable && defect != fsm.BackupChecksumErrors {
			failures = append(failures,
				message.Errorf("backup %s cannot be used: %s;\nHINT: run 'matriarch backup verify'", label,
					wording.Defect(defect)))
			continue
		}
		plan := decide.PlanExpiry(g, b.Repo, s.Cluster.Settings.Backups.Keep, s.WindowStart(time.Now()))
		if len(plan.Labels) == 0 {
			continue
		}
		if allowed, err := j.mayExpire(ctx, b.Repo); !allowed {
			failures = append(failures, err)
			continue
		}
		j.runner.reportStep("expiring old backups")
		failures = append(failures, j.tool.Select(b.Repo).Expire(ctx, plan.Labels, plan.OldestKept))
		j.expiredLabels = append(j.expiredLabels, plan.Labels...)
	}
	if len(j.expiredLabels) > 0 {
		j.inventory = j.inventory.WithoutBackups(j.expiredLabels) // This result is recorded if the next check fails.
		_, _, err = j.inspect(ctx)
		j.expiredLabels = nil // The list is rebuilt with the dependent backups, which the tool also removed.
		for _, b := range withoutBackups(g.Backups.Catalog, j.inventory.Backups) {
			j.expiredLabels = append(j.expiredLabels, b.Label)
		}
	}
	return errors.Join(append(failures, err)...)
}

// mayExpire reports whether old backups may be deleted from a repository now. It reads the latest committed cluster
// state, because a restore or a restore test that needs those backups may have begun during this backup job.
func (j *backupJob) mayExpire(ctx context.Context, repo int) (bool, error) {
	s, err := j.runner.Env.Consensus.Read(ctx)
	if err != nil {
		return false, fmt.Errorf("could not expire old backups: %w", err)
	}
	return !decide.IsExpirySuspended(s.Groups[j.runner.Env.Group()], repo), nil
}

// inspect lists the contents of the backup repositories. It returns the latest cluster state, and a copy of this node's
// group that includes the new listing. It does not record the listing in the cluster state.
func (j *backupJob) inspect(ctx context.Context) (*fsm.State, fsm.Group, error) {
	s, g, err := j.runner.readArchiveState(ctx)
	if err != nil {
		return nil, g, err
	}
	found, err := j.runner.tools.inspect(ctx, s, g, j.newLabels)
	if err != nil {
		return nil, g, err
	}
	j.inventory = found
	return s, g.WithInventory(found, time.Now()), nil
}

// withoutBackups returns a copy of backups without the elements whose label also occurs in excluded.
func withoutBackups(backups, excluded []fsm.Backup) []fsm.Backup {
	return slices.DeleteFunc(slices.Clone(backups), func(b fsm.Backup) bool {
		return slices.ContainsFunc(excluded, func(o fsm.Backup) bool { return o.Label == b.Label })
	})
}

// requireRepositories returns the backup tool's repositories. It returns an error unless each repository is readable
// and has been set up for this group.
func requireRepositories(ctx context.Context, t backup.Tool) ([]backup.Repository, error) {
	repos, err := t.Repositories(ctx)
	return repos, cmp.Or(err, checkReadable(repos))
}

func checkReadable(repos []backup.Repository) error {
	for _, r := range repos {
		if errors.Is(r.Err, backup.ErrNoStanza) {
			return message.Errorf("%s cannot be read: %w;"+
				"\nHINT: check that /etc/pgbackrest.conf on that host names the right repository, and that the "+
				"repository is mounted", wording.RepositoryName(r.ID), r.Err)
		}
		if r.Err != nil {
			return fmt.Errorf("%s cannot be read: %w", wording.RepositoryName(r.ID), r.Err)
		}
	}
	return nil
}

// mayCreateStanza reports whether the first backup of this node's group may create the group's stanza (its directory)
// in the backup repository. The risk is that the stanza is missing only because the repository is not mounted.
//
// If another group has backups, creation is allowed if this host can read that group's stanza, which proves that the
// repository is mounted. If no group has backups, creation is allowed only in the first backup attempt after the backup
// tool was configured.
func (jobs *Runner) mayCreateStanza(ctx context.Context, s *fsm.State) bool {
	own := s.Groups[jobs.Env.Group()].Backups
	if own.HasInventory() {
		return false
	}
	for _, id := range s.GroupIDs() {
		if !s.Groups[id].Backups.HasInventory() {
			continue
		}
		server := jobs.tools.describeServer(s.RepositoryName(id))
		other, err := backup.New(s.Cluster.Settings.Backups.Tool, server, jobs.pg.Host)
		if err == nil {
			_, err = requireRepositories(ctx, other)
		}
		return err == nil
	}
	return own.Last == nil
}

// PrepareUpgrade readies the repository for a major upgrade, unless backups are off. It waits until the old version's
// WAL is archived, and creates the group's storage for the new version's dataDir, with the given prefix to its name.
func (jobs *Runner) PrepareUpgrade(ctx context.Context, prefix, dataDir string) error {
	next := *jobs.Env.State()
	if next.Cluster.Settings.Backups.Tool == "" {
		return nil
	}
	const timeout = 5 * time.Minute
	defer jobs.progress.Store(nil)
	// The wait also proves that the repository is mounted.
	readPosition := func() fsm.LSN { return jobs.Env.GroupState().Archived.LSN }
	if err := poll.WhileAdvancing(ctx, timeout, readPosition, jobs.waitUntilArchived); err != nil {
		return fmt.Errorf("could not archive the old version's WAL: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	next.Cluster.RepositoryPrefix = prefix
	server := jobs.tools.describeServer(next.RepositoryName(jobs.Env.Group()))
	server.DataDir = dataDir
	tool, err := backup.New(next.Cluster.Settings.Backups.Tool, server, jobs.pg.Host)
	if err != nil {
		return err
	}
	return tool.Prepare(ctx)
}
