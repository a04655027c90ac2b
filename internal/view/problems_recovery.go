package view

import (
	"fmt"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// RejoinHint returns instructions for a node that was left behind when 'matriarch recover' rebuilt the cluster from
// another node. The instructions say how to join the rebuilt cluster.
func RejoinHint(successor fsm.Superseded) NextStep {
	return NextStep{
		"get a token on " + successor.Node + " (matriarch token create), stop matriarch here, and run",
		"matriarch join " + successor.Address + " --token TOKEN",
	}
}

// ZoneWarning reports that the loss of one failure zone would leave a group without a primary.
type ZoneWarning struct {
	Group fsm.GroupID // fsm.NoGroup: every group
	Text  string
	Hint  NextStep
}

// ZoneWarnings returns a warning and a remedy for each failure zone whose loss would leave a group without a primary.
func ZoneWarnings(st Status) (warnings []ZoneWarning) {
	for _, risk := range decide.ZoneRisks(st.State, st.Raft.Voters()) {
		label := st.State.Label(risk.Group)
		who := label.String()
		why := ""
		hint := NextStep{}
		switch risk.Cause {
		case decide.ZoneHasRaftQuorum:
			why = "the Raft voters in other zones are not a majority"
			if st.State.ShowsGroups() {
				who = "every group"
			}
			hint = NextStep{
				"use three zones; an arbiter is enough for the third",
				"matriarch join --arbiter --zone ZONE",
			}
		case decide.ZoneHasAllEligible:
			why = "no member in another zone may be promoted"
			hint = NextStep{
				"join a host in another zone", fmt.Sprintf("matriarch join%s --zone ZONE", label.Flag()),
			}
		case decide.ZoneHasSyncStandbys:
			why = "a commit may be acknowledged by standbys in that zone alone"
			hint = NextStep{Command: "matriarch config set synchronous_zone_preference=other"}
			if st.State.Cluster.Settings.SyncZone == decide.ZoneOther {
				hint = NextStep{
					"start or add standbys in other zones", "matriarch list" + label.Flag(),
				}
			}
		}
		text := fmt.Sprintf("the loss of zone %s would leave %s without a primary: %s", risk.Zone, who, why)
		warnings = append(warnings, ZoneWarning{Group: risk.Group, Text: text, Hint: hint})
	}
	return warnings
}

func (f *problemFinder) checkZones() {
	for _, w := range ZoneWarnings(f.st) {
		f.add("zone-loss", w.Group, "", "%s", w.Text).Step = w.Hint
	}
}

func (f *problemFinder) checkSuperseded() {
	if by := f.st.Superseded; by != nil {
		f.addForCluster("superseded", "%s belongs to a cluster that %s has replaced", f.st.Name,
			f.st.describeReplacer()).Step = RejoinHint(*by)
	}
}
