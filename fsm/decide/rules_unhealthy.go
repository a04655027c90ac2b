package decide

import (
	"cmp"
	"fmt"
	"strings"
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
			return f.holderIsUnhealthy() && !StillWrites(f.holderFault()) && f.unhealthyFailoverObstacle() == ""
		},
		func(f GroupFacts) (ClusterAction, string) {
			why := f.explainFault()
			return RevokeLease{
				Epoch: f.Group.Epoch, Reason: why, Early: f.earlyFailoverObstacle() == "",
				Unhealthy: !f.holderIsShuttingDown(),
			}, f.Describe.Text(why)
		},
	).withClass(ClassHolderUnhealthy),
	rule(
		"C137", "holder unhealthy, but can shut down cleanly",
		"it still takes writes: a switchover is tried once, as a refusal would repeat",
		func(f GroupFacts) bool {
			return f.holderIsUnhealthy() && StillWrites(f.holderFault()) && f.unhealthyFailoverObstacle() == "" &&
				f.Group.Opened() && !f.triedSwitchover() && !anyGroupPausesClients(f.State)
		},
		func(f GroupFacts) (ClusterAction, string) {
			to := bestCandidate(f.State, f.Group, f.healthyCandidates()).ID
			return BeginOperation{fsm.Operation{
				ID: fmt.Sprintf("sick-%d-%s", f.Group.ID, f.Group.Epoch), Kind: fsm.Switchover, To: to,
				By: fsm.Author{Kind: fsm.AuthorHealthCheck}, FromUnhealthy: true,
			}}, f.Describe.Text(f.explainFault()) + "; switching over to " + f.State.Name(to)
		},
	),
	rule(
		"C138", "holder unhealthy, and stays", "",
		GroupFacts.holderIsUnhealthy,
		func(f GroupFacts) (ClusterAction, string) {
			return nil, f.Describe.Text(f.explainFault()) + "; it stays primary: " + f.stayText()
		},
	).withClass(ClassUnhealthyStays),
}

// holderFault returns the fault that the holder reports. It is empty if the holder is healthy.
func (f GroupFacts) holderFault() fsm.ConditionCode {
	return f.State.Nodes[f.Group.Lease.Holder].Report.Fault().Code
}

// holderIsUnhealthy reports whether a live holder reports a fault while no operation is running or due.
func (f GroupFacts) holderIsUnhealthy() bool {
	return f.Group.Held() && !f.Group.Lease.Revoked && f.Group.Op == nil && (!f.Due || f.Group.Planned == nil) &&
		f.isAlive(f.Group.Lease.Holder) && f.holderFault() != ""
}

func (f GroupFacts) explainFault() fsm.Reason {
	holder := f.State.Nodes[f.Group.Lease.Holder]
	return fsm.ReasonHolderUnhealthy.With(holder.Name, holder.Report.Fault())
}

// unhealthyFailoverObstacle says why the group keeps a holder that is unhealthy, or "".
func (f GroupFacts) unhealthyFailoverObstacle() string {
	g, cool := f.Group, f.State.Cluster.Settings.UnhealthyCooldown
	switch {
	case g.KeepUnhealthy:
		return "failover_on_unhealthy is off"
	case g.AutoFailoverOff:
		return "automatic_failover is off"
	case g.Mode == fsm.Off:
		return "it replicates asynchronously, so that a standby may lack commits"
	case g.Sync.Unknown:
		return "the synchronous set is unknown"
	case f.SinceUnhealthyFailover > 0 && f.SinceUnhealthyFailover < cool && !f.holderIsShuttingDown():
		return fmt.Sprintf("the group was taken from an unhealthy primary %s ago, and is left alone for %s",
			f.SinceUnhealthyFailover.Round(time.Second), cool)
	}
	if len(f.healthyCandidates()) == 0 {
		return "no standby could take over" + f.ineligibleText()
	}
	pairs, _ := pairsInForce(g)
	for _, p := range pairs {
		if well := f.healthyWitnesses(); !intersectsEveryQuorum(p, well) {
			return "the healthy standbys may lack commits: " +
				f.Describe.Text(explainMissingStandbys(f.State, p, well)) + f.ineligibleText()
		}
	}
	return ""
}

// healthyWitnesses are healthy members that can prove what was acknowledged, also those that may not become primary.
func (f GroupFacts) healthyWitnesses() (out []fsm.NodeID) {
	for _, n := range f.Members {
		n.Tags.NoFailover, n.Tags.FailoverPriority = false, 0
		if f.healthyTakeoverObstacle(n) == "" {
			out = append(out, n.ID)
		}
	}
	return out
}

// stayText says why an unhealthy holder remains primary.
func (f GroupFacts) stayText() string {
	switch why := f.unhealthyFailoverObstacle(); {
	case why != "":
		return why
	case anyGroupPausesClients(f.State):
		return "a switchover of another group is under way"
	case f.Group.LastOp != nil && f.Group.LastOp.FromUnhealthy && !f.Group.LastOp.Succeeded():
		return "the switchover was refused: " +
			cmp.Or(f.Describe.Text(f.Group.LastOp.Reason), string(f.Group.LastOp.Cause))
	}
	return "a switchover was tried already"
}

// healthyCandidates returns the standbys that could take over now and were not unhealthy recently.
func (f GroupFacts) healthyCandidates() (out []fsm.Node) {
	for _, n := range f.Members {
		if f.healthyTakeoverObstacle(n) == "" {
			out = append(out, n)
		}
	}
	return out
}

// holderIsShuttingDown reports whether the holder was told to shut down. It will not recover, but its host is healthy.
func (f GroupFacts) holderIsShuttingDown() bool {
	return f.Group.Held() && f.holderFault() == fsm.FaultShuttingDown
}

// wasRecentlyUnhealthy reports whether a member had a fault within the cool-down. That is ignored if the holder is
// shutting down, because any primary is then better than none.
func (f GroupFacts) wasRecentlyUnhealthy(id fsm.NodeID) bool {
	ago, known := f.SinceUnhealthy[id]
	return known && ago < f.State.Cluster.Settings.UnhealthyCooldown && !f.holderIsShuttingDown()
}

// healthyTakeoverObstacle is like TakeoverObstacle, but also excludes a member that was unhealthy recently.
func (f GroupFacts) healthyTakeoverObstacle(n fsm.Node) string {
	why := TakeoverObstacle(f.State, f.Group, n, f.SinceKeepalive, f.Describe)
	if why == "" && f.wasRecentlyUnhealthy(n.ID) {
		return fmt.Sprintf("it was unhealthy %s ago", f.SinceUnhealthy[n.ID].Round(time.Second))
	}
	return why
}

func (f GroupFacts) ineligibleText() string {
	var parts []string
	for _, n := range f.Members {
		if why := f.healthyTakeoverObstacle(n); why != "" && n.ID != f.Group.Lease.Holder {
			parts = append(parts, n.Name+": "+why)
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + strings.Join(parts, "; ") + ")"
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
