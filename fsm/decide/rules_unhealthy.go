package decide

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

// unhealthyRules replace an unhealthy primary if a healthy, live standby has every acknowledged commit. They replace at
// most one primary per unhealthy_cooldown, because the same fault may also affect the next host.
var unhealthyRules = []ClusterRule{
	rule(
		"C136", "fail over from an unhealthy primary",
		"the primary no longer accepts writes, so its lease is revoked, it is stopped immediately, and a standby is "+
			"elected",
		func(f GroupFacts) bool {
			return f.holderIsUnhealthy() && !StillAcceptsWrites(f.holderFault()) &&
				f.unhealthyFailoverObstacle().IsZero()
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := f.explainFault()
			return RevokeLease{
				Epoch: f.Group.Epoch, Reason: why, Early: f.earlyFailoverObstacle().IsZero(),
				Unhealthy: !f.holderIsShuttingDown(),
			}, why
		},
	).withClass(ClassHolderUnhealthy),
	rule(
		"C137", "switch over from an unhealthy primary",
		"the primary still accepts writes and can shut down cleanly; a refused switchover is not retried, because it "+
			"would be refused again",
		func(f GroupFacts) bool {
			return f.holderIsUnhealthy() && StillAcceptsWrites(f.holderFault()) &&
				f.unhealthyFailoverObstacle().IsZero() && f.Group.IsOpen() && !f.triedSwitchover() &&
				!f.State.PausesClients()
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			to := bestCandidate(f.State, f.Group, f.healthyCandidates()).ID
			return BeginOperation{fsm.Operation{
				ID: fmt.Sprintf("unhealthy-%d-%s", f.Group.ID, f.Group.Epoch), Kind: fsm.Switchover, To: to,
				By: fsm.Author{Kind: fsm.AuthorHealthCheck}, FromUnhealthy: true,
			}}, because("switching_from_unhealthy", f.explainFault(), f.State.Name(to))
		},
	),
	rule(
		"C138", "unhealthy primary cannot be replaced", "",
		GroupFacts.holderIsUnhealthy,
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, because("unhealthy_stays", f.explainFault(), f.explainStay())
		},
	).withClass(ClassUnhealthyStays),
}

// holderFault returns the fault that the lease holder reports, such as a full disk. It is empty if the holder is
// healthy.
func (f GroupFacts) holderFault() fsm.ConditionCode {
	return f.State.Nodes[f.Group.Lease.Holder].Report.Fault().Code
}

// holderIsUnhealthy reports whether the primary's agent is alive and reports a fault. The result is false while a
// switchover, restart or manual failover is running or due.
func (f GroupFacts) holderIsUnhealthy() bool {
	return f.Group.HasHolder() && !f.Group.Lease.Revoked && f.Group.Op == nil && (!f.Due || f.Group.Scheduled == nil) &&
		f.isAlive(f.Group.Lease.Holder) && f.holderFault() != ""
}

func (f GroupFacts) explainFault() fsm.Reason {
	holder := f.State.Nodes[f.Group.Lease.Holder]
	return fsm.ReasonHolderUnhealthy.With(holder.Name, holder.Report.Fault())
}

// unhealthyFailoverObstacle says why the group cannot replace an unhealthy primary. The result is zero if the primary
// can be replaced.
func (f GroupFacts) unhealthyFailoverObstacle() fsm.Reason {
	g, cooldown := f.Group, f.State.Cluster.Settings.UnhealthyCooldown
	switch {
	case g.KeepUnhealthy:
		return because("unhealthy_failover_off")
	case g.AutoFailoverOff:
		return because("automatic_failover_off")
	case g.Mode == fsm.Off:
		return because("asynchronous_may_lose")
	case g.Sync.Unknown:
		return because("sync_unknown")
	case f.SinceUnhealthyFailover > 0 && f.SinceUnhealthyFailover < cooldown && !f.holderIsShuttingDown():
		return because("unhealthy_cooldown", f.SinceUnhealthyFailover.Round(time.Second), cooldown)
	}
	if len(f.healthyCandidates()) == 0 {
		return because("no_healthy_candidate", f.listIneligible())
	}
	sets, _ := activeSyncSets(g)
	for _, p := range sets {
		if healthy := f.healthyStandbys(); !intersectsEveryQuorum(p, healthy) {
			return because("healthy_may_miss_commits", explainMissingStandbys(f.State, p, healthy), f.listIneligible())
		}
	}
	return fsm.Reason{}
}

// healthyStandbys returns the healthy standbys that would count towards an election's quorum. It includes standbys
// whose tags forbid their promotion.
func (f GroupFacts) healthyStandbys() (out []fsm.NodeID) {
	for _, n := range f.Members {
		n.Tags.NoFailover, n.Tags.FailoverPriority = false, 0
		if f.healthySwitchoverObstacle(n).IsZero() {
			out = append(out, n.ID)
		}
	}
	return out
}

// explainStay says why an unhealthy primary is not replaced.
func (f GroupFacts) explainStay() fsm.Reason {
	switch why := f.unhealthyFailoverObstacle(); {
	case !why.IsZero():
		return why
	case f.State.PausesClients():
		return because("other_switchover")
	case f.Group.LastOp != nil && f.Group.LastOp.FromUnhealthy && !f.Group.LastOp.Succeeded():
		return because("switchover_refused", f.Group.LastOp.Reason.Or(fsm.Quote(string(f.Group.LastOp.Cause))))
	}
	return because("switchover_tried")
}

// healthyCandidates returns the standbys that could take over now and were not unhealthy recently.
func (f GroupFacts) healthyCandidates() (out []fsm.Node) {
	for _, n := range f.Members {
		if f.healthySwitchoverObstacle(n).IsZero() {
			out = append(out, n)
		}
	}
	return out
}

// holderIsShuttingDown reports whether the primary's PostgreSQL has received a shutdown request. A shutdown is treated
// differently from other faults, because the server will not recover, and its host is not unhealthy.
func (f GroupFacts) holderIsShuttingDown() bool {
	return f.Group.HasHolder() && f.holderFault() == fsm.FaultShuttingDown
}

// wasRecentlyUnhealthy reports whether a member had a fault within unhealthy_cooldown. It returns false while the
// primary is shutting down, because any successor is then better than no primary.
func (f GroupFacts) wasRecentlyUnhealthy(id fsm.NodeID) bool {
	ago, known := f.SinceUnhealthy[id]
	return known && ago < f.State.Cluster.Settings.UnhealthyCooldown && !f.holderIsShuttingDown()
}

// healthySwitchoverObstacle says why a member cannot replace an unhealthy primary: it cannot be a switchover candidate,
// or it was recently unhealthy itself. The result is zero if nothing prevents it.
func (f GroupFacts) healthySwitchoverObstacle(n fsm.Node) fsm.Reason {
	why := SwitchoverObstacle(f.State, f.Group, n, f.SinceKeepalive)
	if why.IsZero() && f.wasRecentlyUnhealthy(n.ID) {
		return because("recently_unhealthy", f.SinceUnhealthy[n.ID].Round(time.Second))
	}
	return why
}

// listIneligible returns, for display, why each standby cannot replace an unhealthy primary.
func (f GroupFacts) listIneligible() fsm.Reason {
	var parts []any
	for _, n := range f.Members {
		if why := f.healthySwitchoverObstacle(n); !why.IsZero() && n.ID != f.Group.Lease.Holder {
			parts = append(parts, fsm.ReasonAbout.With(n.Name, why))
		}
	}
	if len(parts) == 0 {
		return fsm.Reason{}
	}
	return fsm.ReasonRemark.With(fsm.ReasonList.With(parts...))
}

// triedSwitchover reports whether a switchover away from an unhealthy primary has already been tried within
// unhealthy_cooldown.
func (f GroupFacts) triedSwitchover() bool {
	return f.SinceUnhealthySwitchover > 0 && f.SinceUnhealthySwitchover < f.State.Cluster.Settings.UnhealthyCooldown
}

// lastPrimaryIsUnhealthy reports whether the last lease holder reports a fault. An election need not wait for such a
// node.
func (f GroupFacts) lastPrimaryIsUnhealthy() bool {
	return f.State.Nodes[f.Group.LastHolder].Report.IsUnhealthy()
}

// isLastResort reports whether a candidate is unhealthy, or recently was. Such a candidate is elected only if no
// healthy candidate certainly has every acknowledged commit.
func (f GroupFacts) isLastResort(r Recruit) bool {
	return r.Fault != "" || f.wasRecentlyUnhealthy(r.Node)
}
