package backupjob

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/rebuild"
)

// testHere is the restore that this node is to try; nil: none.
func (n *Runner) testHere() *fsm.RestoreTest {
	t := n.State().Groups[n.Group()].Backups.Testing
	if t == nil || t.Node != n.Self.NodeID {
		return nil
	}
	return t
}

// testRestore runs a restore test, and records how it ended. The caller removes the copy.
func (n *Runner) testRestore(ctx context.Context, t fsm.RestoreTest) {
	isCurrent := func() bool { now := n.testHere(); return now != nil && now.ID == t.ID }
	var stopped atomic.Bool
	err := n.whileTrue(ctx, func() bool {
		if _, runs := n.pg.Host.RunningPostmaster(); !runs { // Without a server this node may have to be cloned.
			stopped.Store(true)
		}
		return isCurrent() && !stopped.Load()
	}, func(ctx context.Context) error { return n.tryPast(ctx, t) })
	n.backup.Store(nil)
	if ctx.Err() != nil || !isCurrent() {
		return // The next agent begins again, or other work has taken the test's place.
	}
	over := fsm.RestoreTestOver{Group: n.Group(), ID: t.ID}
	if err != nil {
		over.Failed, over.Interrupted, over.NoRoom = err.Error(), stopped.Load(), errors.Is(err, datadir.ErrNoRoom)
		n.Log.Warn("restore test did not pass", "error", err)
	}
	if _, err := n.finish(ctx, over); err != nil {
		n.Log.Warn("could not record the end of a restore test yet", "error", err) // it is made once more
	}
}

// firstTestReserve is the free space, in bytes, that an unrequested restore test leaves for WAL, besides half the size
// of the data. The copy shares its disk with a running server.
const firstTestReserve = 1 << 30

func (n *Runner) tryPast(ctx context.Context, t fsm.RestoreTest) error {
	const doing = "restore test: "
	g := n.State().Groups[n.Group()]
	if b, ok := g.BackupToTest(t.Repo); t.First && ok {
		if err := n.pg.Restorer.CheckRoomForCopy(ctx, b.Size+b.Size/2+firstTestReserve); err != nil {
			return err
		}
	}
	if err := n.copyPast(ctx, rebuild.RestoreSpec{ID: t.ID, ArchiveEnd: g.Archived.LSN}, time.Time{}, doing); err != nil {
		return err
	}
	n.say(doing + "checking the copy")
	return n.pg.Restorer.VerifyChecksums(ctx)
}
