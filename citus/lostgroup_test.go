package citus_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestRemoveLostGroups loses two of three workers, one of them the first worker, on which Citus serializes writes to
// reference tables. It repeats each step, as an operator would after an interruption.
func TestRemoveLostGroups(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 3)
	coordinator, survivor, adm, ctx := f.Servers[0], f.Servers[2], &f.Pool.Admin, t.Context()
	if !coordinator.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in has no worker_apply_shard_ddl_command")
	}
	const db = citustest.AppDB
	longName := strings.Repeat("n", 62)
	f.CreateItems(300)
	coordinator.Exec(db, "SET citus.shard_count = 3",
		"CREATE TABLE ref (id int PRIMARY KEY)", "SELECT create_reference_table('ref')", "INSERT INTO ref VALUES (1)",
		`CREATE TABLE "Parts" (id int, r int, n bigint GENERATED ALWAYS AS IDENTITY,
			twice int GENERATED ALWAYS AS (id * 2) STORED) PARTITION BY LIST (r)`,
		`CREATE TABLE part PARTITION OF "Parts" DEFAULT`,
		`SELECT create_distributed_table('"Parts"', 'id', colocate_with => 'items')`,
		"CREATE TABLE child (id int, r int)",
		"SELECT create_distributed_table('child', 'id', colocate_with => 'items')",
		"ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES items",
		"ALTER TABLE child ADD FOREIGN KEY (r) REFERENCES ref",
		"CREATE TABLE "+longName+" (id int)", "SELECT create_distributed_table('"+longName+"', 'id')",
		"CREATE TABLE doomed (id int)", "SELECT create_distributed_table('doomed', 'id', colocate_with => 'none')",
		// The decoy's constraint must not make the coordinator's shard of another table count as a placeholder.
		"CREATE TABLE kept (id int)", "SELECT citus_add_local_table_to_metadata('kept')",
		`DO $$ BEGIN EXECUTE format('CREATE TABLE decoy (CONSTRAINT matriarch_lost_shard_%s CHECK (false))',
			(SELECT shardid FROM pg_dist_shard WHERE logicalrelid = 'kept'::regclass)); END $$`,
		"SET citus.enable_schema_based_sharding = on",
		"CREATE SCHEMA a", "CREATE SCHEMA b", "CREATE SCHEMA c",
		"CREATE TABLE a.t (id int)", "CREATE TABLE b.t (id int)", "CREATE TABLE c.t (id int)",
		"SET citus.shard_replication_factor = 2", "CREATE TABLE public.twice (id int)",
		"SELECT create_distributed_table('public.twice', 'id')")
	var kept int
	coordinator.Get(db, &kept, `SELECT count(*) FROM generate_series(1, 300) i JOIN pg_dist_placement
		ON shardid = get_shard_id_for_distribution_column('items', i) WHERE groupid = 2`)
	survivor.Exec(db, "BEGIN", "PREPARE TRANSACTION 'citus_3_1_1_0'")
	lost := []fsm.GroupID{1, 3}
	for _, g := range lost {
		f.Servers[g].Kill()
		f.Servers[g] = nil
	}
	coordinator.Exec(db, "SELECT citus_update_node(nodeid, nodename, nodeport + 1) FROM pg_dist_node WHERE groupid = 3")

	const wayOut = "remove-group 1 --accept-data-loss"
	for name, err := range map[string]error{
		"drain":  adm.CheckDrain(ctx, f.Wants(), []fsm.GroupID{1}, citus.RebalanceOptions{}),
		"remove": adm.CheckRemovable(ctx, f.Wants(), 1),
	} {
		if !strings.Contains(fmt.Sprint(err), wayOut) {
			t.Errorf("%s: error %v does not name %q", name, err, wayOut)
		}
	}
	if _, err := adm.FindLoss(ctx, f.Want(), lost[:1]); !strings.Contains(fmt.Sprint(err), "group 3 has no primary") {
		t.Errorf("with only one of the lost groups: %v", err)
	}
	loss, err := adm.FindLoss(ctx, f.Want(), lost)
	require.NoError(t, err)
	require.Len(t, loss.Shards, 9, loss)
	require.Len(t, loss.Replicas, 1)
	require.Equal(t, 1, loss.Prepared)
	for range 2 {
		require.NoError(t, adm.DetachLostGroups(ctx, f.Term, f.Want(), lost))
	}
	again, err := adm.FindLoss(ctx, f.Want(), lost)
	require.NoError(t, err, "after an interruption")
	require.Equal(t, fmt.Sprint(loss.Shards), fmt.Sprint(again.Shards), "after an interruption: %+v", again)
	delete(f.Servers, 1)
	delete(f.Servers, 3)
	f.ReconcileUntilSynced()
	var n int
	const reload = "WITH i AS (INSERT INTO items SELECT generate_series(1, 300) ON CONFLICT DO NOTHING RETURNING 1) " +
		"SELECT count(*) FROM i"
	if err := coordinator.Query(ctx, db, &n, reload); !strings.Contains(fmt.Sprint(err), "ERROR") {
		t.Errorf("the placeholders accepted %d rows, error %v", n, err)
	}
	coordinator.Exec(db, "DROP TABLE doomed")
	for range 2 {
		require.NoError(t, adm.RecreateLostShards(ctx, f.Term, f.Want()))
	}

	f.CheckItemCount(coordinator, kept)
	survivor.Get(db, &n, reload)
	if n != 300-kept {
		t.Errorf("reloaded %d rows, want %d", n, 300-kept)
	}
	f.CheckItemCount(coordinator, 300)
	for _, s := range f.Servers {
		s.Exec(db, "UPDATE ref SET id = id", `INSERT INTO "Parts" (id, r) SELECT generate_series(1, 300), 1`,
			"INSERT INTO "+longName+" SELECT generate_series(1, 50)", "INSERT INTO twice SELECT generate_series(1, 50)",
			"INSERT INTO a.t VALUES (1)", "INSERT INTO b.t VALUES (1)", "INSERT INTO c.t VALUES (1)")
		s.Get(db, &n, "SELECT count(*) FROM pg_prepared_xacts WHERE gid = 'citus_3_1_1_0'")
		if n != 0 {
			t.Error("the lost group's prepared transaction remains")
		}
	}
	for id := 301; id < 330; id++ {
		insert := fmt.Sprintf("INSERT INTO child VALUES (%d, 1) RETURNING id", id)
		err := coordinator.Query(ctx, db, &n, insert)
		if !strings.Contains(fmt.Sprint(err), "foreign key") {
			t.Errorf("row %d without a parent: error %v", id, err)
		}
	}
	coordinator.Exec(db, "CREATE ROLE someone", "ALTER TABLE items ADD more int", `DROP TABLE "Parts", child, items`)
	f.ReconcileUntilSynced()
}
