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
)

// Undo gives the running servers back to Patroni. It returns Patroni's names of the members that Matriarch started,
// the standbys first. These servers depend on the sentinel and the state directory until Patroni restarts them.
func Undo(ctx context.Context, r *ops.Runner, st view.Status, o Options) (toRestart []string, err error) {
	p, err := newProcedure(ctx, r, st, o)
	if err != nil {
		return nil, err
	}
	if err := p.surveyForUndo(ctx); err != nil {
		return nil, err
	}
	if p.stage() == fsm.TakeoverUndone {
		err = p.Confirmf("Patroni will be started on every host that the undo has missed.")
	} else {
		err = p.beginUndo(ctx)
	}
	if err != nil {
		return nil, err
	}
	if p.stage() == fsm.TakeoverUndoing {
		err = p.returnServers(ctx)
	}
	if err == nil {
		err = p.returnSkippedHosts(ctx)
	}
	if err != nil {
		return nil, message.Errorf("%w;\nDETAIL: the undo is incomplete;"+
			"\nHINT: remove the cause, and repeat this command", err)
	}
	for _, id := range p.listLostNodes() {
		p.Notifyf("Warning: %s did not answer. If its host comes back, repeat this command.", p.state.Name(id))
	}
	for _, host := range p.hosts {
		if host.Server.UsesStateDir && host.Server.IsPrimary {
			toRestart = append(toRestart, host.Member)
		} else if host.Server.UsesStateDir {
			toRestart = slices.Insert(toRestart, 0, host.Member)
		}
	}
	return toRestart, nil
}

// beginUndo checks the preconditions, asks for confirmation, and enters the stage fsm.TakeoverUndoing.
func (p *procedure) beginUndo(ctx context.Context) error {
	move := fsm.TakeoverMove{From: p.stage(), To: fsm.TakeoverUndoing, Lost: p.listLostNodes()}
	hasMemberEntries, err := p.checkStore(ctx)
	if p.stage() != fsm.TakeoverUndoing {
		err = errlist.Join(err, p.checkServers(), ops.AsError(p.state.Simulate(p.Now(), move)))
	}
	successors, successorErr := p.checkSuccessors(ctx)
	if err := refuseIfError(errlist.Join(err, successorErr)); err != nil {
		return err
	}
	p.warnOfLostChanges()
	p.warnOfUnmanagedSlots()
	err = p.Confirmf("Patroni will manage cluster %s, and Matriarch will no longer do so. No server restarts.%s",
		p.state.Cluster.Takeover.Scope, successors)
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
		if err := p.awaitMemberExpiry(ctx); err != nil {
			return err
		}
	}
	p.hasBegunUndo = true
	return p.enterStage(ctx, move)
}

func (p *procedure) awaitMemberExpiry(ctx context.Context) error {
	p.Notifyf("waiting until the stopped members have expired from Patroni's store, for up to its ttl")
	return p.retry(ctx, func() error {
		hasMemberEntries, err := p.checkStore(ctx)
		return errors.Join(err,
			errorUnless(!hasMemberEntries, "Patroni's store still lists members:\nHINT: stop every Patroni"))
	})
}

// findPrimaryToReturn returns a group's primary. The boolean is false if the primary is lost, if it failed before
// Matriarch adopted it, or if a Patroni that is not paused manages it.
func (p *procedure) findPrimaryToReturn(id fsm.GroupID) (takeover.Survey, bool) {
	g, members := p.state.Groups[id], p.hosts.InGroup(id)
	if slices.ContainsFunc(members, func(s takeover.Survey) bool {
		return s.Server.IsPrimary && runsResumedPatroni(s)
	}) {
		return takeover.Survey{}, false
	}
	for _, s := range members {
		if g.HasHadLease() && g.PrimaryForPatroni() == s.Node.ID ||
			!g.HasHadLease() && s.WasPrimaryAtHandover && s.Server.IsPrimary {
			return s, true
		}
	}
	return takeover.Survey{}, false
}

// checkStore returns an error unless each group whose primary runs without Patroni is still paused in Patroni's store.
// A Patroni that is not paused would trust the store's outdated leader and synchronous standbys.
func (p *procedure) checkStore(ctx context.Context) (hasMemberEntries bool, _ error) {
	var readers []fsm.Node
	for _, id := range p.state.GroupIDs() {
		if host, isFound := p.findPrimaryToReturn(id); isFound && !runsPatroni(host) {
			readers = append(readers, host.Node)
		} else if standbys := p.hosts.InGroup(id); p.needsSuccessor(id) && len(standbys) > 0 &&
			!runsPatroni(standbys[0]) {
			readers = append(readers, standbys[0].Node)
		}
	}
	surveys, err := p.survey(ctx, takeover.SurveyRequest{WithStore: true}, readers...)
	if err != nil { // Some versions of patronictl fail on an empty store.
		return false, message.Errorf("%w;\nHINT: if the store was resumed or emptied, see 'matriarch runbook takeover'",
			err)
	}
	for _, s := range surveys {
		hasMemberEntries = hasMemberEntries || s.Store.MemberCount > 0
		err = errlist.Join(err,
			errorUnless(s.Store.IsPaused, "Patroni's store was resumed or emptied for the group of %s, so Patroni "+
				"could promote the wrong server:"+
				"\nHINT: see 'matriarch runbook takeover'", s.Node.Name))
	}
	return hasMemberEntries, err
}

// checkServers returns an error unless Patroni would find running primaries with streaming standbys.
func (p *procedure) checkServers() error {
	var errs []error
	for _, host := range p.hosts {
		g := p.state.Groups[host.Node.Group]
		errs = append(errs, errorUnless(!host.LocksOutStandbys, "the access rules of %s no longer admit Patroni's "+
			"replication role:"+
			"\nHINT: add its line again with 'matriarch config set --add-hba'", host.Node.Name))
		errs = append(errs, errorUnless(!host.BlocksSlotSync, "the copies of failover slots on %s would retain WAL "+
			"forever: admit Patroni's replication role to the database postgres with 'matriarch config set --add-hba'",
			host.Node.Name))
		switch {
		case !g.HasHolder() || p.needsSuccessor(g.ID):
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
	return errlist.Join(errs...)
}

// warnOfLostChanges names what operators have changed under Matriarch, and Patroni does not get.
func (p *procedure) warnOfLostChanges() {
	hostsOf := map[string][]string{}
	for _, host := range p.hosts {
		for _, change := range host.LostChanges {
			hostsOf[change] = append(hostsOf[change], host.Node.Name)
		}
	}
	for _, change := range slices.Sorted(maps.Keys(hostsOf)) {
		p.Notifyf("Warning: Patroni does not get your change of %s (on %s).", change,
			strings.Join(hostsOf[change], ", "))
	}
	if slices.ContainsFunc(p.state.Servers(), func(n fsm.Node) bool { return len(n.Proxy.Sources) > 0 }) {
		p.Notifyf("Warning: Matriarch's proxy cannot follow Patroni, so it ends its sessions and refuses new ones;" +
			"\nHINT: first send its clients to your load balancer, or to the servers.")
	}
	if p.state.Cluster.Settings.Backups.Tool != "" {
		p.Notifyf("Warning: Matriarch's backups end. Enable your own backup jobs again after the undo.")
	}
	if databases := p.state.Cluster.Settings.Databases; p.state.Cluster.Settings.Citus && len(databases) > 1 {
		p.Notifyf("Warning: after a change of primary, Patroni updates pg_dist_node only in its citus.database, but "+
			"these databases have Citus: %s.", message.ListAll(databases))
	}
}

// dropFormerSlotsSQL drops the failover slots that a standby has kept from its time as primary. PostgreSQL can
// then copy the new primary's slots of the same names. The statement does nothing on a primary.
const dropFormerSlotsSQL = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots " +
	"WHERE failover AND NOT synced AND pg_is_in_recovery();"

// warnOfUnmanagedSlots names the slots that Patroni will not look after, and says what the operator must do instead.
func (p *procedure) warnOfUnmanagedSlots() {
	for _, id := range p.state.GroupIDs() {
		g, label := p.state.Groups[id], p.state.Label(id)
		for _, slot := range g.OtherSlots {
			p.Notifyf("Warning: Patroni may drop logical slot %s%s, unless its ignore_slots matches it;"+
				"\nHINT: to keep the slot, first run 'matriarch slots add %s%s'.",
				slot.Name, label.Of(), slot.Name, label.Flag())
		}
		for _, slot := range g.ListSlots() {
			if slot.Failover {
				p.Notifyf("Warning: Patroni does not manage slot %s%s, which has the flag failover. After each "+
					"change of primary, the slot retains WAL on the former primary until you run this there: %s",
					slot.Name, label.Of(), dropFormerSlotsSQL)
			}
		}
	}
}

// returnServers starts every Patroni, and then resumes all groups. The coordinator comes last, because its Patroni
// writes pg_dist_node according to the workers' entries in the store.
func (p *procedure) returnServers(ctx context.Context) error {
	for _, host := range p.hosts { // Concurrent edits of Patroni's store would fail.
		if err := p.runStep(ctx, takeover.TransferChanges, host); err != nil {
			return err
		}
	}
	if err := p.refreshSurveys(ctx); err != nil { // A failover may have come before the undo.
		return err
	}
	for _, id := range p.state.GroupIDs() {
		if err := p.replaceLostPrimary(ctx, id); err != nil {
			return err
		}
	}
	primaries := p.hosts.Select(func(s takeover.Survey) bool { return s.Server.IsPrimary && !p.isDetached(s) })
	if err := p.runStep(ctx, takeover.ReturnCitus, primaries...); err != nil {
		return err
	}
	p.awaitReconnectingStandbys(ctx)
	workers := p.state.GroupIDs()[1:]
	for _, groups := range [][]fsm.GroupID{workers, {0}} {
		if err := callEach(groups, func(_ int, id fsm.GroupID) error { return p.returnGroup(ctx, id) }); err != nil {
			return err
		}
	}
	if err := p.refreshSurveys(ctx); err != nil {
		return err
	}
	coordinator := p.hosts.InGroup(0).Select(func(s takeover.Survey) bool {
		return s.Server.IsPrimary && runsPatroni(s) && s.Patroni.IsVersion3()
	})
	if p.state.Cluster.Settings.Citus && len(coordinator) > 0 {
		err := p.retry(ctx, func() error { return p.runStep(ctx, takeover.RemoveSecondaries, primaries...) })
		if err != nil {
			return err
		}
	}
	// A prepared takeover has never paused Patroni, so it keeps an operator's pause.
	if p.state.Cluster.Takeover.UndoneFrom != fsm.TakeoverPrepared {
		p.Notifyf("resuming Patroni")
		if err := p.enterPauseStates(ctx, patroni.Resumed); err != nil {
			return err
		}
		if err := p.awaitLeaders(ctx); err != nil {
			return err
		}
	}
	if err := p.unpinSyncAndRemoveAccess(ctx, p.hosts.Select(func(s takeover.Survey) bool {
		return s.ServerError == ""
	})); err != nil {
		return err
	}
	return p.enterStage(ctx, fsm.TakeoverMove{To: fsm.TakeoverUndone})
}

// unpinSyncAndRemoveAccess removes Matriarch's settings, slots and logins from servers that Patroni manages again.
func (p *procedure) unpinSyncAndRemoveAccess(ctx context.Context, hosts takeover.Surveys) error {
	// A value is still pinned if an earlier attempt was interrupted, and the group was resumed or lost its primary.
	pinned := hosts.Select(func(s takeover.Survey) bool { return s.IsSyncPinned })
	if err := p.retry(ctx, func() error { return p.runStep(ctx, takeover.UnpinSync, pinned...) }); err != nil {
		return err
	}
	return p.retry(ctx, func() error { return p.runStep(ctx, takeover.RemoveAccess, hosts...) })
}

// returnGroup starts the paused Patroni processes of one group, the primary's first. That Patroni takes the leader lock
// and sees no other member, so it replaces the outdated synchronous standbys in the store.
func (p *procedure) returnGroup(ctx context.Context, id fsm.GroupID) error {
	g := p.state.Groups[id]
	// The function returnSkippedHosts handles the detached hosts.
	members := p.hosts.InGroup(id).Select(func(s takeover.Survey) bool { return !p.isDetached(s) })
	primary, isFound := p.findPrimaryToReturn(id)
	if !isFound { // Patroni's leader and /sync keys are current, so the order of the starts does not matter.
		return p.runStep(ctx, takeover.StartPatroni, members...)
	}
	standbys := members.Select(func(s takeover.Survey) bool { return s.Node.ID != primary.Node.ID })
	for _, host := range append(takeover.Surveys{primary}, standbys...) {
		if err := p.runStep(ctx, takeover.StartPatroni, host); err != nil {
			return err
		}
		if !g.HasHadLease() && !host.Server.IsPrimary && host.Server.UpstreamHost == "" {
			continue // The standby had failed under Patroni.
		}
		err := p.awaitHosts(ctx, func(s takeover.Survey) error { return checkReturned(s, primary) }, host)
		if mayBeNewPrimary := g.Epoch.N > 1 || g.UndoSuccessor != ""; err == nil && mayBeNewPrimary &&
			host.Node.ID == primary.Node.ID {
			err = p.runStep(ctx, takeover.ResetSyncKey, host)
		}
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
			return takeover.MayBeSynchronous(s.Node) && (g.HasHadLease() || s.Server.UpstreamHost != "")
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
		return errorUnless(s.Server.IsPrimary, "PostgreSQL on %s is not running as a primary:"+
			"\nHINT: start it with pg_ctl", s.Node.Name)
	}
	return errorUnless(s.Server.UpstreamHost != "" && !isMatriarchSlot(s.Server.SlotName),
		"standby %s is not streaming with Patroni's settings:\nHINT: see Patroni's log", s.Node.Name)
}
