package decide

import "matriarch/fsm"

// ReplacedPrimaries returns the former primaries of other Citus groups whose last report still says that they are
// primary. Sessions on the node self may still be waiting for an answer from these servers.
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
