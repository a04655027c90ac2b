package fsm

import "slices"

func init() { register(sanitizeText, EligibleSet{}) }

// EligibleSet is the command that adds members to Group.Eligible, the list of nodes that may become primary while
// failsafe mode is on. In failsafe mode, a primary continues without a Raft majority as long as every listed node
// promises not to promote itself. Only the primary proposes this command, so it knows every node that it has to ask.
type EligibleSet struct {
	Group GroupID  `json:"group"`
	Epoch Epoch    `json:"epoch"`
	Nodes []NodeID `json:"nodes"`
}

// Kind implements Command.
func (EligibleSet) Kind() string { return "eligible_set" }

// apply adds the members to the list of nodes that may become primary in failsafe mode. It never removes a member, so
// every node in an outdated copy of the list is still allowed. It refuses the command until the current primary is open
// to clients, because only then have the members' promises to earlier primaries certainly expired.
func (c EligibleSet) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkLeaseHolder(e, g, c.Epoch); !res.OK {
		return res
	}
	if !g.IsOpen() {
		return refuse("the primary%s (lease epoch %s) is not accepting writes yet", e.Label(c.Group).Of(), c.Epoch)
	}
	if !g.Failsafe && g.Eligible == nil {
		return refuse("failsafe mode is off%s", e.Label(c.Group).In())
	}
	nodes := NewSyncSet(0, append(slices.Clone(c.Nodes), g.Eligible...)...).S
	if !slices.Contains(nodes, g.Lease.Holder) {
		return refuse("the failover candidates of %s must include its primary", e.Label(c.Group))
	}
	for _, id := range nodes {
		if !e.IsMember(id, c.Group) {
			return refuse("node %s is not a member of %s", e.Name(id), e.Label(c.Group))
		}
	}
	g.Eligible = nodes
	return e.store(g)
}

// MayHoldLease reports whether a member may be granted the lease. Normally every member may. In failsafe mode, only the
// members in Group.Eligible may, because an isolated primary asks only those members not to promote themselves.
func (g Group) MayHoldLease(n NodeID) bool {
	return g.Eligible == nil || slices.Contains(g.Eligible, n)
}
