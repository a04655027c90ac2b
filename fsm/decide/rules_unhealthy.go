package decide

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

// unhealthyRules replace an unhealthy primary if a healthy, live standby has every acknowledged commit. They do so at
// most once per cool-down, because the same fault may strike the next host.
var unhealthyRules = []ClusterRule{
	rule(
		"C136", "holder unhealthy, a healthy standby takes over",
		"it no longer takes writes: its lease is revoked, it is stopped at once, and the standbys decide",
		func(f GroupFacts) bool {
			return f.holderIsUnhealthy() && !StillAcceptsWrites(f.holderFault()) && f.unhealthyFailoverObstacle().IsZero()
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
		"C137", "holder unhealthy, but can shut down cleanly",
		"it still takes writes: a switchover is tried once, as a refusal would repeat",
		func(f GroupFacts) bool {
			return f.holderIsUnhealthy() && StillAcceptsWrites(f.holderFault()) && f.unhealthyFailoverObstacle().IsZero() &&
				f.Group.IsOpen() && !f.triedSwitchover() && !anyGroupPausesClients(f.State)
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			to := bestCandidate(f.State, f.Group, f.healthyCandidates()).ID
			return BeginOperation{fsm.Operation{
				ID: fmt.Sprintf("sick-%d-%s", f.Group.ID, f.Group.Epoch), Kind: fsm.Switchover, To: to,
				By: fsm.Author{Kind: fsm.AuthorHealthCheck}, FromUnhealthy: true,
			}}, because("switching_from_unhealthy", f.explainFault(), f.State.Name(to))
		},
	),
	rule(
		"C138", "holder unhealthy, and stays", "",
		GroupFacts.holderIsUnhealthy,
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, because("unhealthy_stays", f.explainFault(), f.explainStay())
		},
	).withClass(ClassUnhealthyStays),
}

// holderFault returns the fault that the holder reports. It is empty if the holder is healthy.
func (f GroupFacts) holderFault() fsm.ConditionCode {
	return f.State.Nodes[f.Group.Lease.Holder].Report.Fault().Code
}

// holderIsUnhealthy reports whether a live holder reports a fault while no operation is running or due.
func (f GroupFacts) holderIsUnhealthy() bool {
	return f.Group.HasHolder() && !f.Group.Lease.Revoked && f.Group.Op == nil && (!f.Due || f.Group.Scheduled == nil) &&
		f.isAlive(f.Group.Lease.Holder) && f.holderFault() != ""
}

func (f GroupFacts) explainFault() fsm.Reason {
	holder := f.State.Nodes[f.Group.Lease.Holder]
	return fsm.ReasonHolderUnhealthy.With(holder.Name, holder.Report.Fault())
}

// unhealthyFailoverObstacle says why the group keeps a holder that is unhealthy, if it does.
func (f GroupFacts) unhealthyFailoverObstacle() fsm.Reason {
	g, cool := f.Group, f.State.Cluster.Settings.UnhealthyCooldown
	switch {
	case g.KeepUnhealthy:
		return because("unhealthy_failover_off")
	case g.AutoFailoverOff:
		return because("automatic_failover_off")
	case g.Mode == fsm.Off:
		return because("asynchronous_may_lose")
	case g.Sync.Unknown:
		return because("sync_unknown")
	case f.SinceUnhealthyFailover > 0 && f.SinceUnhealthyFailover < cool && !f.holderIsShuttingDown():
		return because("unhealthy_cooldown", f.SinceUnhealthyFailover.Round(time.Second), cool)
	}
	if len(f.healthyCandidates()) == 0 {
		return because("no_healthy_candidate", f.listIneligible())
	}
	pairs, _ := activeSyncSets(g)
	for _, p := range pairs {
		if well := f.healthyStandbys(); !intersectsEveryQuorum(p, well) {
			return because("healthy_may_lack_commits", explainMissingStandbys(f.State, p, well), f.listIneligible())
		}
	}
	return fsm.Reason{}
}

// healthyStandbys are healthy members that can prove what was acknowledged, also those that may not become primary.
func (f GroupFacts) healthyStandbys() (out []fsm.NodeID) {
	for _, n := range f.Members {
		n.Tags.NoFailover, n.Tags.FailoverPriority = false, 0
		if f.healthyTakeoverObstacle(n).IsZero() {
			out = append(out, n.ID)
		}
	}
	return out
}

// explainStay says why an unhealthy holder remains primary.
func (f GroupFacts) explainStay() fsm.Reason {
	switch why := f.unhealthyFailoverObstacle(); {
	case !why.IsZero():
		return why
	case anyGroupPausesClients(f.State):
		return because("other_switchover")
	case f.Group.LastOp != nil && f.Group.LastOp.FromUnhealthy && !f.Group.LastOp.Succeeded():
		return because("switchover_refused", f.Group.LastOp.Reason.Or(fsm.Quote(string(f.Group.LastOp.Cause))))
	}
	return because("switchover_tried")
}

// healthyCandidates returns the standbys that could take over now and were not unhealthy recently.
func (f GroupFacts) healthyCandidates() (out []fsm.Node) {
	for _, n := range f.Members {
		if f.healthyTakeoverObstacle(n).IsZero() {
			out = append(out, n)
		}
	}
	return out
}

// holderIsShuttingDown reports whether the holder was told to shut down. It will not recover, but its host is healthy.
func (f GroupFacts) holderIsShuttingDown() bool {
	return f.Group.HasHolder() && f.holderFault() == fsm.FaultShuttingDown
}

// wasRecentlyUnhealthy reports whether a member had a fault within the cool-down. That is ignored if the holder is
// shutting down, because any primary is then better than none.
func (f GroupFacts) wasRecentlyUnhealthy(id fsm.NodeID) bool {
	ago, known := f.SinceUnhealthy[id]
	return known && ago < f.State.Cluster.Settings.UnhealthyCooldown && !f.holderIsShuttingDown()
}

// healthyTakeoverObstacle is like TakeoverObstacle, but also excludes a member that was unhealthy recently.
func (f GroupFacts) healthyTakeoverObstacle(n fsm.Node) fsm.Reason {
	why := TakeoverObstacle(f.State, f.Group, n, f.SinceKeepalive)
	if why.IsZero() && f.wasRecentlyUnhealthy(n.ID) {
		return because("recently_unhealthy", f.SinceUnhealthy[n.ID].Round(time.Second))
	}
	return why
}

func (f GroupFacts) listIneligible() fsm.Reason {
	var parts []any
	for _, n := range f.Members {
		if why := f.healthyTakeoverObstacle(n); !why.IsZero() && n.ID != f.Group.Lease.Holder {
			parts = append(parts, fsm.ReasonAbout.With(n.Name, why))
		}
	}
	if len(parts) == 0 {
		return fsm.Reason{}
	}
	return fsm.ReasonRemark.With(fsm.ReasonList.With(parts...))
}

// triedSwitchover reports whether a switchover was begun for this fault already.
func (f GroupFacts) triedSwitchover() bool {
	return f.SinceUnhealthySwitchover > 0 && f.SinceUnhealthySwitchover < f.State.Cluster.Settings.UnhealthyCooldown
}

func anyGroupPausesClients(s *fsm.State) bool {
	for _, g := range s.Groups {
		if g.Op.BlocksClients() {
			return true
		}
	}
	return false
}

// lastPrimaryIsUnhealthy reports whether waiting for the last holder is pointless.
func (f GroupFacts) lastPrimaryIsUnhealthy() bool {
	return f.State.Nodes[f.Group.LastHolder].Report.IsUnhealthy()
}

// isLastResort reports whether a recruit is elected only if no healthy recruit certainly has every commit.
func (f GroupFacts) isLastResort(r Recruit) bool {
	return r.Fault != "" || f.wasRecentlyUnhealthy(r.Node)
}
