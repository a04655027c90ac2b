// Package backupops has the operator procedures that take, verify and restore backups. It follows the conventions of
// package ops.
package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"
	"uuid"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/fsm/wording"
	"matriarch/internal/backup"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// BackupOptions holds the options for taking backups or for testing restores. The work runs concurrently in all given
// groups.
type BackupOptions struct {
	Settings fsm.Backups
	Groups   []fsm.Group
	Full     bool // Makes full backups even if none is due.
	OnDone   func(g fsm.GroupID, title string, took time.Duration)
}

// job is the state of a backup or a restore test, as the replicated state records it.
type job struct {
	node   fsm.NodeID // the node that runs it; empty once it has ended
	ending fsm.Ending
	took   time.Duration
}

// CreateBackups makes the primary of each group take a base backup, and waits until all backups have ended.
func CreateBackups(ctx context.Context, r *ops.Runner, o BackupOptions) error {
	return runJobs(ctx, r, o, "backup", func(g fsm.Group, id string) fsm.Command {
		full := o.Full || decide.NeedsFullBackup(o.Settings, g, r.Now())
		return fsm.BackupBegin{Group: g.ID, ID: id, Full: full, By: r.By}
	})
}

// findJob returns the backup or restore test with the given ID, or the zero job.
func findJob(b fsm.GroupBackups, id string) job {
	switch {
	case b.Last != nil && b.Last.ID == id:
		return job{ending: b.Last.Ending, took: b.Last.Ended.Sub(b.Last.At)}
	case b.LastTest != nil && b.LastTest.ID == id:
		return job{ending: b.LastTest.Ending, took: b.LastTest.Ended.Sub(b.LastTest.At)}
	case b.Run != nil && b.Run.ID == id:
		return job{node: b.Run.Node}
	case b.RunningTest != nil && b.RunningTest.ID == id:
		return job{node: b.RunningTest.Node}
	}
	return job{}
}

// TestRestores verifies that the groups' backups can be restored. It runs one restore test for each backup repository,
// one repository after the other, and waits for the results.
func TestRestores(ctx context.Context, r *ops.Runner, o BackupOptions) (err error) {
	for i := 0; len(o.Groups) > 0 && ctx.Err() == nil; i++ {
		title, repos := "restore test", map[fsm.GroupID]int{}
		for _, g := range o.Groups {
			if all := g.Backups.Repositories; len(all) > 1 {
				title, repos[g.ID] = "restore test from "+wording.RepositoryName(all[i].ID), all[i].ID
			}
		}
		begin := func(g fsm.Group, id string) fsm.Command {
			return fsm.RestoreTestBegin{Group: g.ID, ID: id, By: r.By, Repo: repos[g.ID]}
		}
		err = errors.Join(err, runJobs(ctx, r, o, title, begin))
		o.Groups = slices.DeleteFunc(o.Groups, func(g fsm.Group) bool { return len(g.Backups.Repositories) <= i+1 })
	}
	return err
}

// errJobGone is returned while waiting for a backup or a restore, if the replicated state shows it neither as running
// nor as ended.
var errJobGone = message.Errorf("the job is no longer running, and its result is unknown:" +
	"\nHINT: see 'matriarch history --all'")

// runJobs starts a backup or a restore test in every group of o, and waits until all have finished. The callback begin
// returns the Raft command that starts the job in one group. The argument title names the kind of job in messages.
func runJobs(
	ctx context.Context, r *ops.Runner, o BackupOptions, title string, begin func(g fsm.Group, id string) fsm.Command,
) (failures error) {
	ids := map[fsm.GroupID]string{}
	var commands []fsm.Command
	for _, g := range o.Groups {
		ids[g.ID] = uuid.New().String()
		commands = append(commands, begin(g, ids[g.ID]))
	}
	if len(commands) > 1 { // No job starts if the job of another group would be refused.
		st, err := ops.ReadCluster(ctx, r)
		if err == nil {
			err = r.CheckCommands(ctx, st, commands...)
		}
		if err != nil {
			return err
		}
	}
	for _, c := range commands {
		if err := r.Submit(ctx, c); err != nil {
			return err
		}
	}
	for _, g := range o.Groups {
		var j job
		label := g.ID.Label(true)
		err := r.WatchCluster(ctx, func(st view.Status) (bool, error) {
			label = st.State.Label(g.ID)
			j = findJob(st.State.Groups[g.ID].Backups, ids[g.ID])
			switch {
			case reflect.ValueOf(j).IsZero():
				return false, errJobGone
			case j.ending.Succeeded():
				return true, nil
			case j.ending.Outcome != "":
				return false, errors.New(view.EndingText(j.ending))
			}
			if own, err := r.FetchStatus(ctx, st.State.Nodes[j.node]); err == nil && own.Backup != "" {
				r.ShowProgress(newGroupTask(label, cmp.Or(own.Progress, progress.Stats{Activity: own.Backup})))
			}
			return false, nil
		})
		switch {
		case err == nil:
			o.OnDone(g.ID, title, j.took)
		case ctx.Err() != nil:
			return ops.OrUnfinished(err,
				"stopped waiting;"+
					"\nDETAIL: the job continues in the background:"+
					"\nHINT: 'matriarch backup list' shows the result")
		default:
			failures = errors.Join(failures, fmt.Errorf("%s%s failed: %w", title, label.Of(), err))
		}
	}
	return failures
}

func newGroupTask(label fsm.GroupLabel, stats progress.Stats) progress.Task {
	return progress.Task{Name: label.String(), Stats: stats}
}

// VerifyBackups makes the group's primary read the whole backup repository, and returns the problems that the primary
// finds.
func VerifyBackups(ctx context.Context, r *ops.Runner, s *fsm.State, id fsm.GroupID) ([]string, error) {
	primary, ok := s.Primary(id)
	if !ok {
		return nil, fmt.Errorf("cannot verify the backups: %s has no primary", s.Label(id))
	}
	problems, err := backup.VerifyBackups.Send(ctx, r.Client, primary, rpc.None{})
	if err != nil {
		return nil, fmt.Errorf("%s%w", s.Label(id).Prefix(), err)
	}
	return problems, nil
}

// CreateRestorePoint writes a named restore point in all groups.
func CreateRestorePoint(ctx context.Context, r *ops.Runner, s *fsm.State, name string) (fsm.RestorePoint, error) {
	if err := s.CheckPointName(name); err != nil {
		return fsm.RestorePoint{}, err
	}
	point, err := ops.CallLeader(ctx, r.Client, backup.CreateRestorePoint, name)
	if err != nil {
		err = fmt.Errorf("%w; no restore point was recorded", err)
	}
	return point, err
}
