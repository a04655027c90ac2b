package node

import (
	"context"
	"errors"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/backup"
	"matriarch/rpc"
)

func (n *node) handleBackupCalls(r *rpc.Router) {
	admin.CheckRepository.Handle(r, rpc.NoAnswer(func(ctx context.Context, settings fsm.Backups) error {
		_, tool, err := n.openTool(settings)
		if err == nil {
			_, err = requireRepositories(ctx, tool)
		}
		return err
	}))
	admin.CreateRepository.Handle(r, rpc.NoAnswer(n.prepareRepositories))
	admin.VerifyBackups.Handle(r, func(ctx context.Context, _ rpc.None) ([]string, error) {
		_, tool, err := n.openTool(fsm.Backups{})
		if err != nil {
			return nil, err
		}
		return n.verifyBackups(ctx, tool)
	})
	admin.CreateRestorePoint.Handle(r, func(ctx context.Context, name string) (fsm.Point, error) {
		if _, _, err := n.openTool(fsm.Backups{}); err != nil {
			return fsm.Point{}, err
		}
		return n.namePoint(ctx, name)
	})
}

// openTool returns the backup tool for the given settings, and a copy of the state that has these settings. The zero
// value stands for the current settings.
func (n *node) openTool(settings fsm.Backups) (*fsm.State, backup.Tool, error) {
	state := *n.consensus.State()
	if settings != (fsm.Backups{}) {
		state.Cluster.Settings.Backups = settings
	}
	// Not even a check may touch the repository from which this cluster was copied.
	if err := state.Cluster.Origin.MayArchive(settings); err != nil {
		return nil, nil, err
	}
	tool, err := n.keeper.Tool(&state)
	if err == nil && tool == nil {
		err = errors.New("backups are off: choose a tool (matriarch config set backup=pgbackrest)")
	}
	return &state, tool, err
}

// prepareRepositories creates the group in the repositories that do not have it. If the settings are in force already,
// it records the new repositories at once, so that their first backup begins.
func (n *node) prepareRepositories(ctx context.Context, settings fsm.Backups) error {
	s, t, err := n.openTool(settings)
	if err != nil {
		return err
	}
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
