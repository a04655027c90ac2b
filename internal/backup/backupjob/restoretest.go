package backupjob

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
)

// assignedRestoreTest returns the restore test that this node has to run, or nil.
func (jobs *Runner) assignedRestoreTest() *fsm.RestoreTest {
	t := jobs.Env.GroupState().Backups.RunningTest
	if t == nil || t.Node != jobs.Env.Self.NodeID {
		return nil
	}
	return t
}

// runRestoreTest checks that a backup can be restored, and records the result in the cluster state. The caller must
// delete the restored data directory afterwards.
func (jobs *Runner) runRestoreTest(ctx context.Context, t fsm.RestoreTest) {
	isCurrent := func() bool { now := jobs.assignedRestoreTest(); return now != nil && now.ID == t.ID }
	var stopped atomic.Bool
	err := jobs.runWhile(ctx, func() bool {
		// If PostgreSQL is not running, this node may have to be cloned.
		if _, runs := jobs.pg.Host.Postmaster.Running(); !runs {
			stopped.Store(true)
		}
		return isCurrent() && !stopped.Load()
	}, func(ctx context.Context) error { return jobs.restoreAndVerify(ctx, t) })
	jobs.progress.Store(nil)
	if ctx.Err() != nil || !isCurrent() {
		return // The test is repeated after the agent restarts, or other work has replaced it.
	}
	over := fsm.RestoreTestOver{Group: jobs.Env.Group(), ID: t.ID}
	if err != nil {
		over.Failed = fsm.Quote(err.Error())
		over.Interrupted, over.NoRoom = stopped.Load(), errors.Is(err, datadir.ErrNoRoom)
		jobs.Env.Log.Warn("restore test failed", "error", err)
	}
	if _, err := jobs.recordResult(ctx, over); err != nil {
		jobs.Env.Log.Warn("could not record the result of the restore test in the cluster state",
			"error", err) // The test is then repeated.
	}
}

// firstTestReserve is the free space, in bytes, that the automatic first restore test leaves for WAL, in addition to
// half the size of the data. The restored directory shares its disk with a running server.
const firstTestReserve = 1 << 30

func (jobs *Runner) restoreAndVerify(ctx context.Context, t fsm.RestoreTest) error {
	const stepPrefix = "restore test: "
	g := jobs.Env.GroupState()
	if b, ok := g.BackupToTest(t.Repo); t.First && ok {
		if b.Size == 0 {
			return fmt.Errorf("the backup tool reports no size, so there may be %w", datadir.ErrNoRoom)
		}
		if err := jobs.pg.Restorer.CheckRoomForCopy(ctx, b.Size+b.Size/2+firstTestReserve); err != nil {
			return err
		}
	}
	spec := rebuild.RestoreSpec{ID: t.ID, ArchiveEnd: g.Archived.LSN}
	if err := jobs.restoreFromBackup(ctx, spec, time.Time{}, stepPrefix); err != nil {
		return err
	}
	jobs.reportStep(stepPrefix + "verifying data checksums")
	return jobs.pg.Restorer.VerifyChecksums(ctx)
}

// archiveStallLimit is how long a restore test waits for a history file that no primary is about to archive.
const archiveStallLimit = time.Minute

// awaitHistoryFile waits while fetch reports that a timeline's history file is missing. It reports no failure, because
// the restore needs the same file.
func awaitHistoryFile(
	ctx context.Context, tl fsm.Timeline, isPending func() bool, fetch func(ctx context.Context, name string) error,
) {
	lastPending := time.Now()
	_ = poll.Until(ctx, time.Second, func() (bool, error) {
		if isPending() {
			lastPending = time.Now()
		}
		isMissing := errors.Is(fetch(ctx, pgformat.HistoryName(tl)), backup.ErrMissing)
		return !isMissing || time.Since(lastPending) > archiveStallLimit, nil
	})
}

// isTimelinePending reports whether a group's primary archives without errors, and has yet to reach timeline tl.
func isTimelinePending(s *fsm.State, g fsm.GroupID, tl fsm.Timeline) bool {
	primary, isOpen := s.Primary(g)
	isArchiving := isOpen && s.Cluster.Settings.Backups.Tool != "" && !primary.Report.Conditions.Has(fsm.ArchiveFailing)
	return isArchiving && s.Groups[g].Archived.Timeline < tl
}
