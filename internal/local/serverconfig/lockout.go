package serverconfig

import (
	"net"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/pgmanager/pgformat"
)

// ExpectsClients reports whether applications connect to a group's servers. A Citus worker may admit only other nodes.
func ExpectsClients(id fsm.GroupID) bool { return id == 0 }

// FindClusterLockout returns a condition if reject rules in the cluster state lock every TCP client out of a managed
// database on node n. The node's file may add rules, so the absence of an admitting rule is not reported. The cluster
// state does not have the names of the superuser and the replication user, so the defaults are assumed.
func FindClusterLockout(s *fsm.State, n fsm.Node) fsm.Condition {
	address, _, _ := net.SplitHostPort(n.Postgres)
	defaults := config.Default().PostgreSQL
	found := pgformat.HBA{
		Lines: s.ParametersOf(n.ID, s.RevisionOf(n.ID)).HBA, ClosedByDefault: s.Cluster.Settings.ClosedByDefault,
		ExpectsClients: ExpectsClients(n.Group), Address: address,
		Superuser: defaults.Superuser, ReplicationUser: defaults.ReplicationUser,
	}.FindLockout(s.Cluster.Settings.Databases)
	if found.RejectingLine() == "" {
		return fsm.Condition{}
	}
	return found
}
