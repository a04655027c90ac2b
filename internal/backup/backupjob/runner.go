package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/backup/archive"
	"matriarch/internal/local/env"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/pgmanager"
	"matriarch/transport/rpc"
)

// Runner runs the backups, restores and restore tests that the replicated state assigns to this node.
type Runner struct {
	Env      *env.Env
	Archiver *archive.Archiver
	// RequestReport makes the node report its archived position at once. It must be set before any job runs.
	RequestReport func()

	pg       *pgmanager.Instance
	citus    *citus.Pool // nil without Citus
	tools    *toolCache
	progress atomic.Pointer[progress.Stats]
}

// New returns the Runner for a server, including its WAL archiver, and registers the handlers of the backup RPCs.
func New(e *env.Env, pg *pgmanager.Instance, pool *citus.Pool) *Runner {
	jobs := &Runner{Env: e, pg: pg, citus: pool, tools: &toolCache{pg: pg, self: e.Self.NodeID}}
	jobs.Archiver = archive.New(archive.Config{
		Self: e.Self.NodeID, Socket: serverconfig.WALSocket(pg.Host.Config), State: e.State,
		AwaitCurrentState: e.CatchUp, Jobs: &e.Jobs,
		WAL: pg.WAL, Staging: pg.Staging, Local: pg.State.Read, Store: jobs.tools.Store, Log: e.Log,
		RestoreStore: jobs.tools.RestoreStore,
	})
	jobs.handleCalls(e.Router)
	return jobs
}

// OpenTool returns the backup tool that the state s names for this node's server, or an error if backups are off.
func (jobs *Runner) OpenTool(s *fsm.State) (backup.Tool, error) { return jobs.tools.requireTool(s) }

// Progress returns the progress of the running backup or restore, or nil if none is running.
func (jobs *Runner) Progress() *progress.Stats { return jobs.progress.Load() }

func (jobs *Runner) handleCalls(r *rpc.Router) {
	admin.CheckRepository.Handle(r, rpc.NoAnswer(func(ctx context.Context, c admin.RepositoryCheck) error {
		if err := auditCheck(ctx, jobs.Env.Consensus.Submit, c); err != nil {
			return err
		}
		_, tool, err := jobs.openTool(c.Backups)
		if err != nil {
			return err
		}
		repos, err := tool.Repositories(ctx)
		return cmp.Or(err, checkReadable(slices.DeleteFunc(repos, func(r backup.Repository) bool {
			return c.MayBeMissing && errors.Is(r.Err, backup.ErrNoStanza)
		})))
	}))
	admin.CreateRepository.Handle(r, rpc.NoAnswer(jobs.prepareRepositories))
	backup.VerifyBackups.Handle(r, rpc.NoRequest(jobs.verifyBackups))
	backup.ArchiveCurrentWAL.Handle(r, rpc.NoRequest(jobs.archiveCurrentWAL))
	backup.CreateRestorePoint.Handle(r, jobs.createRestorePoint)
}

// auditCheck adds an audit record to the cluster's history when a user tests proposed backup settings. The test runs a
// program that the user has named in those settings, so it is recorded even if the settings are never applied. Every
// node that runs the test submits a record, and the state machine merges them into one history entry.
func auditCheck(
	ctx context.Context, submit func(context.Context, fsm.Command) (fsm.Result, error), c admin.RepositoryCheck,
) error {
	if c.Backups != (fsm.Backups{}) {
		if _, err := submit(ctx, fsm.RecordRequest{What: fsm.AuditRepositoryCheck, By: c.By}); err != nil {
			return fmt.Errorf("the repository was not checked, because the request could not be recorded in the "+
				"history: %w", err)
		}
	}
	return nil
}

// openTool returns the backup tool for the given settings, and a copy of the cluster state in which these settings are
// applied. If settings is the zero value, the cluster's current settings are used.
func (jobs *Runner) openTool(settings fsm.Backups) (*fsm.State, backup.Tool, error) {
	state := *jobs.Env.State()
	if settings != (fsm.Backups{}) {
		state.Cluster.Settings.Backups = settings
	}
	// Not even a check may access the repository from which this cluster was restored.
	if err := state.Cluster.Origin.CheckBackupName(settings); err != nil {
		return nil, nil, err
	}
	tool, err := jobs.tools.Tool(&state)
	if err == nil && tool == nil {
		err = message.Errorf("backups are off:" +
			"\nHINT: choose a backup tool, for example with 'matriarch config set backup=pgbackrest'")
	}
	return &state, tool, err
}

// prepareRepositories initializes each backup repository for this node's group, unless it is initialized already. If
// the given settings are the cluster's current backup settings, it also records the repositories in the cluster state
// immediately, which triggers their first backup.
func (jobs *Runner) prepareRepositories(ctx context.Context, settings fsm.Backups) error {
	s, t, err := jobs.openTool(settings)
	if err != nil {
		return err
	}
	if !jobs.Env.IsPrimary(s) {
		return message.Errorf("could not prepare the repository: this node is no longer the primary:\nHINT: try again")
	}
	if err := t.Prepare(ctx); err != nil {
		return err
	}
	if _, err := requireRepositories(ctx, t); err != nil {
		return err
	}
	next, now := s.Cluster.Settings.Backups, jobs.Env.State().Cluster.Settings.Backups
	if next.Tool != now.Tool || next.Name != now.Name {
		return nil
	}
	return jobs.checkArchive(ctx, true, nil)
}

// retryDelay is the time until a job is repeated whose result was not recorded.
const retryDelay = time.Second

// RunBackups runs the backups that the replicated state assigns to this node, until ctx ends.
func (jobs *Runner) RunBackups(ctx context.Context) error {
	return jobs.Env.Changes.Run(ctx, func() time.Duration {
		run := jobs.assignedBackup()
		if run == nil {
			return poll.UntilNotified
		}
		jobs.runBackup(ctx, *run)
		return retryDelay
	})
}

// assignedBackup returns the backup that this node has to create, or nil.
func (jobs *Runner) assignedBackup() *fsm.BackupRun {
	s := jobs.Env.State()
	g := s.Groups[jobs.Env.Group()]
	run := g.Backups.Run
	if run != nil && run.Node == jobs.Env.Self.NodeID && g.Lease.Epoch == run.Epoch && jobs.Env.IsPrimary(s) {
		return run
	}
	return nil
}

// recordResult submits the Raft command that ends a backup or restore job, and waits until this node has applied the
// command. Without the wait, the node would see the old state and begin the job again.
func (jobs *Runner) recordResult(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	res, err := jobs.Env.Consensus.Submit(ctx, cmd)
	if err == nil {
		_, err = jobs.Env.Consensus.Read(ctx)
	}
	return res, err
}
