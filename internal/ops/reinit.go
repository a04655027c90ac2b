package ops

import (
	"cmp"
	"context"
	"fmt"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/agent/nodeprogress"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// ReinitPlan is a validated request to replace a standby's data with a new clone.
type ReinitPlan struct {
	Source string // the name of the node or the backup that the data will come from

	r       *Runner
	node    fsm.Node
	request agent.ReinitRequest
	before  *view.Self
}

// PlanReinit validates a request to clone the standby n again, and determines the node or backup that the data will
// come from. It returns an error if n does not respond.
func (r *Runner) PlanReinit(ctx context.Context, s *fsm.State, n fsm.Node, o agent.ReinitRequest) (*ReinitPlan, error) {
	errs := []error{JoinRefusals(s.CheckStart(fsm.ActivityReinit, n.Group))}
	if o.From != "" && o.FromBackup {
		errs = append(errs, BadOptionf("use either --from or --from-backup, not both"))
	}
	source, err := agent.ResolveCloneSource(s, n.ID, o.From)
	if err != nil {
		errs = append(errs, fmt.Errorf("%s: %w", n.Name, err))
	}
	p := &ReinitPlan{Source: source.Name, r: r, node: n, request: o}
	choice, backup := decide.ChooseCloneSource(decide.SourceView{
		State: s, Group: n.Group, Requested: o.Options().Source,
	})
	if choice.Action == decide.SourceBackup {
		p.Source = "backup " + backup.Label
	} else if o.FromBackup && o.From == "" {
		errs = append(errs, message.Errorf("%s cannot be cloned from a backup: %s:"+
			"\nHINT: see 'matriarch backup list', or omit --from-backup", n.Name, choice.Name))
	}
	_, err = r.FetchStatus(ctx, n)
	if err := errlist.Join(append(errs, err, r.checkNotLastStandby(ctx, s, n))...); err != nil {
		return nil, err
	}
	return p, nil
}

// Run starts the clone, and does not wait for it.
func (p *ReinitPlan) Run(ctx context.Context) error {
	st, err := p.r.FetchStatus(ctx, p.node)
	if err != nil {
		return err
	}
	p.before = st.Self
	p.r.recordRequest(ctx, fsm.RecordRequest{What: fsm.AuditReinit, Node: p.node.ID})
	_, err = agent.Reinit.Send(ctx, p.r.Client, p.node, p.request)
	return err
}

// Await waits for the clone that Run has started, and reports its progress. It returns when PostgreSQL has restarted on
// the node and streams again.
func (p *ReinitPlan) Await(ctx context.Context) (cloned agent.CloneResult, err error) {
	var state, failure string
	name, before := p.node.Name, cmp.Or(p.before, &view.Self{})
	err = poll.Until(ctx, poll.Interval, func() (bool, error) {
		self := p.r.fetchSelf(ctx, p.node)
		if self == nil {
			if st, err := ReadCluster(ctx, p.r); err == nil && st.State.Removed[p.node.ID] != "" {
				return false, fmt.Errorf("node %s was removed from the cluster during the clone", name)
			}
			return false, nil
		}
		state = cmp.Or(self.LastFailure, self.Reason)
		if p.before != nil && before.Postmaster == self.Postmaster {
			return false, nil
		}
		failure = cmp.Or(self.LastFailure, failure)
		task := progress.Task{Name: name, Stats: nodeprogress.OfReport(self.Report)}
		task.Activity = cmp.Or(task.Activity, self.Report.State.Phrase())
		if self.LastFailure != "" && self.Job == "" {
			task.Stats = progress.Stats{Activity: self.LastFailure}
		}
		p.r.ShowProgress(task)
		switch c := self.Cloned; {
		case !self.Report.IsFollowing():
			return false, nil
		case c != nil && (before.Cloned == nil || !c.At.Equal(before.Cloned.At)):
			cloned = *c
		case before.Postmaster != 0 && len(Subtract(self.SetAside, before.SetAside)) == 0:
			return false, message.Errorf("the clone of %s was aborted, and the node is streaming with its old data:"+
				"\nDETAIL: %s;"+
				"\nHINT: if the source has damaged or unreadable files, choose another source with --from or "+
				"--from-backup", name, cmp.Or(failure, "see the node's log for the reason"))
		}
		return true, nil
	})
	return cloned, OrUnfinished(err, "stopped waiting; the clone of %s continues in the background (last status: %s)",
		name, state)
}
