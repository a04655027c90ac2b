package serverconfig

import (
	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// ExpectsClients reports whether applications connect to a group's servers. A Citus worker may admit only other nodes.
func ExpectsClients(id fsm.GroupID) bool { return id == 0 }

// FindClusterLockout returns a condition if the access rules in the cluster state reject every TCP client of node n.
// It does not know the rules in the node's configuration file.
func FindClusterLockout(s *fsm.State, n fsm.Node) fsm.Condition {
	return pgconf.HBA{
		Lines: s.ParametersOf(n.ID, s.RevisionOf(n.ID)).HBA, ClosedByDefault: s.Cluster.Settings.ClosedByDefault,
		ExpectsClients: ExpectsClients(n.Group),
	}.FindLockout()
}
