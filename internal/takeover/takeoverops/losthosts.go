package takeoverops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/takeover"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
)

// surveyForUndo surveys all database nodes. A node that does not answer may run a primary that nothing would stop, so
// the operator must have named it as fenced.
func (p *procedure) surveyForUndo(ctx context.Context) error {
	for _, name := range p.Fenced {
		if n, exists := p.state.NodeByName(name); !exists || n.IsArbiter() {
			return ops.BadOptionf("--fenced %s does not name a database node", name)
		}
	}
	var surveyErr error
	p.hosts, surveyErr = p.survey(ctx, takeover.SurveyRequest{}, p.state.Servers()...)
	// A node that refuses is not lost.
	if slices.ContainsFunc(append(errlist.Split(surveyErr), surveyErr), isRefusal) {
		return refuseIfError(surveyErr)
	}
	if p.stage() == fsm.TakeoverUndone ||
		cmp.Or(p.state.Cluster.Takeover.UndoneFrom, p.stage()) == fsm.TakeoverPrepared {
		return nil // Patroni manages failover, so no host needs fencing.
	}
	var errs []error
	for _, n := range p.state.Servers() {
		switch s, g := p.hosts.Find(n.ID), p.state.Groups[n.Group]; {
		case s.WasPrimaryAtHandover && s.ServerError != "" && !s.IsServerStopped:
			errs = append(errs, fmt.Errorf("%s: %s", n.Name, s.ServerError))
		case s.Server.IsPrimary && g.HasHadLease() && n.ID != g.PrimaryForPatroni() && !runsResumedPatroni(s):
			errs = append(errs, message.Errorf("%s accepts writes, but the undo expects the primary %s:"+
				"\nHINT: see 'matriarch runbook takeover'", n.Name,
				p.state.Name(g.PrimaryForPatroni())))
		case s.Node.ID == "" && !slices.Contains(p.Fenced, n.Name):
			errs = append(errs, message.Errorf("PostgreSQL on %s may still accept writes:"+
				"\nHINT: start that node, or make sure that its host is powered off and add --fenced %[1]s", n.Name))
		}
	}
	if len(errs) == 0 {
		return nil
	}
	return refuseIfError(errlist.Join(surveyErr, errlist.Join(errs...)))
}

func isRefusal(err error) bool {
	answer, isAnswer := errors.AsType[*transport.Error](err)
	return isAnswer && answer.Code == transport.CodeRefused
}

// listLostNodes returns the database nodes that gave no survey.
func (p *procedure) listLostNodes() (lost []fsm.NodeID) {
	for _, n := range p.state.Servers() {
		if p.hosts.Find(n.ID).Node.ID == "" {
			lost = append(lost, n.ID)
		}
	}
	return lost
}

func runsResumedPatroni(s takeover.Survey) bool { return runsPatroni(s) && !s.Patroni.IsPaused }

// needsSuccessor reports whether the undo must promote a standby of a group. Once a group has had a lease, Patroni's
// store may name the wrong synchronous standbys, so the choice cannot be left to Patroni.
func (p *procedure) needsSuccessor(id fsm.GroupID) bool {
	g := p.state.Groups[id]
	return g.HasHadLease() && slices.Contains(p.listLostNodes(), g.PrimaryForPatroni()) &&
		!slices.ContainsFunc(p.hosts.InGroup(id), runsResumedPatroni)
}

// listCandidates returns the members that answer, except the former primary, whose WAL may have diverged.
func (p *procedure) listCandidates(id fsm.GroupID) takeover.Surveys {
	former := p.state.Groups[id].LastHolder
	return p.hosts.InGroup(id).Select(func(s takeover.Survey) bool { return s.Node.ID != former })
}

// chooseSuccessor waits until the standbys of a lost primary have replayed their WAL, and returns the best one.
func (p *procedure) chooseSuccessor(ctx context.Context, id fsm.GroupID) (successor takeover.Survey, _ error) {
	err := p.retry(ctx, func() (err error) {
		err = p.refreshSurveys(ctx)
		if err == nil {
			successor, err = p.listCandidates(id).ChooseSuccessor()
		}
		return err
	})
	if err != nil {
		return successor, fmt.Errorf("cannot replace the primary %s: %w (see 'matriarch runbook takeover')",
			p.state.Name(p.state.Groups[id].LastHolder), err)
	}
	return successor, nil
}

// checkDataLoss reports whether the successor of a lost primary may miss commits. That is an error, unless the operator
// has accepted it.
func (p *procedure) checkDataLoss(id fsm.GroupID) (mayLoseCommits bool, _ error) {
	g := p.state.Groups[id]
	if p.hosts.Find(g.UndoSuccessor).Node.ID != "" { // The recorded successor has not replaced the primary yet.
		g.UndoSuccessor = ""
	}
	if p.hasBegunUndo { // The primary was lost before the maintenance mode of the undo began.
		g.Maintenance = nil
	}
	mayLoseCommits = !p.listCandidates(id).HaveAllCommits(p.state, g)
	return mayLoseCommits, errorUnless(!mayLoseCommits || p.AcceptDataLoss, "%s may have acknowledged commits that "+
		"no remaining standby has:"+
		"\nHINT: start the lost hosts, or add --accept-data-loss (see 'matriarch runbook takeover')",
		p.state.Name(g.PrimaryForPatroni()))
}

// checkSuccessors returns a sentence for each lost primary, or the reason why it cannot be replaced.
func (p *procedure) checkSuccessors(ctx context.Context) (string, error) {
	var text strings.Builder
	for _, id := range p.state.GroupIDs() {
		if !p.needsSuccessor(id) {
			continue
		}
		lost := p.state.Name(p.state.Groups[id].PrimaryForPatroni())
		if p.stage().ManagesAllServers() {
			return "", message.Errorf("the primary %s has not been replaced yet:\nHINT: see 'matriarch status'", lost)
		}
		mayLoseCommits, err := p.checkDataLoss(id)
		if err != nil {
			return "", err
		}
		p.Notifyf("comparing the WAL of the standbys of %s", lost)
		successor, err := p.chooseSuccessor(ctx, id)
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&text, " %s has the most WAL, and will replace the primary %s.", successor.Node.Name, lost)
		if mayLoseCommits {
			text.WriteString(" Acknowledged commits may be lost.")
		}
	}
	return text.String(), nil
}

// replaceLostPrimary promotes a standby if the primary of a group is lost. It records the successor first, so that no
// later attempt gives the former primary to Patroni.
func (p *procedure) replaceLostPrimary(ctx context.Context, id fsm.GroupID) error {
	if p.needsSuccessor(id) {
		if err := p.recordBestSuccessor(ctx, id); err != nil {
			return err
		}
	}
	return p.promoteSuccessor(ctx, p.state.Groups[id])
}

// recordBestSuccessor records the standby that has the most WAL, unless the recorded successor has as much.
func (p *procedure) recordBestSuccessor(ctx context.Context, id fsm.GroupID) error {
	best, err := p.chooseSuccessor(ctx, id)
	if err != nil {
		return err
	}
	c := fsm.TakeoverSuccessorSet{Lost: p.state.Groups[id].PrimaryForPatroni(), Successor: best.Node.ID, By: p.By}
	c.MayLoseCommits, err = p.checkDataLoss(id)
	if err != nil {
		return err
	}
	recorded := p.hosts.Find(p.state.Groups[id].UndoSuccessor)
	if recorded.Node.ID != "" && recorded.Server.LSN == best.Server.LSN {
		return nil
	}
	if err := p.Submit(ctx, c); err != nil {
		return err
	}
	p.Notifyf("recorded the successor %s", best.Node.Name)
	return p.awaitState(ctx, func(view.Status) error {
		return errorUnless(p.state.Groups[id].UndoSuccessor == best.Node.ID, "the successor was not recorded")
	})
}

// promoteSuccessor promotes the recorded successor, unless Patroni manages it as a primary already.
func (p *procedure) promoteSuccessor(ctx context.Context, g fsm.Group) error {
	members, successor := p.hosts.InGroup(g.ID), p.hosts.Find(g.UndoSuccessor)
	if successor.Node.ID == "" || successor.Server.IsPrimary && runsPatroni(successor) ||
		slices.ContainsFunc(members, runsResumedPatroni) {
		return nil
	}
	// The successor's Patroni must be the first to start: see returnGroup.
	if err := errors.Join(p.runStep(ctx, takeover.StopPatroni, members.Select(runsPatroni)...),
		p.refreshSurveys(ctx)); err != nil {
		return err
	}
	if err := p.awaitMemberExpiry(ctx); err != nil {
		return err
	}
	// The former primary may have run again since the successor was chosen.
	if !p.hosts.Find(g.UndoSuccessor).Server.IsPrimary {
		if err := p.recordBestSuccessor(ctx, g.ID); err != nil {
			return err
		}
		successor = p.hosts.Find(p.state.Groups[g.ID].UndoSuccessor)
	}
	if err := p.runStep(ctx, takeover.PromoteServer, successor); err != nil {
		return err
	}
	p.Notifyf("promoted %s", successor.Node.Name)
	return p.refreshSurveys(ctx)
}

// isDetached reports whether a host that Matriarch has managed is no working member of its group, usually because it
// was lost and has come back. After the choice of a successor, no standby streams, so only the former primary is
// treated as detached.
func (p *procedure) isDetached(s takeover.Survey) bool {
	g := p.state.Groups[s.Node.Group]
	switch {
	case !g.HasHadLease():
		return false
	case s.IsServerStopped:
		return true
	case g.UndoSuccessor != "":
		return s.Node.ID == g.LastHolder
	}
	return s.Phase == takeover.Managed && !s.Node.Report.Open && s.Server.UpstreamHost == ""
}

// reconnectTimeout is twice PostgreSQL's default wal_retrieve_retry_interval.
const reconnectTimeout = 10 * time.Second

// awaitReconnectingStandbys gives running standbys time to reconnect, and names those that remain detached.
func (p *procedure) awaitReconnectingStandbys(ctx context.Context) {
	isDisconnected := func(s takeover.Survey) bool {
		return p.isDetached(s) && !s.IsServerStopped && !s.Server.IsPrimary
	}
	_ = poll.Within(ctx, reconnectTimeout, func(ctx context.Context) (bool, error) {
		if !slices.ContainsFunc(p.hosts, isDisconnected) {
			return true, nil
		}
		return false, p.refreshSurveys(ctx)
	})
	for _, s := range p.hosts.Select(isDisconnected) {
		p.Notifyf("%s is not streaming, so Patroni will resume without this standby", s.Node.Name)
	}
}

// returnSkippedHosts completes the undo on the hosts that were lost, or whose servers were stopped. Patroni has been
// resumed by now, so it starts these servers as standbys.
func (p *procedure) returnSkippedHosts(ctx context.Context) error {
	if err := p.refreshSurveys(ctx); err != nil {
		return err
	}
	skipped := p.hosts.Select(func(s takeover.Survey) bool {
		// A host may have been lost just after its return. Without systemd, nothing else starts its Patroni again.
		return s.Phase != takeover.Returned || s.IsSyncPinned || s.IsServerStopped && !runsPatroni(s) ||
			s.WasManaged && slices.ContainsFunc(s.Server.Slots, isMatriarchSlot)
	})
	if err := p.runStep(ctx, takeover.StartPatroni, skipped...); err != nil {
		return err
	}
	skipped = skipped.Select(func(s takeover.Survey) bool { return s.WasManaged || s.IsSyncPinned })
	err := p.awaitHosts(ctx, func(s takeover.Survey) error {
		return errorUnless(s.Server.UpstreamHost != "" || runsPatroni(s) && s.Patroni.Leader() == s.Member,
			"Patroni manages %s, but its server is not streaming yet:\nHINT: see Patroni's log", s.Node.Name)
	}, skipped...)
	if err != nil {
		return err
	}
	return errors.Join(p.unpinSyncAndRemoveAccess(ctx, skipped), p.refreshSurveys(ctx))
}

func isMatriarchSlot(name string) bool { return strings.HasPrefix(name, pgformat.SlotPrefix) }

// awaitLeaders waits until Patroni has a running primary in every group, which may need a failover.
func (p *procedure) awaitLeaders(ctx context.Context) error {
	isLeader := func(s takeover.Survey) bool {
		return s.Server.IsPrimary && runsPatroni(s) && s.Patroni.Leader() == s.Member
	}
	for _, id := range p.state.GroupIDs() {
		if len(p.hosts.InGroup(id)) == 0 {
			p.Notifyf("%s has no primary, because all its hosts are lost", p.state.Label(id).String())
		}
	}
	return p.retry(ctx, func() error {
		err := p.refreshSurveys(ctx)
		for _, id := range p.state.GroupIDs() {
			members := p.hosts.InGroup(id)
			err = cmp.Or(err, errorUnless(len(members) == 0 || slices.ContainsFunc(members, isLeader),
				"Patroni has no running leader%s:\nHINT: see 'patronictl list' and 'patronictl failover'",
				p.state.Label(id).Of()))
		}
		return err
	})
}
