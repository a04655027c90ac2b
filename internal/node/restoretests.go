package node

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager"
)

// testHere is the restore that this node is to try; nil: none.
func (n *node) testHere() *fsm.RestoreTest {
	t := n.consensus.State().Groups[n.group()].Backups.Testing
	if t == nil || t.Node != n.id.NodeID {
		return nil
	}
	return t
}

// testRestore tries it, and tells how it ended. The copy is removed by the caller.
func (n *node) testRestore(ctx context.Context, t fsm.RestoreTest) {
	over := fsm.RestoreTestOver{Group: n.group(), ID: t.ID}
	err := n.whileTrue(ctx, func() bool {
		now := n.testHere()
		_, runs := n.pg.RunningPostmaster() // without one this node may have to be cloned
		return now != nil && now.ID == t.ID && runs
	}, func(ctx context.Context) error { return n.tryPast(ctx, t) })
	n.backup.Store(nil)
	if ctx.Err() != nil {
		return // the next agent begins anew
	}
	if err != nil {
		over.Failed = err.Error()
		n.log.Error("restore test failed", "error", err)
	}
	if _, err := n.finish(ctx, over); err != nil {
		n.log.Warn("could not record the end of a restore test yet", "error", err) // it is made once more
	}
}

func (n *node) tryPast(ctx context.Context, t fsm.RestoreTest) error {
	const doing = "restore test: "
	end := n.consensus.State().Groups[n.group()].Archived.LSN
	if err := n.copyPast(ctx, pgmanager.Past{ID: t.ID, Least: end}, time.Now(), doing); err != nil {
		return err
	}
	n.say(doing + "checking the copy")
	return n.pg.CheckPast(ctx)
}
