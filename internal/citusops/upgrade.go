package citusops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/citus"
	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

// UpgradeOptions are the options of PlanUpgrade.
type UpgradeOptions struct {
	Timeout time.Duration      // for each restart and switchover
	OnStep  func(upgrade.Step) // called after each action; may be nil
}

// UpgradePlan is the part of an upgrade of Citus that is possible with the packages that are installed now.
type UpgradePlan struct {
	Target  fsm.CitusVersion
	Actions []upgrade.Step // expected; Run decides again before each action
	Last    upgrade.Step   // follows the actions
	// CallsFinish is set if Run calls citus_finish_citus_upgrade. That may be so even if there are no actions, because
	// Citus does not record every call, and an earlier run may have been interrupted before it.
	CallsFinish bool

	r *ops.Runner
	o UpgradeOptions
}

// survey holds the facts for one decision, and the errors behind the facts that are unknown.
type survey struct {
	upgrade.Cluster

	state      *fsm.State
	readErrors ops.NodeErrors
	movesError error
}

// PlanUpgrade reads the versions of Citus on all servers, and predicts the steps of the upgrade. It changes nothing,
// and returns an error if not even the first step is possible.
func PlanUpgrade(ctx context.Context, r *ops.Runner, s *fsm.State, o UpgradeOptions) (*UpgradePlan, error) {
	if !s.Cluster.Settings.Citus {
		return nil, ops.Refusef("this cluster does not use Citus")
	}
	if err := ops.JoinRefusals(s.CheckStart(fsm.ActivityCitusUpgrade, fsm.NoGroup)); err != nil {
		return nil, err
	}
	v := takeSurvey(ctx, r, s)
	p := &UpgradePlan{Target: v.Target(), r: r, o: o}
	p.Actions, p.Last = upgrade.Preview(v.Cluster)
	p.CallsFinish = v.UpgradesAllPrimaries(p.Actions)
	if len(p.Actions) == 0 {
		return p, v.refusal(p.Last)
	}
	return p, nil
}

func takeSurvey(ctx context.Context, r *ops.Runner, s *fsm.State) survey {
	v := survey{state: s}
	for _, id := range s.NodeIDs() {
		if n := s.Nodes[id]; n.Postgres != "" {
			primary, _ := s.Primary(n.Group)
			v.Servers = append(v.Servers, upgrade.Server{
				ID: id, Name: n.Name, Group: n.Group, IsPrimary: primary.ID == id,
				IsCandidate: primary.ID != id && decide.CanBecomeCandidate(s, s.Groups[n.Group], n),
			})
		}
	}
	errs := make([]error, len(v.Servers))
	var all sync.WaitGroup
	for i := range v.Servers {
		all.Go(func() {
			server := &v.Servers[i]
			var in upgrade.Installation
			in, errs[i] = ReadVersions.Send(ctx, r.Client, s.Nodes[server.ID], rpc.None{})
			if errs[i] == nil {
				server.Installation = in
			}
		})
	}
	all.Go(func() { v.movesError = checkNoMoves(ctx, r) })
	all.Wait()
	v.readErrors = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	v.MayMoveShards = v.movesError != nil
	return v
}

func checkNoMoves(ctx context.Context, r *ops.Runner) error {
	answers, err := ReadProgress.Send(ctx, r.Client, rpc.Nearest, Request{})
	if err = cmp.Or(err, Answers(answers).err()); err != nil {
		return ops.Refusef("could not determine whether shards are moving: %v", err)
	}
	for _, a := range answers {
		if p := a.Progress; p != nil && (p.Job != nil && p.Job.Active() ||
			slices.ContainsFunc(p.Moves, func(m citus.Move) bool { return m.State != "done" })) {
			return ops.Refusef("shards are moving in database %s:"+
				"\nHINT: wait with 'matriarch citus rebalance --watch', or run 'matriarch citus rebalance --stop'",
				a.Database)
		}
	}
	return nil
}

// refusal returns the error for a step that is a refusal, and otherwise nil.
func (v survey) refusal(step upgrade.Step) error {
	var packages []string
	for _, s := range step.Servers {
		packages = append(packages, fmt.Sprintf("%s has %s", s.Name, s.Package))
	}
	switch step.Kind {
	case upgrade.Downgrade:
		return ops.Refusef("cannot downgrade Citus:"+
			"\nDETAIL: the package is older than the loaded library or the extension (%s);"+
			"\nHINT: install the newer package there, and run the command again", strings.Join(packages, ", "))
	case upgrade.DifferentPackages:
		return ops.Refusef("the hosts have different new packages of Citus:"+
			"\nDETAIL: the newest is %s, but %s;"+
			"\nHINT: install the same package, and run the command again", v.Target(), strings.Join(packages, ", "))
	case upgrade.Unreachable:
		return ops.Refusef("could not read the versions of Citus on every server: %v", v.readErrors)
	case upgrade.NoPrimary:
		return ops.Refusef("group %d has no primary:\nHINT: see 'matriarch explain --group %[1]d'",
			step.Servers[0].Group)
	case upgrade.ShardsMove:
		return v.movesError
	}
	return nil
}

var errClusterChanged = message.Errorf("the cluster has changed since the steps were confirmed:" +
	"\nHINT: run the command again")

// Run carries out the actions. It reads the versions again after each action, and returns the step that follows the
// last one: upgrade.Install or upgrade.Done. As soon as all primaries are upgraded, it calls Citus' idempotent
// procedure that finishes an upgrade.
func (p *UpgradePlan) Run(ctx context.Context) (upgrade.Step, error) {
	remaining := slices.Clone(p.Actions)
	var hasChangedPrimary, hasFinished bool
	var previous upgrade.Step
	for {
		v, step, err := p.decide(ctx)
		if err != nil {
			return step, err
		}
		if !hasFinished && v.Target() == p.Target && v.ArePrimariesUpgraded() {
			if !p.CallsFinish {
				return step, errClusterChanged
			}
			if err := p.finish(ctx, v.state); err != nil {
				return step, err
			}
			hasFinished = true
		}
		if !step.IsAction() {
			if err := v.refusal(step); err != nil { // A RefusedError would claim that nothing was changed.
				return step, errors.New("the upgrade cannot continue: " + err.Error())
			}
			return step, nil
		}
		i := slices.IndexFunc(remaining, step.IsLike)
		switch {
		case i < 0 && step.IsLike(previous):
			return step, message.Errorf("the versions of Citus on %s still differ:"+
				"\nDETAIL: library %s is loaded, and package %s is installed;"+
				"\nHINT: check that the package is complete", step.Servers[0].Name, step.Servers[0].Library,
				step.Servers[0].Package)
		case i < 0 || v.Target() != p.Target:
			return step, errClusterChanged
		case step.Kind == upgrade.Switchover && !hasChangedPrimary:
			// Check all groups first, so that no refusal leaves them with different versions.
			if err := p.awaitCandidates(ctx, v.state, remaining[i:]); err != nil {
				return step, err
			}
		}
		if err := p.perform(ctx, v.state, step); err != nil {
			return step, message.Errorf("%w;\nHINT: to continue the upgrade, run 'matriarch upgrade citus' again", err)
		}
		remaining, previous = slices.Delete(remaining, i, i+1), step
		hasChangedPrimary = hasChangedPrimary || step.Kind != upgrade.RestartStandby
	}
}

// decide returns the next step. It waits for servers that do not answer, as a former primary does while it restarts.
func (p *UpgradePlan) decide(ctx context.Context) (v survey, step upgrade.Step, err error) {
	deadline := p.r.Now().Add(p.o.Timeout)
	err = poll.Until(ctx, time.Second, func() (bool, error) {
		st, err := p.r.Client.Cluster(ctx)
		if err != nil {
			return false, err
		}
		v = takeSurvey(ctx, p.r, st.State)
		step = upgrade.Next(v.Cluster)
		isTransient := step.Kind != p.Last.Kind &&
			(step.Kind == upgrade.Unreachable || step.Kind == upgrade.NoPrimary)
		return !isTransient || !p.r.Now().Before(deadline), nil
	})
	return v, step, err
}

// awaitCandidates waits until the Raft leader would accept each switchover among the actions. A standby that has just
// restarted takes a moment to become synchronous again.
func (p *UpgradePlan) awaitCandidates(ctx context.Context, s *fsm.State, actions []upgrade.Step) error {
	for _, a := range actions {
		if a.Kind != upgrade.Switchover {
			continue
		}
		g := s.Groups[a.Servers[0].Group]
		plan, err := p.r.PlanSwitchover(g, ops.SwitchoverOptions{})
		if err != nil {
			return err
		}
		deadline := p.r.Now().Add(min(p.o.Timeout, candidateTimeout))
		err = poll.Until(ctx, time.Second, func() (bool, error) {
			if _, err := plan.FetchCandidate(ctx); err == nil || !p.r.Now().Before(deadline) {
				return true, err
			}
			return false, nil
		})
		if err != nil {
			return message.Errorf("group %d cannot switch over: %w;"+
				"\nHINT: correct that, and run 'matriarch upgrade citus' again", g.ID, err)
		}
	}
	return nil
}

const candidateTimeout = 30 * time.Second

// perform carries out one action. Distributed queries may fail from the moment that a primary runs the new library, so
// the update of its extensions follows immediately.
func (p *UpgradePlan) perform(ctx context.Context, s *fsm.State, step upgrade.Step) error {
	server := step.Servers[0]
	var err error
	switch step.Kind {
	case upgrade.RestartStandby, upgrade.RestartPrimary:
		var plan *ops.RestartPlan
		o := ops.RestartOptions{Groups: []fsm.GroupID{server.Group}, Node: server.ID, Timeout: p.o.Timeout}
		plan, err = p.r.PlanRestart(ctx, s, o)
		if err == nil {
			err = plan.Run(ctx)
		}
	case upgrade.Switchover:
		server.ID, err = p.switchOver(ctx, s, step)
	}
	if err == nil && step.Kind != upgrade.RestartStandby {
		_, err = UpdateExtensions.Send(ctx, p.r.Client, s.Nodes[server.ID], p.Target)
	}
	if err == nil && p.o.OnStep != nil {
		p.o.OnStep(step)
	}
	return err
}

// switchOver returns the group's new primary.
func (p *UpgradePlan) switchOver(ctx context.Context, s *fsm.State, step upgrade.Step) (fsm.NodeID, error) {
	if err := p.awaitCandidates(ctx, s, []upgrade.Step{step}); err != nil {
		return "", err
	}
	plan, err := p.r.PlanSwitchover(s.Groups[step.Servers[0].Group], ops.SwitchoverOptions{Timeout: p.o.Timeout})
	if err != nil {
		return "", err
	}
	res, err := plan.Run(ctx)
	if err == nil && res.PrimaryAfter != ops.RequestedPrimary {
		err = errors.New("the switchover has ended without a new primary")
	}
	return res.Group.Lease.Holder, err
}

func (p *UpgradePlan) finish(ctx context.Context, s *fsm.State) error {
	coordinator, _ := s.Primary(0)
	if _, err := FinishUpgrade.Send(ctx, p.r.Client, coordinator, rpc.None{}); err != nil {
		return message.Errorf("%w;\nHINT: correct the cause, and run 'matriarch upgrade citus' again", err)
	}
	return nil
}
