package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
	"uuid"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// RestoreOptions describes a point-in-time restore.
type RestoreOptions struct {
	All   bool // Restores all groups of a Citus cluster together, instead of Group.
	Group fsm.GroupID
	Point string    // the name of a restore point, or "latest"
	Time  time.Time // the target if Point is empty
}

// RestorePlan is a point-in-time restore that has been validated but has not begun.
type RestorePlan struct {
	Parts []fsm.RestorePart // the backup and the node that each group uses

	r     *ops.Runner
	begin fsm.RestoreBegin
}

// PlanRestore checks the caller's permission, and chooses the backup and the node for each group.
func PlanRestore(ctx context.Context, r *ops.Runner, st view.Status, o RestoreOptions) (*RestorePlan, error) {
	begin := fsm.RestoreBegin{ID: uuid.New().String(), By: r.By, All: o.All, Group: o.Group, Name: o.Point, To: o.Time}
	if err := admin.CheckMaySubmit(ctx, r.Client, begin); err != nil {
		return nil, err
	}
	if name := findLostPrimary(st, o); name != "" {
		r.Notifyf("primary %s is down: waiting until its lease has ended", name)
		err := r.WatchCluster(ctx, func(now view.Status) (bool, error) {
			st = now
			return findLostPrimary(st, o) == "", nil
		})
		if err != nil {
			return nil, err
		}
	}
	for _, m := range view.NewCluster(st).Members {
		if m.Silent {
			begin.Silent = append(begin.Silent, m.ID)
		}
	}
	now := r.Now()
	parts, res := st.State.PlanRestore(begin, now)
	if res.OK {
		return &RestorePlan{parts, r, begin}, nil
	}
	return nil, ops.JoinRefusals(st.State.RestoreRefusals(begin, now))
}

// findLostPrimary returns the name of a primary that is down but whose lease has yet to expire, or "". A restore that
// began now would rely on that primary to archive its WAL and to build the copy.
func findLostPrimary(st view.Status, o RestoreOptions) string {
	for id, g := range st.State.Groups {
		n, isOpen := st.State.Primary(id)
		_, isSilent := st.Silence(n.ID)
		mayRun := n.Report.Role == fsm.RolePrimary || n.Report.State == fsm.StateUnknown
		canExpire := st.Raft.Leads && g.Maintenance == nil
		if (o.All || id == o.Group) && isOpen && canExpire && (isSilent || !mayRun) {
			return n.Name
		}
	}
	return ""
}

// Run begins the restore, and waits until all restored groups accept writes again. It returns the restore as it was
// performed.
func (p *RestorePlan) Run(ctx context.Context) (performed fsm.Restore, err error) {
	if err := p.r.Submit(ctx, p.begin); err != nil {
		return performed, err
	}
	err = p.r.WatchCluster(ctx, func(st view.Status) (bool, error) {
		var unfinished []progress.Task
		for _, part := range p.Parts {
			var stats progress.Stats
			g := st.State.Groups[part.Group]
			switch hasEnded := g.LastRestore != nil && g.LastRestore.ID == part.ID; {
			case hasEnded && !g.LastRestore.Succeeded():
				return false, errors.New(g.LastRestore.Reason.String())
			case hasEnded && g.IsOpen():
				performed = g.LastRestore.Restore
				continue
			case hasEnded:
				stats.Activity = "the restored data is in place; waiting for a primary"
			case g.Restore == nil || g.Restore.ID != part.ID:
				return false, errJobGone
			case g.Restore.Ready:
				stats.Activity = "the restored copy is ready"
			default:
				own, err := p.r.FetchStatus(ctx, st.State.Nodes[g.Restore.Node])
				stats = cmp.Or(own.Progress, progress.Stats{Activity: own.Backup})
				if err != nil {
					stats.Activity = st.State.Name(g.Restore.Node) + ", which runs the restore, is not responding"
				}
			}
			unfinished = append(unfinished, newGroupTask(st.State.Label(g.ID), stats))
		}
		p.r.ShowProgress(unfinished...)
		if len(unfinished) == 0 {
			p.warnOfPreparedTransactions(st.State)
		}
		return len(unfinished) == 0, nil
	})
	return performed, ops.OrUnfinished(err, "stopped waiting;"+
		"\nDETAIL: the restore continues in the background:"+
		"\nHINT: 'matriarch list' shows its progress, and 'matriarch restore --abort' cancels it")
}

// warnOfPreparedTransactions warns of the prepared transactions that a point-in-time restore has brought back. Their
// clients have usually committed them or rolled them back after the restore's target time, and will not do so again.
func (p *RestorePlan) warnOfPreparedTransactions(s *fsm.State) {
	for _, part := range p.Parts {
		fork := s.Groups[part.Group].LastRestore.Fork
		if fork == nil || fork.Prepared == 0 || p.r.Notify == nil {
			continue
		}
		text := fmt.Sprintf("warning: the restored data%s contains prepared transactions (%d), which hold their "+
			"locks until COMMIT PREPARED or ROLLBACK PREPARED: see pg_prepared_xacts", s.Label(part.Group).Of(),
			fork.Prepared)
		if s.Cluster.Settings.Citus {
			text += "; Citus resolves the transactions named citus_* automatically"
		}
		p.r.Notify(text)
	}
}

// ErrNoRestore is returned if there is no restore to abort.
var ErrNoRestore = errors.New("no restore is in progress")

// AbortRestore cancels the first running restore among the groups, and returns its ID.
func AbortRestore(ctx context.Context, r *ops.Runner, s *fsm.State, groups []fsm.GroupID) (string, error) {
	for _, id := range groups {
		if restore := s.Groups[id].Restore; restore != nil {
			abort := fsm.RestoreMove{Group: id, ID: restore.ID, Failed: fsm.ReasonRestoreAborted.With(r.By)}
			return restore.ID, r.Submit(ctx, abort)
		}
	}
	return "", ErrNoRestore
}
