package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// A standby is reported if it lags by more than lagLimit bytes. A primary is reported if less than lateRenewalFraction
// of its lease TTL is left. The alerts MatriarchLag and MatriarchLeaseShort use the same thresholds.
const (
	lagLimit            = 256 << 20
	lateRenewalFraction = 0.45
)

func (f *problemFinder) addForMember(m Member, code ProblemCode, format string, args ...any) *Problem {
	return f.add(code, m.Group, m.Name, format, args...)
}

func (f *problemFinder) checkMember(m Member) {
	n, g := f.st.State.Nodes[m.ID], f.st.State.Groups[m.Group]
	n.Report = f.st.reportOf(n)
	switch {
	case m.Silent:
		f.addSilentMember(m, n, g)
	case m.Role == RoleUnmanaged && !f.st.State.Cluster.Takeover.Stage.ManagesAllServers():
	case !g.HasHolder() && m.ID == g.LastHolder && isAwaitingAdoption(f.st, g): // The node is not a former primary.
	case f.st.hasRebootedHolder(g): // There is no primary to stream from.
	case m.Role == RolePrimary:
		f.checkPrimary(m, n, g)
	case n.Postgres != "":
		f.checkStandby(m, n, g)
	}
	if m.Fault != "" && !m.Silent {
		f.addUnhealthyMember(m, n)
	}
	f.checkWarnings(m, n.Report)
}

func (f *problemFinder) addSilentMember(m Member, n fsm.Node, g fsm.Group) {
	var p *Problem
	ago, _ := f.st.Silence(m.ID)
	switch {
	case g.Lost:
		p = f.addForMember(m, "node-silent", "node %s of the abandoned %s is not responding", m.Name,
			f.st.State.Label(m.Group))
		p.Reaction, p.Step = "never makes "+m.Name+" a primary again", NextStep{Command: "matriarch remove " + m.Name}
	case f.st.IsUnfenced(n):
		p = f.addForMember(m, "unfenced",
			"former primary %s is not responding, and may still accept writes that will be lost", m.Name)
	case m.Role == RolePrimary && !g.Lease.Revoked:
		p = f.addForMember(m, "primary-silent", "primary %s%s is not responding", m.Name,
			f.st.State.Label(m.Group).Of())
		switch {
		case g.Maintenance != nil:
			p.Reaction = "does not fail over during maintenance, and cannot determine whether PostgreSQL runs on " +
				m.Name
			p.Step = NextStep{
				"start " + m.Name + "; if its host is lost", "matriarch maintenance end" +
					f.st.State.Label(m.Group).Flag() + " --primary NODE",
			}
		case isFailoverImpossible(f.st, g):
			p.Reaction = "waits for " + m.Name + ": the running standbys may be missing acknowledged commits"
			p.Step = NextStep{Advice: "start " + m.Name}
		case g.AutoFailoverOff:
			p.Reaction = "waits for " + m.Name + " and promotes no other member"
			p.Step = NextStep{"start " + m.Name + ", or", "matriarch failover" + f.st.State.Label(m.Group).Flag()}
		case ago > 0:
			p.Reaction = "elects a new primary when the lease expires, within " + Span(g.Lease.TTL-ago)
		}
	default:
		p = f.addForMember(m, "node-silent", "node %s is not responding", m.Name)
		if n.IsArbiter() {
			p.Reaction = "waits for " + m.Name + " to respond again"
		}
	}
	p.Since = f.timeAgo(ago)
}

func (f *problemFinder) checkPrimary(m Member, n fsm.Node, g fsm.Group) {
	switch {
	case g.Maintenance == nil:
	case n.Report.HasForeignData():
		f.addForMember(m, problemForeignData, "%s, the primary%s", m.Name, f.st.State.Label(m.Group).Of()).
			withDetail(describeProblem(n.Report.Conditions, problemForeignData))
	case m.State == fsm.StateStopped:
		f.addForMember(m, "primary-stopped", "PostgreSQL is stopped on %s, the primary%s", m.Name,
			f.st.State.Label(m.Group).Of())
	case n.Report.Role == fsm.RoleStandby:
		p := f.addForMember(m, "primary-stopped", "PostgreSQL runs as a standby on %s, the primary%s", m.Name,
			f.st.State.Label(m.Group).Of())
		p.Reaction, p.Step.Advice = "promotes no server during maintenance", ""
	}
	mustRenew := g.Maintenance == nil && !g.Lease.Revoked && !f.st.failsafeActive()
	if self := f.st.Self; mustRenew && m.ID == f.st.Node && self != nil {
		if left := self.LeaseLeft.Seconds(); left > 0 && left < lateRenewalFraction*g.Lease.TTL.Seconds() {
			f.addForMember(m, "lease-late", "primary %s is late in renewing its lease", m.Name).
				withDetail(fmt.Sprintf("%.1f of %s are left", left, Span(g.Lease.TTL)))
		}
	}
	if why := describeProblem(n.Report.Conditions, "archive-failing"); why != "" {
		f.addForMember(m, "archive-failing", "%s cannot archive WAL", m.Name).withDetail(why)
	}
	if m.Failure != "" {
		f.addForMember(m, "action-fails", "%s: %s", m.Name, m.Failure)
	}
}

func (f *problemFinder) checkStandby(m Member, n fsm.Node, g fsm.Group) {
	switch {
	case n.Report.HasForeignData():
		p := f.addForMember(m, "not-streaming", "node %s is not streaming", m.Name).
			withDetail(describeProblem(n.Report.Conditions, problemForeignData))
		p.Reaction = "does not change its data directory until you decide"
	case n.Report.Role == fsm.RolePrimary && g.Maintenance != nil:
		f.addForMember(m, "two-primaries", "%s was promoted manually, in addition to the primary%s", m.Name,
			f.st.State.Label(m.Group).Of())
		// The standby is configured not to stream.
	case (m.State == fsm.StateArchiveRecovery || m.State == fsm.StateReplaying) &&
		!n.Report.Conditions.Has(fsm.ReplayPaused):
	case m.State == fsm.StateRunning && m.Failure == "" && f.hasNoUpstream(g): // The primary has the problem.
	case m.State == fsm.StateRunning && n.Report.Role == fsm.RolePrimary: // The report predates the failover.
		f.addForMember(m, "not-streaming", "former primary %s has not rejoined as a standby yet", m.Name).
			withDetail(m.Failure).Reaction = "brings " + m.Name + " back as a standby as soon as it can"
	case m.State == fsm.StateUnknown:
		p := f.addForMember(m, "not-streaming", "node %s may not be streaming", m.Name).withDetail(m.Failure)
		if n.Report.Conditions.Has(fsm.DataDamaged) && g.HasHolder() && g.Maintenance == nil {
			p.Reaction = "does not change its data directory until you decide"
			p.Step = NextStep{"repair the file, or clone the node again", "matriarch reinit " + m.Name}
		}
	case m.State != fsm.StateStreaming:
		if m.State == fsm.StateRunning {
			m.State = "PostgreSQL is up but receives no WAL"
		}
		p := f.addForMember(m, "not-streaming", "node %s is not streaming", m.Name).
			withDetail(string(m.State)).withDetail(m.Failure)
		switch {
		case g.Maintenance != nil:
			p.Reaction = "starts no server during maintenance"
		case n.Report.RuleClass == decide.ClassNeedsOperator:
			p.Reaction = "does not change its data directory until you decide"
		case f.hasNoUsableData(g):
			p.Reaction, p.Step = "cannot rebuild "+m.Name+", because there is no primary to clone", restoreStep
		case n.Report.RuleClass == decide.ClassDamagedData:
			p.Reaction = "does not change its data directory until you decide"
			if g.HasHolder() { // Otherwise the directory may have the only copy of some commits.
				p.Step = NextStep{"repair that, or clone the node again", "matriarch reinit " + m.Name}
			}
		case m.isRebuilding():
			p.Step = m.rebuildHint()
		}
	case n.Report.Cascades || m.Delay != "": // The standby is not meant to be synchronous.
	// The standby is synchronous only if other zones have too few standbys.
	case decide.InPrimaryZone(f.st.State, g.Lease.Holder, n):
	case m.isOutsideSyncSet(g) && !f.st.State.EffectiveTags(n).NoSync && g.Mode != fsm.Off:
		f.addForMember(m, "not-synchronous", "standby %s is streaming but is not synchronous yet", m.Name)
	}
	if m.State == fsm.StateStreaming && !n.Report.Open && g.Maintenance == nil { // The proxy sends it no client.
		p := f.addForMember(m, "not-streaming", "standby %s is not ready for clients yet", m.Name).withDetail(m.Failure)
		p.Reaction = "admits clients on " + m.Name + " as soon as it can"
	}
	if m.Fallback != "" {
		f.addForMember(m, "upstream-unused", "%s streams from the primary, not from %s: %s", m.Name,
			f.st.State.EffectiveTags(n).ReplicateFrom, m.Fallback)
	}
	if m.State == fsm.StateStreaming && m.ReceiveLag != nil && *m.ReceiveLag > lagLimit {
		f.addForMember(m, "standby-lags", "%s is %d MB behind its primary", m.Name, *m.ReceiveLag>>20)
	}
}

// hasNoUpstream reports whether the standbys of a group have no primary to stream from, as far as this node knows.
func (f *problemFinder) hasNoUpstream(g fsm.Group) bool {
	_, silent := f.st.Silence(g.Lease.Holder)
	return f.st.Raft.Leader == "" || !g.HasHolder() || g.Lease.Revoked || silent ||
		f.st.State.Nodes[g.Lease.Holder].Report.HasForeignData()
}

func (f *problemFinder) addUnhealthyMember(m Member, n fsm.Node) {
	code := ProblemCode("node-unhealthy")
	if m.Role == RolePrimary {
		code = problemPrimaryUnhealthy
	}
	p := f.addForMember(m, code, "%s is unhealthy", m.Name).withDetail(m.Fault)
	p.Since = f.st.lastEvent(m.Group, fsm.EventUnhealthy, n.ID).At
	if m.Role != RolePrimary {
		return
	}
	switch plan := f.st.LeaderDecisions[m.Group]; plan.Class {
	case decide.ClassUnhealthyStays: // Only the Raft leader's decision has the reason.
		p.Text = plan.Reason
		p.Reaction = "keeps " + m.Name + " as the primary"
		if g := f.st.State.Groups[m.Group]; decide.RestartMayCure(n.Report) && !g.KeepUnhealthy && !g.AutoFailoverOff {
			p.Reaction = "restarts PostgreSQL on " + m.Name + " if it stays hung"
			return
		}
		p.Step = NextStep{"repair the host, or", "matriarch failover" + f.st.State.Label(m.Group).Flag()}
	case decide.ClassMaintenance:
		p.Reaction = "does not fail over during maintenance"
	}
}

// checkWarnings adds a member's problems that do not depend on its role or on its being reachable, such as the faults
// that it last reported and old data directories that it still stores.
func (f *problemFinder) checkWarnings(m Member, r fsm.Report) {
	if m.Role == RoleArbiter && len(f.cluster.Members) == 2 {
		f.addForMember(m, "arbiter-idle", "the arbiter %s has no vote while only one host has a database", m.Name)
	}
	f.checkConditions(m, r)
	if p := f.st.State.Cluster.Parameters.Scopes[fsm.TrialScope(m.ID)]; !p.Until.IsZero() {
		f.addForMember(m, "trial", "%s is testing new values of %s for another %s", m.Name,
			strings.Join(slices.Sorted(maps.Keys(p.Values)), ", "), Span(p.Until.Sub(f.st.At)))
	}
	if r.SetAsideCount > 0 {
		f.addForMember(m, "set-aside", "%s has set aside %s of its former data or WAL", m.Name,
			Pluralize(r.SetAsideCount, "copy", "copies"))
	}
}

// isRebuilding reports whether a standby is being cloned or rewound, and no earlier attempt has failed.
func (m Member) isRebuilding() bool {
	return m.State.IsRebuilding() && m.Failure == ""
}

func (m Member) rebuildHint() NextStep {
	return NextStep{"wait until " + m.Name + " is rebuilt; to follow it", "matriarch list --watch"}
}
