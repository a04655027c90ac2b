package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/citusops/citusjob"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/pgmanager/rebuild"
)

// RunRestores runs the restores and restore tests that the replicated state assigns to this node, until ctx ends.
func (jobs *Runner) RunRestores(ctx context.Context) error {
	// A stale state may not show a running restore yet, and the code below would then delete the restored directory.
	if err := jobs.Env.CatchUp(ctx); err != nil {
		return err
	}
	return jobs.Env.Changes.Run(ctx, func() time.Duration {
		wait := poll.UntilNotified
		if t := jobs.assignedRestoreTest(); t != nil {
			jobs.runRestoreTest(ctx, *t)
			wait = retryDelay
		}
		if r := jobs.assignedRestore(); r != nil {
			jobs.runRestore(ctx, r)
			wait = retryDelay
		} else if jobs.Env.GroupState().Restore == nil {
			if err := jobs.pg.Restorer.DropCopy(); err != nil {
				jobs.Env.Log.Warn("could not remove the directory of an aborted restore", "error", err)
				wait = retryDelay
			}
		}
		return wait
	})
}

// runRestore restores a backup into a new data directory, unless that directory exists already. It records the result
// in the replicated state.
func (jobs *Runner) runRestore(ctx context.Context, r *fsm.Restore) {
	over := fsm.RestoreMove{Group: jobs.Env.Group(), ID: r.ID}
	var err error
	if !jobs.pg.Restorer.HasCopy(r.ID) {
		err = jobs.runWhile(ctx, func() bool { return jobs.isRestoreCurrent(r) },
			func(ctx context.Context) error { return jobs.buildRestoredCopy(ctx, *r) })
		jobs.progress.Store(nil)
	}
	if err == nil {
		over.Fork, err = jobs.pg.Restorer.ReadFork(ctx)
	}
	if ctx.Err() != nil {
		return // The restore is repeated after the agent restarts.
	}
	if err != nil {
		over.Failed = fsm.Quote(err.Error())
		if early, ok := errors.AsType[*rebuild.WALEndsEarlyError](err); ok {
			over.ArchivedTo = early.LatestTime
		}
		jobs.Env.Log.Error("restore failed", "error", err)
	}
	res, err := jobs.recordResult(ctx, over)
	if err == nil && !res.OK && over.Failed.IsZero() {
		over.Failed = fsm.Quote(res.Reason)
		_, err = jobs.recordResult(ctx, over)
	}
	if err != nil {
		jobs.Env.Log.Warn("could not record the result of the restore in the cluster state", "error", err)
	}
}

// assignedRestore returns the restore for which this node has yet to build a new data directory, or nil.
func (jobs *Runner) assignedRestore() *fsm.Restore {
	r := jobs.Env.GroupState().Restore
	if r == nil || r.Node != jobs.Env.Self.NodeID || r.Ready {
		return nil
	}
	return r
}

// isRestoreCurrent reports whether the point-in-time restore r is still assigned to this node and can still succeed. It
// returns false if the group's primary has changed since r began, because this node may then have to be cloned from the
// new primary.
func (jobs *Runner) isRestoreCurrent(r *fsm.Restore) bool {
	now, s := jobs.assignedRestore(), jobs.Env.State()
	return now != nil && now.ID == r.ID && s.Groups[jobs.Env.Group()].Epoch == r.Epoch &&
		(r.GroupIsDown || jobs.Env.IsPrimary(s))
}

func (jobs *Runner) buildRestoredCopy(ctx context.Context, r fsm.Restore) error {
	if !jobs.isRestoreCurrent(&r) {
		return message.Errorf("the primary or the timeline changed during the restore:\nHINT: run the restore again")
	}
	if !r.GroupIsDown && jobs.Env.GroupState().NeedsUnarchivedWAL(r) {
		if err := jobs.waitUntilArchived(ctx); err != nil {
			return err
		}
	}
	s := jobs.Env.State()
	p := rebuild.RestoreSpec{
		ID: r.ID, TargetTime: r.To, RestorePoint: r.Point, ArchiveEnd: s.Groups[jobs.Env.Group()].Archived.LSN,
	}
	if r.Latest {
		p.TargetTime = time.Time{}
	}
	if s.Cluster.Settings.Citus {
		p.FixDatabase = func(ctx context.Context, c *pgx.Conn) error { return adaptCitusMetadata(ctx, c, s) }
	}
	return jobs.restoreFromBackup(ctx, p, r.Since, "")
}

// adaptCitusMetadata updates the Citus metadata in one database of a restored data directory, so that it points to the
// primaries that the groups will have after the restore.
func adaptCitusMetadata(ctx context.Context, c *pgx.Conn, s *fsm.State) error {
	if !slices.Contains(s.Cluster.Settings.Databases, c.Config().Database) {
		return nil
	}
	primaries := map[fsm.GroupID]plan.Addr{}
	for id, g := range s.Groups {
		if g.Restore == nil {
			continue
		}
		addr, err := plan.ParseAddr(s.Nodes[g.Restore.Node].Postgres)
		if err != nil {
			return err
		}
		primaries[id] = addr
	}
	if err := citus.AfterRestore(ctx, c); err != nil {
		return err
	}
	return citus.Readdress(ctx, c, primaries)
}

// createRestorePoint creates a PostgreSQL restore point with the name that an operator chose. It returns
// env.ErrNotLeader unless this node is the Raft leader.
func (jobs *Runner) createRestorePoint(ctx context.Context, name string) (fsm.RestorePoint, error) {
	if _, _, err := jobs.openTool(fsm.Backups{}); err != nil {
		return fsm.RestorePoint{}, err
	}
	l := jobs.Env.Leading.Load()
	if l == nil || !l.Pin() {
		return fsm.RestorePoint{}, env.ErrNotLeader
	}
	defer l.Unpin()
	if err := jobs.Env.State().CheckPointName(name); err != nil {
		return fsm.RestorePoint{}, err
	}
	pool := jobs.citus
	if pool == nil {
		pool = citusjob.NewPool(jobs.Env, jobs.pg)
		defer pool.Close()
	}
	now := time.Now()
	point := fsm.RestorePoint{Name: name, From: now, At: now.Add(fsm.RestorePointTimeout)}
	return leader.WriteRestorePoint(ctx, l, pool, point)
}

// waitUntilArchived waits until the WAL archive contains all WAL that the primary has written so far.
func (jobs *Runner) waitUntilArchived(ctx context.Context) error {
	return jobs.switchWALAndWait(ctx, jobs.reportStep)
}

// archiveCurrentWAL implements backup.ArchiveCurrentWAL. It leaves the progress of a running job alone.
func (jobs *Runner) archiveCurrentWAL(ctx context.Context) (fsm.LSN, error) {
	if why := jobs.Env.State().Nodes[jobs.Env.Self.NodeID].Report.ArchiveError(); why != "" {
		return 0, errors.New(why)
	}
	err := jobs.switchWALAndWait(ctx, func(string) {})
	return jobs.Env.GroupState().Archived.LSN, err
}

func (jobs *Runner) switchWALAndWait(ctx context.Context, reportStep func(string)) error {
	const step = "waiting for the current WAL to be archived"
	reportStep(step)
	tl, end, err := jobs.pg.Server.SwitchWAL(ctx)
	if err != nil {
		return err
	}
	requestReport := sync.OnceFunc(jobs.RequestReport)
	err = poll.Until(ctx, poll.Interval, func() (bool, error) {
		if at, _ := jobs.Archiver.Report(); at.Has(tl, end) {
			requestReport()
		}
		now := jobs.Env.State()
		if why := now.Nodes[jobs.Env.Self.NodeID].Report.ArchiveError(); why != "" {
			reportStep(step + ": " + why)
		}
		return now.Groups[jobs.Env.Group()].Archived.Has(tl, end), nil
	})
	if err != nil {
		return fmt.Errorf("stopped waiting for the WAL up to %s to be archived: %w", end, err)
	}
	return nil
}

// archiveBackupEnd commits a transaction just after a backup's end time, and waits until the commit is archived.
// Recovery to a target time succeeds only if the archive contains a commit later than that time. Without this commit, a
// restore to the backup's end time could fail. A failure is only logged, because the next archived WAL segment has the
// same effect.
func (jobs *Runner) archiveBackupEnd(ctx context.Context, ended time.Time) {
	const timeout = 30 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	poll.Sleep(ctx, min(time.Until(ended), time.Second)) // The time is rounded up, and may be from another clock.
	isAssigned := func() bool { return jobs.assignedBackup() != nil }
	if err := jobs.runWhile(ctx, isAssigned, jobs.waitUntilArchived); err != nil {
		jobs.Env.Log.Warn("the WAL written after the backup is not archived yet", "error", err)
	}
}

func (jobs *Runner) reportStep(line string) { jobs.progress.Store(&progress.Stats{Activity: line}) }

// newProgressMeter returns a function that reports how many bytes one step of a backup or restore has processed. The
// returned function is not safe for concurrent use.
func (jobs *Runner) newProgressMeter(what string) func(done, total int64) {
	var m progress.Meter
	return func(done, total int64) {
		f := m.Measure(time.Now(), progress.Stats{Activity: what, Done: done, Total: total})
		jobs.progress.Store(&f)
	}
}

// restoreFromBackup builds a new data directory from a backup, and recovers it along the group's own timeline history.
// A point-in-time restore uses the newest backup that ended before the given time. A restore test ignores the time, and
// uses the backup that the cluster state names for the test.
func (jobs *Runner) restoreFromBackup(
	ctx context.Context, p rebuild.RestoreSpec, before time.Time, stepPrefix string,
) error {
	s := jobs.Env.State()
	g := s.Groups[jobs.Env.Group()]
	t, err := jobs.tools.requireTool(s)
	if err != nil {
		return err
	}
	test := g.Backups.RunningTest
	isTest := test != nil && test.ID == p.ID
	if isTest {
		t = t.Select(test.Repo)
	}
	all, err := t.List(ctx)
	if err != nil {
		return err
	}
	// The catalog omits the backups that were abandoned before the first recorded timeline.
	all = slices.DeleteFunc(all, func(b fsm.Backup) bool {
		isListed := slices.ContainsFunc(g.Backups.Catalog, func(k fsm.Backup) bool { return k.Label == b.Label })
		return !isListed && b.Timeline < g.Grants[0].Timeline
	})
	from, found := g.BackupFor(all, before)
	if isTest {
		i := slices.IndexFunc(all, func(b fsm.Backup) bool { return b.Label == test.Backup })
		if i < 0 {
			return message.Errorf("backup %s is not in the repository:\nHINT: run 'matriarch backup verify'",
				test.Backup)
		}
		from = all[i]
	} else if !found {
		return fmt.Errorf("no backup finished before %s UTC", before.UTC().Format(time.DateTime))
	}
	if g.Restore != nil && g.Restore.GroupIsDown { // The lost primary may have archived more than it has reported.
		p.ArchiveJobs = s.Cluster.Settings.ArchiveJobs()
		lister := t
		if g.Restore.Latest {
			lister = backup.RequireAllRepos(t)
		}
		p.ArchivedSegments, err = lister.Segments(ctx)
		if err != nil {
			return err
		}
	}
	if err := setSource(ctx, &p, t, from, g.UpToLastPromotion()); err != nil {
		return err
	}
	if g.Archived.LSN > from.Start {
		p.WALSize = int64(g.Archived.LSN - from.Start)
	}
	if isTest && g.Archived.Timeline < p.Timeline {
		jobs.reportStep(stepPrefix + "waiting until the new timeline is archived")
		isPending := func() bool { return isTimelinePending(jobs.Env.State(), g.ID, p.Timeline) }
		awaitHistoryFile(ctx, p.Timeline, isPending, func(ctx context.Context, name string) error {
			jobs.tools.checking.Lock()
			defer jobs.tools.checking.Unlock()
			_, err := jobs.tools.fetchHistory(ctx, t, name)
			return err
		})
	}
	jobs.reportStep(stepPrefix + "restoring backup " + from.Label)
	defer jobs.trackRestoreProgress(&p, from, g.Archived.LSN, stepPrefix)()
	jobs.Archiver.TakeMissedSegment()
	if err := jobs.pg.Restorer.BuildCopy(ctx, p); err != nil {
		return cmp.Or(jobs.explainMissingWAL(ctx, t, s.Label(g.ID), err),
			fmt.Errorf("%sbackup %s: %w", s.Label(g.ID).Prefix(), from.Label, err))
	}
	return nil
}

// explainMissingWAL returns a better error for a restore that has failed for want of a segment, and otherwise nil.
func (jobs *Runner) explainMissingWAL(ctx context.Context, t backup.Tool, group fsm.GroupLabel, err error) error {
	name := jobs.Archiver.TakeMissedSegment()
	short, isShort := errors.AsType[*rebuild.WALEndsEarlyError](err)
	if !isShort {
		short = &rebuild.WALEndsEarlyError{}
	}
	if missing := cmp.Or(name, short.MissingSegment); missing != "" && ctx.Err() == nil {
		if unreadable := backup.ExplainMissingSegment(ctx, t, missing); unreadable != nil {
			return fmt.Errorf("%s%w", group.Prefix(), unreadable)
		}
	}
	if name != "" && ctx.Err() == nil {
		before := "a target before this segment"
		if !short.LatestTime.IsZero() {
			before += " (the latest is " + short.LatestTime.Format(time.RFC3339Nano) + ")"
		}
		return message.Errorf("WAL segment %s%s is missing from the archive:"+
			"\nHINT: copy it back, or choose %s or a target after a later backup", name, group.Of(), before)
	}
	return nil
}

// OpenBackup returns the specification for unpacking backup b into a new standby's data directory.
func (jobs *Runner) OpenBackup(ctx context.Context, b fsm.Backup) (p rebuild.RestoreSpec, err error) {
	s := jobs.Env.State()
	t, err := jobs.tools.requireTool(s)
	if err == nil {
		err = setSource(ctx, &p, t, b, s.Groups[jobs.Env.Group()])
	}
	return p, err
}

// setSource fills in the restore specification p so that it restores the backup b, and then recovers to the newest
// timeline of the group g.
func setSource(ctx context.Context, p *rebuild.RestoreSpec, t backup.Tool, b fsm.Backup, g fsm.Group) (err error) {
	last, _ := g.LastGrant()
	p.Timeline, p.Size = last.Timeline, b.Size
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		return t.Restore(ctx, b.Label, backup.RestoreDirs{Dir: dir, WAL: wal, Tablespaces: spaces})
	}
	p.Tablespaces, err = t.Tablespaces(ctx, b.Label)
	return err
}

// runWhile runs f, and cancels the context of f as soon as the function isWanted returns false.
func (jobs *Runner) runWhile(ctx context.Context, isWanted func() bool, f func(context.Context) error) error {
	ctx, cancel := poll.While(ctx, isWanted)
	defer cancel()
	return f(ctx)
}
