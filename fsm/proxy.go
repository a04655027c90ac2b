package fsm

// Proxy describes a node's proxy for clients. The zero value means that the node has none.
type Proxy struct {
	Sources            []string `json:"sources,omitempty"`     // CIDR networks that servers see it connect from
	LeadsToCoordinator bool     `json:"coordinator,omitempty"` // to servers of group 0
	LeadsToWorkers     bool     `json:"workers,omitempty"`     // to servers of the other groups
}

// LeadsTo reports whether clients of the proxy reach servers of a group.
func (p Proxy) LeadsTo(g GroupID) bool {
	return g == 0 && p.LeadsToCoordinator || g > 0 && p.LeadsToWorkers
}

// ProxiesTo returns the nodes whose proxy leads to servers of a group, ordered by id.
func (s *State) ProxiesTo(g GroupID) []Node {
	var nodes []Node
	for _, id := range s.NodeIDs() {
		if n := s.Nodes[id]; n.Proxy.LeadsTo(g) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}
