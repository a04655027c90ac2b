package citus_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

func TestCheckNoForeignShards(t *testing.T) {
	s := &fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}, 1: {}, 2: {}}}
	nodes := []fsm.Node{{Name: "arbiter"}, {Name: "w1b", Group: 1, Postgres: "10.0.0.2:5432"}}
	resolve := func(host string) []string {
		if host == "alias" {
			host = "10.0.0.2"
		}
		return []string{host}
	}
	for name, tt := range map[string]struct {
		group   fsm.GroupID
		at      plan.Addr
		refused bool
	}{
		"its own group":           {1, hostAddr("10.0.0.2"), false},
		"an unknown group":        {3, hostAddr("10.0.0.2"), true},
		"another managed group":   {2, hostAddr("10.0.0.2"), true},
		"another name, same host": {3, hostAddr("alias"), true},
		"another port":            {3, plan.Addr{Host: "10.0.0.2", Port: 5433}, false},
		"another host":            {3, hostAddr("10.0.0.3"), false},
	} {
		holders := []citus.ShardHolder{{Database: "web", Group: tt.group, Addr: tt.at, Shards: 2}}
		if err := citus.CheckNoForeignShards(s, nodes, holders, resolve); (err != nil) != tt.refused {
			t.Errorf("%s: error %v, want refusal: %v", name, err, tt.refused)
		}
		if err := citus.CheckGroupNumberFree(3, holders); (err != nil) != (tt.group == 3) {
			t.Errorf("%s: group number 3: error %v", name, err)
		}
	}
}

func TestShardHoldersAndReplicas(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(1)
	coordinator := f.Servers[0]
	servers := []plan.Addr{{Host: coordinator.Addr.Host, Port: 1}, f.Servers[1].Addr}
	holders, err := f.Pool.Admin.ShardHolders(t.Context(), servers, []string{"missing", "postgres", citustest.AppDB})
	want := citus.ShardHolder{Database: citustest.AppDB, Group: 2, Addr: f.Servers[2].Addr, Shards: 4}
	require.NoError(t, err)
	require.Len(t, holders, 2)
	require.Equal(t, want, holders[1])
	_, err = f.Pool.Admin.ShardHolders(t.Context(), servers[:1], []string{citustest.AppDB})
	require.Error(t, err, "ShardHolders succeeded although no server answered")

	coordinator.Exec(citustest.AppDB, "CREATE TABLE ref (id int)", "SELECT create_reference_table('ref')")
	require.NoError(t, f.Pool.Admin.CheckNoReplicas(t.Context(), f.Wants(), 2), "without replicas")
	coordinator.Exec(citustest.AppDB, `INSERT INTO pg_dist_placement (shardid, shardstate, shardlength, groupid)
		SELECT min(shardid), 1, 0, 2 FROM pg_dist_placement WHERE groupid = 1`)
	err = f.Pool.Admin.CheckNoReplicas(t.Context(), f.Wants(), 2)
	require.ErrorIs(t, err, citus.ErrHasReplicas, "with a replica")
	require.Contains(t, fmt.Sprint(err), "database app: table public.items shard", "with a replica")
}

func TestDrainNamesReplicasThatStay(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	if !f.Servers[0].Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in keeps one copy of a shard")
	}
	f.Servers[0].Exec(citustest.AppDB, "SET citus.shard_replication_factor = 2",
		"CREATE TABLE twice (id int PRIMARY KEY)",
		"SELECT create_distributed_table('twice', 'id', shard_count => 4)")
	job, err := f.Pool.Admin.Drain(t.Context(), f.Term, f.Want(), []fsm.GroupID{2}, citus.RebalanceOptions{})
	if !errors.Is(err, citus.ErrHasReplicas) {
		t.Errorf("job %d, error %v; want ErrHasReplicas", job, err)
	}
}

func hostAddr(host string) plan.Addr { return plan.Addr{Host: host, Port: 5432} }
