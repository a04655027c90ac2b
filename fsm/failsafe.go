package fsm

import "slices"

func init() { register(sanitizeText, EligibleSet{}) }

// EligibleSet is the command that adds members to Group.Eligible, the nodes that may be granted the lease in failsafe
// mode. The lease holder proposes it once it knows of the new members. To stay primary without a Raft majority, the
// holder then also needs each new member's promise not to promote (a pledge).
type EligibleSet struct {
	Group GroupID  `json:"group"`
	Epoch Epoch    `json:"epoch"`
	Nodes []NodeID `json:"nodes"`
}

// Kind implements Command.
func (EligibleSet) Kind() string { return "eligible_set" }

// apply never removes a member, so an outdated copy of the list never names a node that is not eligible. It requires an
// open primary, because by then all failsafe pledges to former primaries have expired.
func (c EligibleSet) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkLeaseHolder(g, c.Epoch); !res.OK {
		return res
	}
	if !g.IsOpen() {
		return refuse("the primary of group %d (epoch %s) is not accepting writes yet", c.Group, c.Epoch)
	}
	if !g.Failsafe && g.Eligible == nil {
		return refuse("failsafe mode is off in group %d", c.Group)
	}
	nodes := NewSyncSet(0, append(slices.Clone(c.Nodes), g.Eligible...)...).S
	if !slices.Contains(nodes, g.Lease.Holder) {
		return refuse("the failover candidates of group %d must include its primary", c.Group)
	}
	for _, id := range nodes {
		if !e.IsMember(id, c.Group) {
			return refuse("node %s is not a member of group %d", e.Name(id), c.Group)
		}
	}
	g.Eligible = nodes
	return e.store(g)
}

// MayHoldLease reports whether a member may be granted the lease. Only failsafe mode restricts the members, through
// Group.Eligible.
func (g Group) MayHoldLease(n NodeID) bool {
	return g.Eligible == nil || slices.Contains(g.Eligible, n)
}
