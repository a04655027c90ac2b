package agent

import (
	"slices"

	"matriarch/fsm"
)

// Topology is the part of the replicated state that a node's PostgreSQL depends on: which members it admits, whose
// slots it keeps, and which parameters it runs with.
type Topology struct {
	Self       fsm.NodeID
	Group      fsm.Group
	Members    []fsm.Node   // the members of Group
	Absent     []fsm.NodeID // the members that have been unreachable for so long that their slots are dropped
	Proxies    []fsm.Node   // the nodes whose proxy leads to Group
	Addresses  string       // fsm.State.Addresses; agents and Citus nodes may connect from these
	Databases  []string
	Security   fsm.LinkSecurity // how connections between servers authenticate
	Parameters fsm.Parameters   // what operators have set for this node's server
	Backups    fsm.Backups

	ClosedByDefault bool // see fsm.Settings

	Incarnation, Index uint64 // identify the replicated state that supplied these fields
}

// Member returns the member of the group with the given ID.
func (t Topology) Member(id fsm.NodeID) (fsm.Node, bool) {
	for _, n := range t.Members {
		if n.ID == id {
			return n, true
		}
	}
	return fsm.Node{}, false
}

// Downstream lists the standbys that name this node in replicatefrom and are not absent.
func (t Topology) Downstream() (ids []fsm.NodeID) {
	self, _ := t.Member(t.Self)
	for _, n := range t.Members {
		from := n.Tags.ReplicateFrom
		if from != "" && from == self.Name && n.ID != t.Group.Lease.Holder && !slices.Contains(t.Absent, n.ID) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}
