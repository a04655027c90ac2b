package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/pgmanager"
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
		if n.primaryHere(&state) {
			err = t.Prepare(ctx)
		}
		if err == nil {
			_, err = t.List(ctx)
		}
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

const (
	backupLook = time.Second
	listLimit  = time.Minute
)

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

func (n *node) makeBackup(ctx context.Context, run fsm.BackupRun) {
	began := time.Now()
	over := fsm.BackupOver{Group: n.group(), ID: run.ID}
	t, err := n.keeper.Tool(n.consensus.State())
	if err == nil && t != nil {
		err = n.whileTrue(ctx, func() bool { now := n.backupHere(); return now != nil && now.ID == run.ID }, func(ctx context.Context) error {
			if _, err := t.List(ctx); err != nil { // only then: on a repository host Prepare fails while WAL is being archived
				if err := t.Prepare(ctx); err != nil {
					return err
				}
			}
			copied := n.measured("backing up")
			return t.Create(ctx, run.Full, func(line string) {
				if done, total, ok := pgmanager.ParseProgress(line); ok {
					copied(done, total)
				} else {
					n.say(line)
				}
			})
		})
		if err == nil {
			n.archiveBackupEnd(ctx)
		}
		n.backup.Store(nil)
		lctx, cancel := context.WithTimeout(ctx, listLimit)
		kept, lerr := t.List(lctx)
		cancel()
		if lerr != nil {
			n.log.Warn("could not list the backups in the repository", "error", lerr)
		} else {
			over.Kept = append([]fsm.Backup{}, kept...) // none is an answer, too
		}
	}
	if ctx.Err() != nil {
		return // the next agent begins anew
	}
	if err != nil {
		over.Failed = err.Error()
		n.log.Error("backup failed", "error", err)
	} else {
		n.log.Info("backup done", "full", run.Full, "took", time.Since(began).String())
	}
	if _, err := n.finish(ctx, over); err != nil {
		n.log.Warn("could not record the end of a backup yet", "error", err) // it is made once more
	}
}

// finish records the end of a job, and waits until this node's own state has it: by an older one it would begin the job again.
func (n *node) finish(ctx context.Context, over fsm.Command) (fsm.Result, error) {
	res, err := n.consensus.Submit(ctx, over)
	if err == nil {
		_, err = n.consensus.Read(ctx)
	}
	return res, err
}
