package takeoverops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/objection"
	"matriarch/internal/ops"
	"matriarch/internal/patroni"
	"matriarch/internal/takeover"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

// Undo gives the running servers back to Patroni. It returns Patroni's names of the members that Matriarch started.
// These servers depend on the sentinel and the state directory until Patroni restarts them.
func Undo(ctx context.Context, r *ops.Runner, st view.Status, o Options) (toRestart []string, err error) {
	p, err := newProcedure(ctx, r, st, o)
	if err != nil {
		return nil, err
	}
	var unreachable error
	p.hosts, unreachable = p.survey(ctx, takeover.SurveyRequest{}, p.state.Servers()...)
	for _, host := range p.hosts {
		if host.Server.UsesStateDir {
			toRestart = append(toRestart, host.Member)
		}
	}
	if p.stage() == fsm.TakeoverUndone {
		return toRestart, unreachable
	}
	if err := p.checkUnreachableNodes(); err != nil {
		return nil, refuseIfError(objection.Join(unreachable, err))
	}
	if err := p.beginUndo(ctx); err != nil {
		return nil, err
	}
	if err := p.checkUnreachableNodes(); err != nil { // A lease may have been granted meanwhile.
		return nil, err
	}
	if err := objection.Join(p.returnServers(ctx), unreachable); err != nil {
		return nil, fmt.Errorf("%w\nThe undo is incomplete: remove the cause, and repeat this command", err)
	}
	return toRestart, p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverUndone})
}

// checkUnreachableNodes returns an error unless Patroni can safely resume without the nodes that gave no survey. Once a
// group has had a lease, Patroni's store may name the wrong leader and the wrong synchronous standbys. Before that, a
// missing node may run a primary that nothing would stop.
func (p *procedure) checkUnreachableNodes() error {
	var errs []error
	for _, name := range p.Fenced {
		_, exists := p.state.NodeByName(name)
		errs = append(errs, errorUnless(exists, "--fenced %s does not name a node", name))
	}
	for _, n := range p.state.Servers() {
		switch s := p.hosts.Find(n.ID); {
		case cmp.Or(p.state.Cluster.Takeover.UndoneFrom, p.stage()) == fsm.TakeoverPrepared:
		case s.WasPrimaryAtHandover && s.ServerError != "" && !s.IsServerStopped:
			errs = append(errs, fmt.Errorf("%s: %s", n.Name, s.ServerError))
		case s.Node.ID != "":
		case !p.state.Groups[n.Group].Epoch.IsZero():
			errs = append(errs,
				fmt.Errorf("%s is needed, even with --fenced, because Matriarch has adopted its primary: start every "+
					"node, or see 'matriarch runbook takeover'", n.Name))
		case !slices.Contains(p.Fenced, n.Name):
			errs = append(errs, fmt.Errorf("PostgreSQL on %s may still accept writes: start that node, or make sure "+
				"that its server is stopped and add --fenced %[1]s", n.Name))
		}
	}
	return objection.Join(errs...)
}

func (p *procedure) beginUndo(ctx context.Context) error {
	hasMemberEntries, err := p.checkStore(ctx)
	if p.stage() != fsm.TakeoverUndoing {
		err = objection.Join(err, p.checkServers(),
			ops.AsError(p.state.Simulate(p.Now(), fsm.TakeoverMove{From: p.stage(), To: fsm.TakeoverUndoing})))
	}
	if err != nil {
		return refuseIfError(err)
	}
	if lost := p.listChangesSinceTakeover(); len(lost) > 0 {
		p.Notifyf("Warning: Patroni does not get these changes: %s.", strings.Join(lost, ", "))
	}
	err = p.Confirmf("Patroni will manage cluster %s, and Matriarch will no longer do so. No server restarts.",
		p.state.Cluster.Takeover.Scope)
	if err != nil || p.stage() == fsm.TakeoverUndoing {
		return err
	}
	// An interrupted begin may have stopped only some members of a group.
	stillRunning := p.hosts.Select(func(s takeover.Survey) bool {
		primary, isFound := p.findPrimaryToReturn(s.Node.Group)
		return isFound && !runsPatroni(primary) && runsPatroni(s) && p.stage() == fsm.TakeoverStopping
	})
	forRunning := *p
	forRunning.hosts = stillRunning
	if err := forRunning.enterPauseStates(ctx, patroni.PauseRequested, patroni.PauseConfirmed); err != nil {
		return err
	}
	if err := p.runStep(ctx, takeover.StopPatroni, stillRunning...); err != nil {
		return err
	}
	if hasMemberEntries {
		p.Notifyf("waiting until the stopped members have expired from Patroni's store")
		err = p.retry(ctx, func() error {
			hasMemberEntries, err := p.checkStore(ctx)
			return errors.Join(err,
				errorUnless(!hasMemberEntries, "Patroni's store still lists members: stop every Patroni"))
		})
		if err != nil {
			return err
		}
	}
	return p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverUndoing})
}

// findPrimaryToReturn returns a group's primary. The boolean is false if the takeover never stopped that host's
// Patroni, or if the primary failed before Matriarch adopted it.
func (p *procedure) findPrimaryToReturn(id fsm.GroupID) (takeover.Survey, bool) {
	g := p.state.Groups[id]
	for _, s := range p.hosts.InGroup(id) {
		if g.Lease.Holder == s.Node.ID || !g.HasHolder() && s.WasPrimaryAtHandover && s.Server.IsPrimary {
			return s, true
		}
	}
	return takeover.Survey{}, false
}

// checkStore returns an error unless each group whose primary runs without Patroni is still paused in Patroni's store.
// A Patroni that is not paused would trust the store's outdated leader and synchronous standbys.
func (p *procedure) checkStore(ctx context.Context) (hasMemberEntries bool, _ error) {
	var primaries []fsm.Node
	for _, id := range p.state.GroupIDs() {
		if host, isFound := p.findPrimaryToReturn(id); isFound && !runsPatroni(host) {
			primaries = append(primaries, host.Node)
		}
	}
	surveys, err := p.survey(ctx, takeover.SurveyRequest{WithStore: true}, primaries...)
	if err != nil { // Some versions of patronictl fail on an empty store.
		return false, fmt.Errorf("%w; if the store was resumed or emptied, see 'matriarch runbook takeover'", err)
	}
	for _, s := range surveys {
		hasMemberEntries = hasMemberEntries || s.Store.MemberCount > 0
		err = objection.Join(err,
			errorUnless(s.Store.IsPaused, "Patroni's store was resumed or emptied for the group of "+
				"%s, so Patroni could promote the wrong server: see 'matriarch runbook takeover'", s.Node.Name))
	}
	return hasMemberEntries, err
}

// checkServers returns an error unless Patroni would find running primaries with streaming standbys.
func (p *procedure) checkServers() error {
	var errs []error
	for _, host := range p.hosts {
		g := p.state.Groups[host.Node.Group]
		switch {
		case !g.HasHolder():
		case host.ServerError != "":
			errs = append(errs, fmt.Errorf("%s: %s", host.Node.Name, host.ServerError))
		case g.Lease.Holder != host.Node.ID:
			errs = append(errs, p.hosts.ProveHistory(host, p.hosts.Find(g.Lease.Holder)))
		default:
			needed := p.hosts.InGroup(g.ID).Select(func(s takeover.Survey) bool {
				return s.Node.ID != host.Node.ID && !slices.Contains(host.Server.Slots, patroni.SlotName(s.Member))
			})
			errs = append(errs,
				errorUnless(host.Server.FreeSlots >= len(needed), "max_replication_slots on %s is too low, "+
					"because each standby briefly has two slots", host.Node.Name))
		}
	}
	return objection.Join(errs...)
}

// listChangesSinceTakeover names the settings, parameters and slots that operators have changed under Matriarch.
func (p *procedure) listChangesSinceTakeover() []string {
	changes := slices.Collect(maps.Keys(p.state.Authors))
	parameters := p.state.Cluster.Parameters
	before, isKnown := parameters.ScopesAt(p.state.Cluster.Takeover.Revision)
	if !isKnown {
		before, changes = parameters.Scopes, append(changes, "all changes of parameters and access rules")
	}
	for _, scope := range slices.AppendSeq(slices.Collect(maps.Keys(before)), maps.Keys(parameters.Scopes)) {
		changes = append(changes, fsm.ChangedParameters(before[scope], parameters.Scopes[scope])...)
	}
	for _, host := range p.hosts {
		for _, slot := range p.state.Groups[host.Node.Group].Slots {
			isInPatroni := slices.ContainsFunc(host.Policy.Slots, func(s fsm.Slot) bool { return s.Name == slot.Name })
			if !isInPatroni && !slot.Dropped {
				changes = append(changes, "slot "+slot.Name+" (Patroni will drop it)")
			}
		}
	}
	slices.Sort(changes)
	return slices.Compact(changes)
}

// returnServers starts every Patroni, and then resumes all groups. The coordinator comes last, because its Patroni
// writes pg_dist_node according to the workers' entries in the store.
func (p *procedure) returnServers(ctx context.Context) error {
	workers := p.state.GroupIDs()[1:]
	for _, groups := range [][]fsm.GroupID{workers, {0}} {
		if err := callEach(groups, func(_ int, id fsm.GroupID) error { return p.returnGroup(ctx, id) }); err != nil {
			return err
		}
	}
	var nodes []fsm.Node
	for _, host := range p.hosts {
		nodes = append(nodes, host.Node)
	}
	var err error
	if p.hosts, err = p.survey(ctx, takeover.SurveyRequest{}, nodes...); err != nil {
		return err
	}
	coordinator := p.hosts.InGroup(0).Select(func(s takeover.Survey) bool {
		return s.Server.IsPrimary && runsPatroni(s) && !s.Patroni.ManagesCitusSecondaries()
	})
	if p.state.Cluster.Settings.Citus {
		if err := p.runStep(ctx, takeover.RemoveSecondaries, coordinator...); err != nil {
			return err
		}
	}
	// A prepared takeover has never paused Patroni, so it keeps an operator's pause.
	if p.state.Cluster.Takeover.UndoneFrom != fsm.TakeoverPrepared {
		p.Notifyf("resuming Patroni")
		if err := p.enterPauseStates(ctx, patroni.Resumed); err != nil {
			return err
		}
	}
	// A value is still pinned if an earlier attempt was interrupted, and the group was resumed or lost its primary.
	pinned := p.hosts.Select(func(s takeover.Survey) bool { return s.IsSyncPinned })
	if err := p.retry(ctx, func() error { return p.runStep(ctx, takeover.UnpinSync, pinned...) }); err != nil {
		return err
	}
	return p.runStep(ctx, takeover.RemoveAccess,
		p.hosts.Select(func(s takeover.Survey) bool { return s.ServerError == "" })...)
}

// returnGroup starts the paused Patroni processes of one group, the primary's first. That Patroni takes the leader lock
// and sees no other member, so it replaces the outdated synchronous standbys in the store.
func (p *procedure) returnGroup(ctx context.Context, id fsm.GroupID) error {
	g, members := p.state.Groups[id], p.hosts.InGroup(id)
	primary, isFound := p.findPrimaryToReturn(id)
	if !isFound { // The store is still correct.
		return p.runStep(ctx, takeover.StartPatroni, members...)
	}
	if !slices.ContainsFunc(members, func(s takeover.Survey) bool { return s.Patroni == nil || s.Patroni.IsPaused }) {
		return nil // An earlier attempt has resumed the group.
	}
	standbys := members.Select(func(s takeover.Survey) bool { return s.Node.ID != primary.Node.ID })
	for _, host := range append(takeover.Surveys{primary}, standbys...) {
		if err := p.runStep(ctx, takeover.StartPatroni, host); err != nil {
			return err
		}
		if !g.HasHolder() && !host.Server.IsPrimary && host.Server.UpstreamHost == "" {
			continue // The standby had failed under Patroni.
		}
		err := p.awaitHosts(ctx, func(s takeover.Survey) error { return checkReturned(s, primary) }, host)
		if err != nil {
			return err
		}
		p.Notifyf("started Patroni on %s", host.Node.Name)
	}
	if err := p.runStep(ctx, takeover.UnpinSync, primary); err != nil {
		return err
	}
	isSynchronous := primary.Policy.NewGroup().Mode != fsm.Off &&
		slices.ContainsFunc(standbys, func(s takeover.Survey) bool {
			return takeover.MayBeSynchronous(s.Node) && (g.HasHolder() || s.Server.UpstreamHost != "")
		})
	return p.awaitHosts(ctx, func(s takeover.Survey) error {
		if err := checkReturned(s, primary); err != nil || !isSynchronous {
			return err
		}
		return errorUnless(s.Server.SyncNames != "" &&
			slices.ContainsFunc(s.Patroni.Members, patroni.Member.IsSynchronous),
			"Patroni on %s has not chosen a synchronous standby", s.Node.Name)
	}, primary)
}

// checkReturned returns an error unless a host's Patroni agrees about the primary, and has configured its server.
func checkReturned(s, primary takeover.Survey) error {
	switch {
	case s.Patroni == nil || s.Patroni.Leader() != primary.Member:
		return fmt.Errorf("the Patroni on %s does not name %s as its leader", s.Node.Name, primary.Member)
	case s.Node.ID == primary.Node.ID:
		return errorUnless(s.Server.IsPrimary, "PostgreSQL on %s is not running as a primary: start it with pg_ctl",
			s.Node.Name)
	}
	return errorUnless(s.Server.UpstreamHost != "" && !strings.HasPrefix(s.Server.SlotName, pgconf.SlotPrefix),
		"standby %s is not streaming with Patroni's settings: see Patroni's log", s.Node.Name)
}
