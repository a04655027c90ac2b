package citus

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/turn"
)

func TestForeignRowProblems(t *testing.T) {
	clone := func(g fsm.GroupID, host string) Row {
		return with(row(9, g, host), func(r *Row) { r.Role, r.Active, r.Clone = "unavailable", false, true })
	}
	for name, tt := range map[string]struct {
		row          Row
		want, absent string
	}{
		"a member as a clone": {
			clone(3, "w1b"), "citus_remove_clone_node('w1b', 5432)", "citus_remove_node",
		},
		"a clone under a group's number": {
			clone(1, "w1b"), "registers standby, a member of group 1", "citus_remove_node",
		},
		"a promoted member":   {row(9, 3, "w1b"), "standby may have the only copy", "citus_remove_node"},
		"a clone elsewhere":   {clone(3, "x"), "citus_remove_clone_node('x', 5432)", "member"},
		"a primary elsewhere": {row(9, 3, "x"), "citus_drain_node('x', 5432), then remove", "member"},
	} {
		w, a := formation()
		w.Standbys = map[Addr]Member{addr("w1b"): {Name: "standby", Group: 1}}
		everywhere(a, func(a *Actual) { a.Rows = append(a.Rows, tt.row) })
		got := Problems(w, a)
		if len(got) != 1 || !strings.Contains(got[0], tt.want) || strings.Contains(got[0], tt.absent) {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestPromotedCloneKeepsItsAddress(t *testing.T) {
	w, a := formation()
	w.Standbys = map[Addr]Member{addr("w1b"): {Name: "standby", Group: 1}}
	w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
	everywhere(a, func(a *Actual) { a.Rows = append(a.Rows, secondary(8, 1, "gone"), row(9, 3, "w1b")) })
	if steps := addresses(Diff(w, a)); len(steps) > 0 {
		t.Errorf("steps %v", steps)
	}
}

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
		at      Addr
		refused bool
	}{
		"its own group":           {1, addr("10.0.0.2"), false},
		"an unknown group":        {3, addr("10.0.0.2"), true},
		"another managed group":   {2, addr("10.0.0.2"), true},
		"another name, same host": {3, addr("alias"), true},
		"another port":            {3, Addr{Host: "10.0.0.2", Port: 5433}, false},
		"another host":            {3, addr("10.0.0.3"), false},
	} {
		holders := []ShardHolder{{Database: "web", Group: tt.group, Addr: tt.at, Shards: 2}}
		if err := CheckNoForeignShards(s, nodes, holders, resolve); (err != nil) != tt.refused {
			t.Errorf("%s: error %v, want refusal: %v", name, err, tt.refused)
		}
		if err := CheckGroupNumberFree(3, holders); (err != nil) != (tt.group == 3) {
			t.Errorf("%s: group number 3: error %v", name, err)
		}
	}
}

func TestShardHoldersAndReplicas(t *testing.T) {
	t.Parallel()
	f := newTrial(t, 2)
	f.items(1)
	coordinator := f.servers[0]
	servers := []Addr{{Host: coordinator.addr.Host, Port: 1}, f.servers[1].addr}
	holders, err := f.pool.ShardHolders(t.Context(), servers, []string{"missing", "postgres", appDB})
	want := ShardHolder{Database: appDB, Group: 2, Addr: f.servers[2].addr, Shards: 4}
	if err != nil || len(holders) != 2 || holders[1] != want {
		t.Errorf("holders %+v, error %v", holders, err)
	}
	if _, err := f.pool.ShardHolders(t.Context(), servers[:1], []string{appDB}); err == nil {
		t.Error("a server that does not answer has no shards")
	}

	coordinator.Exec(appDB, "CREATE TABLE ref (id int)", "SELECT create_reference_table('ref')")
	if err := f.pool.CheckNoReplicas(t.Context(), f.wants(), 2); err != nil {
		t.Errorf("without replicas: %v", err)
	}
	coordinator.Exec(appDB, `INSERT INTO pg_dist_placement (shardid, shardstate, shardlength, groupid)
		SELECT min(shardid), 1, 0, 2 FROM pg_dist_placement WHERE groupid = 1`)
	err = f.pool.CheckNoReplicas(t.Context(), f.wants(), 2)
	if !errors.Is(err, ErrHasReplicas) || !strings.Contains(fmt.Sprint(err), "database app: table public.items shard") {
		t.Errorf("with a replica: %v", err)
	}
}

func TestDrainNamesReplicasThatStay(t *testing.T) {
	turn.Long(t)
	t.Parallel()
	f := newTrial(t, 2)
	if !f.servers[0].Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in keeps one copy of a shard")
	}
	f.servers[0].Exec(appDB, "SET citus.shard_replication_factor = 2", "CREATE TABLE twice (id int PRIMARY KEY)",
		"SELECT create_distributed_table('twice', 'id', shard_count => 4)")
	if job, err := f.pool.Drain(t.Context(), f.term, f.want(), 2, RebalanceOptions{}); !errors.Is(err, ErrHasReplicas) {
		t.Errorf("job %d, error %v; want ErrHasReplicas", job, err)
	}
}
