package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// The limits of the alerts MatriarchLag and MatriarchLeaseShort.
const (
	lagLimit   = 256 << 20
	leaseShort = 0.45
)

func (f *finder) of(m Member, code, format string, args ...any) *Trouble {
	return f.add(code, m.Group, m.Name, format, args...)
}

func (f *finder) member(m Member) {
	n, g := f.st.State.Nodes[m.ID], f.st.State.Groups[m.Group]
	n.Report = f.st.reportOf(n)
	switch {
	case m.Silent:
		f.silent(m, n, g)
	case m.Role == RolePrimary:
		f.primary(m, n, g)
	case n.Postgres != "":
		f.standby(m, n, g)
	}
	if m.Sick != "" && !m.Silent {
		f.unhealthy(m, n)
	}
	f.warnings(m, n.Report)
}

func (f *finder) silent(m Member, n fsm.Node, g fsm.Group) {
	var t *Trouble
	ago, _ := f.st.Silence(m.ID)
	switch {
	case f.st.Unfenced(n):
		t = f.of(m, "unfenced", "%s is silent, and the former primary may still run there and take writes that will be lost", m.Name)
	case m.Role == RolePrimary && g.Maintenance == nil && !g.Lease.Revoked:
		t = f.of(m, "primary-silent", "%s is silent, and it is the primary of group %d", m.Name, m.Group)
		switch {
		case needsPrimary(f.st, g):
			t.Does, t.Next = "waits for {node}: no running standby is sure to have every commit", "start {node}"
		case g.Paused:
			t.Does, t.Next = "waits for {node} and promotes no other member", "start {node}, or: matriarch failover --group {group}"
		case ago > 0:
			t.Does = "elects a new primary when the lease ends, within " + Span(g.Lease.TTL-ago)
		}
	default:
		t = f.of(m, "node-silent", "%s is silent", m.Name)
	}
	t.Since = f.before(ago)
}

func (f *finder) primary(m Member, n fsm.Node, g fsm.Group) {
	if m.State == fsm.StateStopped && g.Maintenance != nil {
		f.of(m, "primary-stopped", "PostgreSQL is stopped on %s, the primary of group %d", m.Name, m.Group)
	}
	if self := f.st.Self; m.ID == f.st.Node && self != nil && g.Maintenance == nil && !g.Lease.Revoked && !f.st.failsafeActive() {
		if left := self.LeaseLeft.Seconds(); left > 0 && left < leaseShort*g.Lease.TTL.Seconds() {
			f.of(m, "lease-late", "%s renews its lease late", m.Name).
				withDetail(fmt.Sprintf("%.1f of %s are left", left, Span(g.Lease.TTL)))
		}
	}
	if why := describeProblem(n.Report.Conditions, "archive-failing"); why != "" {
		f.of(m, "archive-failing", "%s cannot archive WAL", m.Name).withDetail(why)
	}
	if m.Why != "" {
		f.of(m, "action-fails", "%s: %s", m.Name, m.Why)
	}
}

func (f *finder) standby(m Member, n fsm.Node, g fsm.Group) {
	switch {
	case n.Report.Role == fsm.RolePrimary && g.Maintenance != nil:
		f.of(m, "two-primaries", "%s was made writable by hand, beside the primary of group %d", m.Name, m.Group)
	case m.State == fsm.StateArchiveRecovery || m.State == fsm.StateReplaying: // as its tags or its delay ask
	case m.State == fsm.StateRunning && m.Why == "" && f.noSource(g): // the trouble is the primary's
	case m.State != fsm.StateStreaming:
		if m.State == fsm.StateRunning {
			m.State = "PostgreSQL is up but receives no WAL"
		}
		t := f.of(m, "not-streaming", "%s does not stream", m.Name).withDetail(string(m.State)).withDetail(m.Why)
		switch {
		case g.Maintenance != nil:
			t.Does = "starts no server during maintenance"
		case n.Report.RuleClass == decide.ClassNeedsOperator:
			t.Does = "leaves its data directory alone until you decide"
		case m.rebuilding():
			t.Next = m.waitAdvice()
		}
	case n.Report.Cascades || m.Delay != "": // not meant to be synchronous
	case decide.InPrimaryZone(f.st.State, g.Lease.Holder, n): // It is synchronous only when too few others are.
	case m.Role == RoleStandby && !n.Tags.NoSync && g.Mode != fsm.Off:
		f.of(m, "not-synchronous", "%s streams but is not synchronous yet", m.Name)
	}
	if m.Fallback != "" {
		f.of(m, "upstream-unused", "%s streams from the primary, not from %s: %s", m.Name, n.Tags.ReplicateFrom, m.Fallback)
	}
	if m.State == fsm.StateStreaming && m.ReceiveLag != nil && *m.ReceiveLag > lagLimit {
		f.of(m, "standby-lags", "%s is %d MB behind its primary", m.Name, *m.ReceiveLag>>20)
	}
}

// noSource reports whether the standbys of a group have no primary to stream from, as far as this node knows.
func (f *finder) noSource(g fsm.Group) bool {
	_, silent := f.st.Silence(g.Lease.Holder)
	return f.st.Raft.Leader == "" || !g.Held() || g.Lease.Revoked || silent && g.Maintenance == nil
}

func (f *finder) unhealthy(m Member, n fsm.Node) {
	code := "node-unhealthy"
	if m.Role == RolePrimary {
		code = "primary-unhealthy"
	}
	t := f.of(m, code, "%s is unhealthy", m.Name).withDetail(m.Sick)
	t.Since = f.st.newest(m.Group, fsm.EventUnhealthy, n.ID).At
	if m.Role != RolePrimary {
		return
	}
	switch plan := f.st.Plans[m.Group]; plan.Class {
	case decide.ClassUnhealthyStays: // only the leader's rule knows why
		t.Text += "; " + plan.Reason
		t.Does, t.Next = "leaves {node} primary ("+plan.Rule+")", "repair the host, or: matriarch failover --group {group}"
	case decide.ClassMaintenance:
		t.Does = "does not fail over during maintenance"
	}
}

// warnings notes what a node last reported about itself and can wait.
func (f *finder) warnings(m Member, r fsm.Report) {
	if m.Role == RoleArbiter && len(f.cluster.Members) == 2 {
		f.of(m, "arbiter-idle", "the arbiter %s has no vote while only one host has a database", m.Name)
	}
	f.checkConditions(m, r)
	if p := f.st.State.Cluster.Tuning.Scopes[fsm.OnTrial(m.ID)]; !p.Until.IsZero() {
		f.of(m, "trial", "%s tries %s for another %s", m.Name, strings.Join(slices.Sorted(maps.Keys(p.Values)), ", "), Span(p.Until.Sub(f.st.At)))
	}
	if r.SetAside > 0 {
		f.of(m, "set-aside", "%s has set aside %s of its former data", m.Name, counted(r.SetAside, "copy", "copies"))
	}
}

// rebuilding reports whether a standby is being cloned or rewound, and no earlier attempt has failed.
func (m Member) rebuilding() bool {
	return m.State.IsRebuilding() && m.Why == ""
}

func (m Member) waitAdvice() string {
	return "wait until " + m.Name + " is rebuilt; to follow it: matriarch list --watch"
}
