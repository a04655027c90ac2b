package decide

import (
	"fmt"
	"strings"
	"time"

	"matriarch/fsm"
)

// sickRules take a group from a primary that is unhealthy, where a standby is well, lives and has every acknowledged commit. Once only in a
// while: whatever ails one host may ail the next.
var sickRules = []ClusterRule{
	rule(
		"C136", "holder unhealthy, a healthy standby takes over", "it no longer takes writes: its lease is revoked, it is stopped at once, and the standbys decide",
		func(f GroupFacts) bool { return f.ails() && !StillWrites(f.holderFault()) && f.stays() == "" },
		func(f GroupFacts) (ClusterAction, string) {
			why := f.sickText()
			return RevokeLease{Epoch: f.Group.Epoch, Reason: why, Early: f.mayEarly() == "", Sick: !f.ending()}, why
		},
	).withClass(ClassHolderUnhealthy),
	rule(
		"C137", "holder unhealthy, but can shut down cleanly", "it still takes writes: a switchover is tried once, as a refusal would repeat",
		func(f GroupFacts) bool {
			return f.ails() && StillWrites(f.holderFault()) && f.stays() == "" && f.Group.Opened() && !f.tried() && !f.pausing()
		},
		func(f GroupFacts) (ClusterAction, string) {
			to := bestFit(f.State, f.Group, f.wellStandbys()).ID
			return BeginOperation{fsm.Operation{
				ID: fmt.Sprintf("sick-%d-%s", f.Group.ID, f.Group.Epoch), Kind: fsm.Switchover, To: to, By: "matriarch, as the primary is unhealthy", Sick: true,
			}}, f.sickText() + "; switching over to " + f.State.Name(to)
		},
	),
	rule(
		"C138", "holder unhealthy, and stays", "",
		func(f GroupFacts) bool { return f.ails() },
		func(f GroupFacts) (ClusterAction, string) {
			return nil, "it stays primary: " + f.stayText()
		},
	).withClass(ClassUnhealthyStays),
}

// holderFault returns the fault that the holder reports. It is empty if the holder is healthy.
func (f GroupFacts) holderFault() fsm.ConditionCode {
	return f.State.Nodes[f.Group.Lease.Holder].Report.Fault().Code
}

// ails: the holder, which lives, says that it is unhealthy, and nothing else is under way.
func (f GroupFacts) ails() bool {
	ago, heard := f.Heard[f.Group.Lease.Holder]
	return f.Group.Held() && !f.Group.Lease.Revoked && f.Group.Op == nil && (!f.Due || f.Group.Planned == nil) && heard && ago < AliveWithin && f.holderFault() != ""
}

func (f GroupFacts) sickText() string {
	return fmt.Sprintf("%s is unhealthy: %s", f.State.Name(f.Group.Lease.Holder), f.holderFault())
}

// stays says why the group keeps a holder that is unhealthy, or "".
func (f GroupFacts) stays() string {
	g, cool := f.Group, f.State.Cluster.Settings.UnhealthyCooldown
	switch {
	case g.NoSick:
		return "failover_on_unhealthy is off"
	case g.Paused:
		return "automatic_failover is off"
	case g.Mode == fsm.Off:
		return "it replicates asynchronously, so that a standby may lack commits"
	case g.Sync.Unknown:
		return "the synchronous set is unknown"
	case f.SinceSick > 0 && f.SinceSick < cool && !f.ending():
		return fmt.Sprintf("the group was taken from an unhealthy primary %s ago, and is left alone for %s", f.SinceSick.Round(time.Second), cool)
	}
	if len(f.wellStandbys()) == 0 {
		return "no standby could take over" + f.unwellText()
	}
	pairs, _ := pairsInForce(g)
	for _, p := range pairs {
		if well := f.wellWitnesses(); !meets(p, well) {
			return "the healthy standbys may lack commits: " + f.named(lacking(p, well)) + f.unwellText()
		}
	}
	return ""
}

// wellWitnesses are healthy members that can prove what was acknowledged, also those that may not become primary.
func (f GroupFacts) wellWitnesses() (out []fsm.NodeID) {
	for _, n := range f.Members {
		n.Tags.NoFailover, n.Tags.FailoverPriority = false, 0
		if Unfit(f.State, f.Group, n, f.Heard) == "" && !f.ailed(n.ID) {
			out = append(out, n.ID)
		}
	}
	return out
}

// stayText is stays, or what C137 waits for.
func (f GroupFacts) stayText() string {
	switch why := f.stays(); {
	case why != "":
		return why
	case f.pausing():
		return "a switchover of another group is under way"
	case f.Group.LastOp != nil && f.Group.LastOp.Sick && !f.Group.LastOp.Succeeded():
		return "the switchover was refused: " + orElse(f.Group.LastOp.Detail, string(f.Group.LastOp.Cause))
	}
	return "a switchover was tried already"
}

// wellStandbys are those that could take over now, and were not sick lately.
func (f GroupFacts) wellStandbys() (out []fsm.Node) {
	for _, n := range f.Members {
		if Unfit(f.State, f.Group, n, f.Heard) == "" && !f.ailed(n.ID) {
			out = append(out, n)
		}
	}
	return out
}

// ending: the holder was told to shut down. It does not recover, and nothing is wrong with its host.
func (f GroupFacts) ending() bool { return f.Group.Held() && f.holderFault() == fsm.FaultShuttingDown }

// ailed: it was sick within the cool-down. In place of a primary that ends it is better than none.
func (f GroupFacts) ailed(id fsm.NodeID) bool {
	ago, known := f.Unhealthy[id]
	return known && ago < f.State.Cluster.Settings.UnhealthyCooldown && !f.ending()
}

func (f GroupFacts) unwellText() string {
	var parts []string
	for _, n := range f.Members {
		why := Unfit(f.State, f.Group, n, f.Heard)
		if why == "" && f.ailed(n.ID) {
			why = fmt.Sprintf("it was unhealthy %s ago", f.Unhealthy[n.ID].Round(time.Second))
		}
		if why != "" && n.ID != f.Group.Lease.Holder {
			parts = append(parts, n.Name+": "+why)
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + strings.Join(parts, "; ") + ")"
}

// tried: a switchover was begun for this sickness already.
func (f GroupFacts) tried() bool {
	return f.TriedSick > 0 && f.TriedSick < f.State.Cluster.Settings.UnhealthyCooldown
}

// pausing: some group's clients wait already.
func (f GroupFacts) pausing() bool {
	for _, g := range f.State.Groups {
		if g.Op.Pausing() {
			return true
		}
	}
	return false
}

// lastIsSick: there is no point in waiting for the last holder to come back.
func (f GroupFacts) lastIsSick() bool { return f.State.Nodes[f.Group.LastHolder].Report.IsUnhealthy() }

// weak: a recruit that is elected only where no better one is sure to have everything.
func (f GroupFacts) weak(r Recruit) bool { return r.Sick != "" || f.ailed(r.Node) }
