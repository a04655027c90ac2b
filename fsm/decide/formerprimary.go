package decide

import "matriarch/fsm"

// ReplacedPrimaries lists the nodes of other Citus groups that were replaced as primary and have not reported since.
// Sessions on self may still be waiting for them.
func ReplacedPrimaries(s *fsm.State, self fsm.NodeID) (out []fsm.Node) {
	if !s.Cluster.Settings.Citus {
		return nil
	}
	for _, n := range s.Nodes {
		if n.Report.Role != fsm.RolePrimary || n.Group == s.Nodes[self].Group {
			continue
		}
		if g := s.Groups[n.Group]; g.HasHolder() && g.Lease.Holder != n.ID && !g.Op.BlocksClients() {
			out = append(out, n)
		}
	}
	return out
}
