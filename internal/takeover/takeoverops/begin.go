package takeoverops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/takeover"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/rpc"
)

// Begin stops Patroni on all hosts, and makes Matriarch manage the running servers. It restarts no server.
func Begin(ctx context.Context, r *ops.Runner, st view.Status, o Options) error {
	p, err := newProcedure(ctx, r, st, o)
	if err != nil || p.stage().ManagesAllServers() {
		return err
	}
	if p.state.Cluster.Takeover.UndoneFrom != "" {
		return ops.Refusef("'matriarch takeover undo' has been started:\nHINT: see 'matriarch runbook takeover'")
	}
	for _, name := range o.Clones {
		if n, exists := p.state.NodeByName(name); !exists || n.IsArbiter() {
			return ops.BadOptionf("--clone %s does not name a database node", name)
		}
	}
	if p.stage() == fsm.TakeoverAdopting {
		err = p.Confirmf("The interrupted takeover will continue.%s", p.describeClones())
	} else {
		err = p.replacePatroni(ctx)
	}
	if err == nil {
		err = p.adoptServers(ctx)
	}
	if err != nil && p.stage() != fsm.TakeoverPrepared {
		return message.Errorf("%w;\nDETAIL: the takeover is incomplete, and there is no automatic failover;"+
			"\nHINT: repeat this command, or run 'matriarch takeover undo'", err)
	}
	return err
}

// buildPlan surveys all hosts, and returns the plan if the state machine would accept it.
func (p *procedure) buildPlan(ctx context.Context) (plan fsm.TakeoverPlan, err error) {
	p.hosts, err = p.survey(ctx, takeover.SurveyRequest{WithParameters: true}, p.state.Servers()...)
	if err != nil {
		return plan, err
	}
	plan, err = takeover.BuildPlan(p.state, p.hosts, p.Clones)
	if err != nil {
		return plan, err
	}
	stopping := *p.state
	stopping.Cluster.Takeover.Stage = fsm.TakeoverStopping
	move := fsm.TakeoverMove{From: fsm.TakeoverStopping, To: fsm.TakeoverAdopting, Plan: plan}
	return plan, ops.AsError(stopping.Simulate(p.Now(), move))
}

// checkFirstAttempt returns the objections that apply only before the takeover has paused Patroni.
func (p *procedure) checkFirstAttempt(ctx context.Context) error {
	if p.stage() != fsm.TakeoverPrepared {
		return nil
	}
	isPaused := slices.ContainsFunc(p.hosts, func(s takeover.Survey) bool {
		return runsPatroni(s) && (s.Patroni.IsPaused || s.SavedPause != patroni.Resumed)
	})
	return errlist.Join(p.checkStoreReaders(ctx),
		errorUnless(!isPaused, "Patroni is paused, perhaps for maintenance:\nHINT: run 'patronictl resume' first"),
		errorUnless(len(p.state.Nodes) >= 3 || p.AllowNoMajority,
			"a failover needs three nodes, because Patroni's store no longer votes:"+
				"\nHINT: add one with 'matriarch join --arbiter', or accept this with --no-majority"))
}

// checkStoreReaders returns an error for each program that would be misled when Patroni's keys expire.
func (p *procedure) checkStoreReaders(ctx context.Context) (err error) {
	hostsOf := map[string][]string{}
	for _, id := range p.state.NodeIDs() {
		programs, callErr := takeover.ListStoreReaders.Send(ctx, p.Client, p.state.Nodes[id], rpc.None{})
		err = errlist.Join(err, callErr)
		for _, program := range programs {
			hostsOf[program] = append(hostsOf[program], p.state.Name(id))
		}
	}
	for _, program := range ops.Subtract(slices.Sorted(maps.Keys(takeover.StoreReaders)), p.AllowedPrograms) {
		err = errlist.Join(err, errorUnless(hostsOf[program] == nil, "%s runs on %s: %s If it does not read Patroni's "+
			"store, add --allow-running %[1]s", program, strings.Join(hostsOf[program], ", "),
			takeover.StoreReaders[program]))
	}
	return err
}

// replacePatroni pauses and stops every Patroni, and stores its configuration in the cluster state.
func (p *procedure) replacePatroni(ctx context.Context) error {
	plan, err := p.buildPlan(ctx)
	if err := refuseIfError(errlist.Join(err, p.checkFirstAttempt(ctx))); err != nil {
		return err
	}
	p.warnOfSurroundings()
	p.warnOfUnknownSlots(plan)
	if err := p.Confirmf("%s", p.describePlan(plan)); err != nil {
		return err
	}
	if err := p.awaitState(ctx, checkVoters); err != nil {
		return refuseIfError(err)
	}
	if err := p.createRoles(ctx, plan); err != nil {
		return err
	}
	if p.stage() == fsm.TakeoverPrepared {
		if err := p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverStopping}); err != nil {
			return err
		}
	}
	if err := p.pausePatroni(ctx); err != nil {
		return err
	}
	p.Notifyf("stopping Patroni; PostgreSQL keeps running")
	if err := p.runStep(ctx, takeover.StopPatroni, p.hosts...); err != nil {
		return err
	}
	p.Notifyf("stopped Patroni on all hosts")
	plan, err = p.buildPlan(ctx) // Even a paused Patroni may have changed the servers.
	if err != nil {
		return err
	}
	return p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverAdopting, Plan: plan})
}

// checkVoters returns an error while nodes that have just joined are not Raft voters yet.
func checkVoters(st view.Status) error {
	voters := len(st.Raft.Voters())
	return errorUnless(voters >= 3 || len(st.State.Nodes) < 3, "only %d nodes are Raft voters:"+
		"\nHINT: see 'matriarch list'", voters)
}

// warnOfUnknownSlots names the slots that are not permanent, not copied by PostgreSQL, and not a member's. Such a slot
// may be the only trace of a member that is down.
func (p *procedure) warnOfUnknownSlots(plan fsm.TakeoverPlan) {
	for _, g := range plan.Groups {
		primary := p.hosts.Find(g.Primary.Node)
		for _, name := range primary.Server.Slots {
			isPermanent := slices.ContainsFunc(g.Slots, func(s fsm.Slot) bool { return s.Name == name })
			isCopied := slices.Contains(primary.Server.FailoverSlots, name)
			if !isPermanent && !isCopied && !p.hosts.HasMemberWithSlot(name) {
				p.Notifyf("Warning: slot %s on %s will not survive a switchover, unless it is logical;"+
					"\nHINT: if it belongs to a member that is down, start and prepare that member first.",
					name, primary.Node.Name)
			}
		}
	}
}

// warnOfSurroundings repeats what 'takeover check' has asked the operator to do on any host.
func (p *procedure) warnOfSurroundings() {
	isShown := map[string]bool{}
	for _, host := range p.hosts {
		for _, f := range host.Findings.Select(takeover.ToDo) {
			if !isShown[f.Detail] && !slices.Contains(p.AllowedPrograms, f.Key) {
				p.Notifyf("Warning: %s", f.Detail)
			}
			isShown[f.Detail] = true
		}
	}
}

func (p *procedure) describePlan(plan fsm.TakeoverPlan) string {
	var primaries []string
	for _, g := range plan.Groups {
		primaries = append(primaries, p.state.Name(g.Primary.Node))
	}
	text := fmt.Sprintf("Patroni will be stopped on all hosts of cluster %s, and Matriarch will manage the running "+
		"servers (primary: %s).%s", p.state.Cluster.Takeover.Scope, strings.Join(primaries, ", "), p.describeClones())
	risk := pgformat.DescribeUnverifiedLinks(plan.Parameters[fsm.ClusterScope].Values)
	if risk != "" && p.state.Cluster.Settings.Citus {
		text += " " + risk + "."
	}
	return text
}

func (p *procedure) describeClones() string {
	if len(p.Clones) == 0 {
		return ""
	}
	return fmt.Sprintf(" The data of %s will be set aside and cloned.", strings.Join(p.Clones, ", "))
}

// listKeptMembers returns the members of a group that are not cloned.
func (p *procedure) listKeptMembers(id fsm.GroupID) takeover.Surveys {
	return p.hosts.InGroup(id).Select(func(s takeover.Survey) bool { return !slices.Contains(p.Clones, s.Node.Name) })
}

// createRoles creates Matriarch's roles on each primary, and waits until the standbys have replayed them.
func (p *procedure) createRoles(ctx context.Context, plan fsm.TakeoverPlan) error {
	p.Notifyf("creating Matriarch's roles")
	return callEach(plan.Groups, func(_ int, g fsm.TakeoverGroup) error {
		primary := p.hosts.Find(g.Primary.Node)
		if err := p.runStep(ctx, takeover.CreateRoles, primary); err != nil {
			return err
		}
		after, err := p.survey(ctx, takeover.SurveyRequest{}, primary.Node)
		if err != nil {
			return err
		}
		return p.awaitHosts(ctx, func(s takeover.Survey) error {
			return errorUnless(s.Server.LSN >= after[0].Server.LSN, "standby %s has not replayed Matriarch's roles",
				s.Node.Name)
		}, p.listKeptMembers(g.Primary.Group)...)
	})
}

// pausePatroni pauses all groups, and checks the hosts again. If that fails while every Patroni still runs, it resumes
// the groups.
func (p *procedure) pausePatroni(ctx context.Context) error {
	p.Notifyf("pausing Patroni")
	before := p.hosts
	err := p.enterPauseStates(ctx, patroni.PauseRequested, patroni.PauseConfirmed)
	if err == nil {
		_, err = p.buildPlan(ctx)
	}
	if err == nil || slices.ContainsFunc(before, func(s takeover.Survey) bool {
		return s.Phase != takeover.StandingBy
	}) {
		return err
	}
	p.hosts = before
	if resumeErr := p.sendPauseState(ctx, patroni.Resumed); resumeErr != nil {
		return errors.Join(err, resumeErr)
	}
	return errors.Join(fmt.Errorf("%w; Patroni was resumed, and still manages the cluster", err),
		p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverPrepared}))
}

// adoptServers adopts all primaries, and then the standbys. It returns once the cluster can fail over.
func (p *procedure) adoptServers(ctx context.Context) (err error) {
	p.hosts, err = p.survey(ctx, takeover.SurveyRequest{}, p.state.Servers()...)
	if err != nil {
		return err
	}
	primaries := p.hosts.Select(func(s takeover.Survey) bool {
		return p.state.Groups[s.Node.Group].LastHolder == s.Node.ID
	})
	if err := p.runStep(ctx, takeover.AdoptServer, primaries...); err != nil {
		return err
	}
	err = callEach(p.state.GroupIDs(), func(_ int, id fsm.GroupID) error {
		forGroup := *p // Each goroutine refreshes its own state.
		return forGroup.adoptGroup(ctx, id)
	})
	if err != nil {
		return err
	}
	return p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverBegun})
}

func (p *procedure) adoptGroup(ctx context.Context, id fsm.GroupID) error {
	primary, err := p.awaitPrimary(ctx, id)
	if err != nil {
		return err
	}
	p.Notifyf("adopted the primary %s", primary.Name)
	kept := p.listKeptMembers(id)
	for _, standby := range kept.Select(func(s takeover.Survey) bool { return s.Node.ID != primary.ID }) {
		if err := p.adoptStandby(ctx, standby, primary); err != nil {
			return err
		}
		p.Notifyf("adopted the standby %s", standby.Node.Name)
	}
	clones := p.hosts.InGroup(id).Select(func(s takeover.Survey) bool { return slices.Contains(p.Clones, s.Node.Name) })
	if err := p.runStep(ctx, takeover.CloneServer, clones...); err != nil {
		return err
	}
	if err := p.runStep(ctx, takeover.DropPatroniSlots, kept...); err != nil {
		return err
	}
	return p.awaitState(ctx, func(view.Status) error {
		g := p.state.Groups[id]
		return errorUnless(g.InheritedSync == nil && !g.Sync.IsJoint(),
			"%s has not confirmed its synchronous standbys, which needs a checkpoint:"+
				"\nHINT: see 'matriarch explain %[1]s'", primary.Name)
	})
}

// awaitPrimary waits until a group's primary holds the lease, and has a slot for each standby.
func (p *procedure) awaitPrimary(ctx context.Context, id fsm.GroupID) (primary fsm.Node, err error) {
	err = p.awaitState(ctx, func(view.Status) error {
		var isOpen bool
		primary, isOpen = p.state.Primary(id)
		return errorUnless(isOpen && primary.Report.Open,
			"the primary %s has not been adopted:\nHINT: see 'matriarch explain %[1]s'",
			p.state.Name(p.state.Groups[id].LastHolder))
	})
	if err != nil {
		return primary, err
	}
	return primary, p.awaitHosts(ctx, func(s takeover.Survey) error {
		own := slices.DeleteFunc(s.Server.Slots, func(name string) bool {
			return !isMatriarchSlot(name) || name == pgformat.RetentionSlot
		})
		return errorUnless(len(own) >= len(p.state.Members(id))-1, "%s has not created the standbys' slots:"+
			"\nHINT: see 'matriarch explain %[1]s'", primary.Name)
	}, p.hosts.Find(primary.ID))
}

// adoptStandby proves a standby's history, and waits until the standby streams under Matriarch.
func (p *procedure) adoptStandby(ctx context.Context, standby takeover.Survey, primary fsm.Node) error {
	id, name := standby.Node.ID, standby.Node.Name
	if standby.Phase != takeover.Managed {
		err := p.retry(ctx, func() error {
			members, err := p.survey(ctx, takeover.SurveyRequest{}, p.state.Members(primary.Group)...)
			if err != nil {
				return err
			}
			return members.ProveHistory(members.Find(id), members.Find(primary.ID))
		})
		if err != nil {
			return message.Errorf("%w:\nHINT: repair the standby, or replace its data with --clone %s", err, name)
		}
		if err := p.runStep(ctx, takeover.AdoptServer, standby); err != nil {
			return err
		}
	}
	return p.awaitState(ctx, func(view.Status) error {
		return errorUnless(p.state.Nodes[id].Report.StreamsIn(p.state.Groups[primary.Group].Epoch),
			"standby %s is not streaming under Matriarch:\nHINT: see 'matriarch explain %[1]s'", name)
	})
}
