package view

import (
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// RuleCheck says whether one of the Raft leader's decision rules matched a group, and why.
type RuleCheck struct {
	Rule   string `json:"rule"`
	Name   string `json:"name"`
	Answer string `json:"answer"`         // no, yes, or not reached
	Text   string `json:"text,omitempty"` // the reason; empty for most rules that did not match
}

// CheckRules explains the Raft leader's last decision about a group, with one result for each decision rule. The rules
// are evaluated in order until one matches. CheckRules returns nil unless st is the Raft leader's status.
func CheckRules(st Status, id fsm.GroupID) (out []RuleCheck) {
	d := st.LeaderDecisions[id]
	holds, known := decide.ClusterRuleIndex[d.Rule]
	if !known {
		return nil
	}
	for i, r := range decide.ClusterRules {
		c := RuleCheck{Rule: r.ID, Name: r.Name, Answer: "not reached"}
		switch {
		case i < holds:
			c.Answer, c.Text = "no", explainSkippedRule(st, st.State.Groups[id], r.Class)
		case i == holds:
			c.Answer, c.Text = "yes", d.Reason
		}
		out = append(out, c)
	}
	return out
}

// earlyFailoverObstacle says why, if the primary failed now, the group could not fail over before the primary's lease
// expires. It returns "" if such an early failover is possible.
func earlyFailoverObstacle(st Status, g fsm.Group) string {
	v := decide.GroupView{State: st.State, Group: g, SinceKeepalive: st.SinceKeepalive}
	return decide.EarlyFailoverObstacle(v).String()
}

func explainSkippedRule(st Status, g fsm.Group, class fsm.RuleClass) string {
	holder := st.State.Nodes[g.Lease.Holder]
	ago, hasKeepalive := st.SinceKeepalive[holder.ID]
	switch {
	case class == decide.ClassMaintenance:
		return "maintenance mode is off"
	case class == decide.ClassHolderDead && hasKeepalive && ago < decide.RevokeAfter:
		return holder.Name + " is sending keepalives"
	case class == decide.ClassHolderDead:
		if obstacle := earlyFailoverObstacle(st, g); obstacle != "" {
			return "a failover must wait until the lease expires: " + obstacle
		}
		return holder.Name + " is not responding, but the standbys have not confirmed that its PostgreSQL is down"
	case class == decide.ClassHolderUnhealthy && g.HasHolder() && !holder.Report.IsUnhealthy():
		return holder.Name + " reported no fault of PostgreSQL or its disks"
	case class == decide.ClassFailoverRequested && g.Op == nil:
		return "no failover was requested"
	case class == decide.ClassHeld:
		return "the lease of " + st.State.Name(g.LastHolder) + " has ended"
	case class == decide.ClassFailoverOff && !g.AutoFailoverOff:
		return "automatic failover is on"
	case class == decide.ClassNoQuorum:
		return "enough members have answered"
	}
	return ""
}

// isFailoverImpossible reports whether too few of the group's standbys are alive to elect a new primary. It returns
// false unless st is the Raft leader's status, because only the leader receives every node's keepalives.
func isFailoverImpossible(st Status, g fsm.Group) bool {
	var alive []fsm.NodeID
	for _, n := range st.State.Members(g.ID) {
		if ago, ok := st.SinceKeepalive[n.ID]; ok && ago < decide.AliveWithin && n.ID != g.LastHolder {
			alive = append(alive, n.ID)
		}
	}
	enough, _ := decide.CanSurvivorsElect(st.State, g, alive)
	return st.Raft.Leads && (len(alive) == 0 || g.Mode != fsm.Off && !enough)
}
