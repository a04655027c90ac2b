package view

import (
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Checked is one of the leader's rules, and what it found.
type Checked struct {
	Rule   string `json:"rule"`
	Name   string `json:"name"`
	Answer string `json:"answer"`         // no, yes, or not reached
	Text   string `json:"text,omitempty"` // why, for the rule that holds and for those on the way to a failover
}

// Why lists the leader's rules for a group in their order: the first that holds decides. Later ones rely on those before, and are not
// evaluated. It is nil unless the status is the leader's.
func Why(st Status, id fsm.GroupID) (out []Checked) {
	d := st.Plans[id]
	holds := slices.IndexFunc(decide.ClusterRules, func(r decide.ClusterRule) bool { return r.ID == d.Rule })
	if holds < 0 {
		return nil
	}
	for i, r := range decide.ClusterRules {
		c := Checked{Rule: r.ID, Name: r.Name, Answer: "not reached"}
		switch {
		case i < holds:
			c.Answer, c.Text = "no", whyNot(st, st.State.Groups[id], r.ID)
		case i == holds:
			c.Answer, c.Text = "yes", d.Reason
		}
		out = append(out, c)
	}
	return out
}

// NotEarly says why a failover of the group would now wait for the end of the lease; empty: it would not.
func NotEarly(st Status, g fsm.Group) string {
	v := decide.GroupView{State: st.State, Group: g, Heard: st.Heard}
	if !g.Moved.IsZero() {
		v.Moved = max(st.At.Sub(g.Moved), 1)
	}
	return decide.Early(v)
}

func whyNot(st Status, g fsm.Group, rule string) string {
	holder := st.State.Nodes[g.Lease.Holder]
	ago, heard := st.Heard[holder.ID]
	switch {
	case rule == "C050":
		return "the group is not under maintenance"
	case rule == "C130" && heard && ago < decide.EarlyAfter:
		return holder.Name + " sends its keepalives"
	case rule == "C130" && NotEarly(st, g) != "":
		return "the group cannot fail over early: " + NotEarly(st, g)
	case rule == "C130":
		return holder.Name + " is silent, but the standbys have not found its PostgreSQL gone"
	case rule == "C136" && g.Held() && holder.Report.Sick == "":
		return holder.Name + " reported no fault of PostgreSQL or its disks"
	case rule == "C200" && g.Op == nil:
		return "no failover was requested"
	case rule == "C220":
		return "the lease of " + st.State.Name(g.LastHolder) + " has ended"
	case rule == "C230" && !g.Paused:
		return "automatic failover is on"
	case rule == "C310":
		return "enough members have answered"
	}
	return ""
}
