package citusadmin

import (
	"context"
	"strings"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// CheckPoolPort returns an error if the command sets citus_pool_port to a port at which Citus cannot connect to a
// connection pooler. With such a setting, every distributed query would fail. The poolers of all nodes are tested,
// because any node may become a primary.
func (adm *Admin) CheckPoolPort(ctx context.Context, c fsm.Command) error {
	put, ok := c.(fsm.SettingsPut)
	if !ok || adm.Citus == nil {
		return nil
	}
	s := adm.Env.State()
	port := put.Settings.CitusPoolPort
	if port == 0 || port == s.Cluster.Settings.CitusPoolPort {
		return nil
	}
	err := adm.tryPools(ctx, s, port, s.Cluster.Settings.Databases)
	if err == nil {
		return nil
	}
	return rpc.RefuseWithHint(
		"nothing was changed: the connection pools on the new citus_pool_port failed a test: "+
			strings.ReplaceAll(err.Error(), "\n", "; "),
		"every node needs a connection pool on this port that uses the node's TLS certificates and connects to the "+
			"local PostgreSQL server: see 'Connection pools' in docs/citus.md")
}

func (adm *Admin) tryPools(ctx context.Context, s *fsm.State, port int, databases []string) error {
	servers := map[string]plan.Addr{}
	for _, n := range s.Servers() {
		at, err := plan.ParseAddr(n.Postgres)
		if err != nil {
			return err
		}
		servers[n.Name] = at
	}
	return adm.Citus.Admin.CheckPoolers(ctx, port, servers, databases)
}
