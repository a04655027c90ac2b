package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/backup"
)

// Backups implements admin.Source.
func (s source) Backups(ctx context.Context, r admin.BackupsRequest) (a admin.BackupsAnswer, err error) {
	n := s.n
	if n.keeper == nil {
		return a, errors.New("this node has no PostgreSQL")
	}
	state := *n.consensus.State()
	if r.By != (fsm.Backups{}) {
		state.Cluster.Settings.Backups = r.By
	}
	if err := state.Cluster.Origin.MayArchive(r.By); err != nil { // not even the check may touch it
		return a, err
	}
	t, err := n.keeper.Tool(&state)
	switch {
	case err != nil:
		return a, err
	case t == nil:
		return a, errors.New("backups are off: choose a tool (matriarch config set backup=pgbackrest)")
	}
	switch r.Do {
	case admin.BackupsCheck:
		_, err = requireRepositories(ctx, t)
	case admin.BackupsPrepare:
		err = n.prepareRepositories(ctx, &state, t)
	case admin.BackupsPoint:
		a.Point, err = n.namePoint(ctx, r.Name)
	case admin.BackupsList:
		a.Kept, err = t.List(ctx)
	case admin.BackupsVerify:
		a.Problems, err = n.verifyBackups(ctx, t)
	default:
		err = fmt.Errorf("this version does not know how to %q backups: upgrade it", r.Do)
	}
	return a, err
}

// prepareRepositories creates the group in the repositories that do not have it. If the settings are in force already,
// it records the new repositories at once, so that their first backup begins.
func (n *node) prepareRepositories(ctx context.Context, s *fsm.State, t backup.Tool) error {
	if !n.primaryHere(s) {
		return errors.New("prepare the repository: this node is not the primary any more: try again")
	}
	if err := t.Prepare(ctx); err != nil {
		return err
	}
	if _, err := requireRepositories(ctx, t); err != nil {
		return err
	}
	next, now := s.Cluster.Settings.Backups, n.consensus.State().Cluster.Settings.Backups
	if next.Tool != now.Tool || next.Name != now.Name {
		return nil
	}
	return n.checkArchive(ctx, true, nil)
}

const backupLook = time.Second

// makeBackups makes those that the state gives to this node, until ctx ends. An agent that was restarted meanwhile begins anew: its tool has ended with it.
func (n *node) makeBackups(ctx context.Context) error {
	return admin.Poll(ctx, backupLook, func() (bool, error) {
		if run := n.backupHere(); run != nil {
			n.makeBackup(ctx, *run)
		}
		return false, nil
	})
}

// backupHere is the backup that this node is to make; nil: none.
func (n *node) backupHere() *fsm.BackupRun {
	g := n.consensus.State().Groups[n.group()]
	if run := g.Backups.Run; run != nil && run.Node == n.id.NodeID && g.Lease.Epoch == run.Epoch && n.primaryHere(n.consensus.State()) {
		return run
	}
	return nil
}

// finish records the end of a job, and waits until this node's own state has it: by an older one it would begin the job again.
func (n *node) finish(ctx context.Context, over fsm.Command) (fsm.Result, error) {
	res, err := n.consensus.Submit(ctx, over)
	if err == nil {
		_, err = n.consensus.Read(ctx)
	}
	return res, err
}
