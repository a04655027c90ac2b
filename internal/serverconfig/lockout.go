package serverconfig

import (
	"net"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// ExpectsClients reports whether applications connect to a group's servers. A Citus worker may admit only other nodes.
func ExpectsClients(id fsm.GroupID) bool { return id == 0 }

// FindClusterLockout returns a condition if reject rules in the cluster state lock every TCP client out of a managed
// database on node n. It does not know the rules in the node's configuration file, and so ignores a missing rule.
func FindClusterLockout(s *fsm.State, n fsm.Node) fsm.Condition {
	address, _, _ := net.SplitHostPort(n.Postgres)
	found := pgconf.HBA{
		Lines: s.ParametersOf(n.ID, s.RevisionOf(n.ID)).HBA, ClosedByDefault: s.Cluster.Settings.ClosedByDefault,
		ExpectsClients: ExpectsClients(n.Group), Address: address,
	}.FindLockout(s.Cluster.Settings.Databases)
	if rejectingLine := found.Args[0]; rejectingLine == "" {
		return fsm.Condition{}
	}
	return found
}
