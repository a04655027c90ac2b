package decide

import "matriarch/fsm"

// ReplacedPrimaries returns the former primaries of other Citus groups that have been replaced but have not reported a
// new role. Such a server may be hung, so sessions on the given node may still be waiting for its answer. A hung server
// reports no role, so the result includes hung standbys, for which sessions would wait just as long. It
// also includes the servers of a site that has been replaced, whose reports the site failover has erased.
func ReplacedPrimaries(s *fsm.State, self fsm.NodeID) (out []fsm.Node) {
	if !s.Cluster.Settings.Citus {
		return nil
	}
	for _, n := range s.Nodes {
		isHung := n.Report.Role == "" && n.Report.IsUnhealthy()
		if n.Report.Role != fsm.RolePrimary && !isHung && !s.IsLeftBehind(n) || n.Group == s.Nodes[self].Group {
			continue
		}
		if g := s.Groups[n.Group]; g.Lost || g.HasHolder() && g.Lease.Holder != n.ID && !g.Op.BlocksClients() {
			out = append(out, n)
		}
	}
	return out
}
