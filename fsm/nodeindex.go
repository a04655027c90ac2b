package fsm

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
)

// Members lists the nodes of a group, oldest first.
func (s *State) Members(g GroupID) []Node {
	var out []Node
	for _, id := range s.nodeIndex.build(s).members[g] {
		out = append(out, s.Nodes[id])
	}
	return out
}

// Servers lists the nodes that have a PostgreSQL, in order: all but the arbiters.
func (s *State) Servers() []Node {
	var out []Node
	for _, id := range s.nodeIndex.build(s).all {
		if n := s.Nodes[id]; !n.Arbiter() {
			out = append(out, n)
		}
	}
	return out
}

// Large reports whether the cluster has so many nodes that what does not concern a node or a group may reach it a second late. See ADR 75.
func (s *State) Large() bool { return len(s.Nodes) >= 50 }

// Addresses lists where the servers listen, each followed by a space. It costs nothing while no node changes.
func (s *State) Addresses() string { return s.nodeIndex.build(s).addresses }

// nodeIndex is what is asked of the nodes again and again. States share it until a node comes, changes or goes.
type nodeIndex struct {
	once    sync.Once
	all     []NodeID // in order
	members map[GroupID][]NodeID

	addresses string
}

func (r *nodeIndex) build(s *State) *nodeIndex {
	if r == nil { // a state that was made by hand
		r = &nodeIndex{}
	}
	r.once.Do(func() {
		r.all, r.members = slices.Sorted(maps.Keys(s.Nodes)), map[GroupID][]NodeID{}
		var addresses strings.Builder
		for _, id := range r.all {
			n := s.Nodes[id]
			r.members[n.Group] = append(r.members[n.Group], id)
			if !n.Arbiter() {
				addresses.WriteString(n.Postgres + " ")
			}
		}
		r.addresses = addresses.String()
		for _, ids := range r.members {
			slices.SortStableFunc(ids, func(a, b NodeID) int { return cmp.Compare(s.Nodes[a].Joined, s.Nodes[b].Joined) })
		}
	})
	return r
}

// NodeIDs lists the nodes in order.
func (s *State) NodeIDs() []NodeID { return slices.Clone(s.nodeIndex.build(s).all) }

// NodeByName finds a node by name or UUID.
func (s *State) NodeByName(name string) (Node, bool) {
	if n, ok := s.Nodes[NodeID(name)]; ok {
		return n, true
	}
	for _, id := range s.NodeIDs() {
		if s.Nodes[id].Name == name {
			return s.Nodes[id], true
		}
	}
	return Node{}, false
}

// Name returns a node's name, or its UUID when it is unknown.
func (s *State) Name(id NodeID) string {
	if n, ok := s.Nodes[id]; ok {
		return n.Name
	}
	if name, ok := s.Removed[id]; ok {
		return name
	}
	return string(id)
}
