package citus_test

import (
	"fmt"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestSequenceTrigger alters sequences as Citus does when it activates a worker, so it also runs with the stand-in.
func TestSequenceTrigger(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	worker, start := f.Servers[1], citus.SequenceRangeStart(1)
	restart := fmt.Sprintf("MINVALUE %d START %[1]d RESTART %[1]d", start)
	const odd = `public."$$'é"`
	trigger := citus.SequenceTriggerSQL(1, plan.SequenceBlocks{"": 2, "public.spent": 255}, plan.SequenceBlocks{odd: 6})
	worker.Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off", trigger,
		"CREATE SEQUENCE ranged", "ALTER SEQUENCE ranged "+restart,
		"CREATE SEQUENCE "+odd, "ALTER SEQUENCE "+odd+" "+restart,
		"CREATE SEQUENCE spent", fmt.Sprintf("ALTER SEQUENCE spent MAXVALUE %d %s", start+1<<48, restart),
		"CREATE SEQUENCE local", "ALTER SEQUENCE local CACHE 1",
		fmt.Sprintf("CREATE SEQUENCE ahead MINVALUE %d", start), fmt.Sprintf("SELECT setval('ahead', %d)", start+5<<40),
		"ALTER SEQUENCE ahead CACHE 1")
	draws := map[string]int64{
		"ranged": start + 3<<40 + 1, odd: start + 7<<40 + 1, "local": 1, "ahead": start + 5<<40 + 1,
	}
	for name, want := range draws {
		var got int64
		worker.Get(citustest.AppDB, &got, "SELECT nextval($1::text)", name)
		if got != want {
			t.Errorf("sequence %s drew %d, want %d", name, got, want)
		}
	}
	session := worker.Session(citustest.AppDB)
	if _, err := session.Exec(t.Context(), "SELECT nextval('spent')"); pgxutil.State(err) != "2200H" {
		t.Errorf("a sequence without unused values: %v, want the error of its maximum value", err)
	}

	// Each activation fails after Citus has altered a sequence from which clients keep drawing.
	want := plan.SequenceBlocks{"public.ranged": 3, odd: 7, "public.ahead": 5, "public.spent": 255}
	for range 3 {
		reached, err := citus.ReadReachedBlocks(t.Context(), session, 1)
		if err != nil || !maps.Equal(reached, want) {
			t.Fatalf("reached blocks %v, error %v; want %v", reached, err, want)
		}
		worker.Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off",
			citus.SequenceTriggerSQL(1, plan.SequenceBlocks{"": 2}, reached),
			"BEGIN", "ALTER SEQUENCE ranged OWNER TO CURRENT_USER", "ROLLBACK", "SELECT nextval('ranged')")
	}
	var next int
	f.Servers[0].Get(citustest.AppDB, &next, "SELECT nextval('pg_dist_groupid_seq')")
	if next != 2 {
		t.Errorf("Citus would give the next group the number %d, want 2", next)
	}
}

func TestSetvalUsesUpOnlyItsOwnSequence(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	const local = "SET citus.enable_ddl_propagation = off"
	start := citus.SequenceRangeStart(1)
	f.Servers[0].Exec(citustest.AppDB, local, "CREATE SEQUENCE shared")
	for _, name := range []string{"shared", "only_here"} {
		f.Servers[1].Exec(citustest.AppDB, local, fmt.Sprintf("CREATE SEQUENCE %s MINVALUE %d", name, start),
			fmt.Sprintf("SELECT setval('%s', %d)", name, start+254<<40+1))
	}
	require.NoError(t, f.Pool.Admin.RemoveGroup(t.Context(), f.Term, f.Wants(), 1))
	f.ReconcileUntilSynced()
	f.Servers[0].Exec(citustest.AppDB, local, "ALTER SEQUENCE shared RENAME TO renamed")
	want := plan.SequenceBlocks{"": 2, "public.renamed": 255}
	got, err := citus.ReadRecordedBlocks(t.Context(), f.Servers[0].Session(citustest.AppDB), 1)
	if !maps.Equal(got, want) {
		t.Errorf("recorded blocks %v, error %v; want %v", got, err, want)
	}

	f.Servers[0].Exec(citustest.AppDB, "UPDATE matriarch.sequence_blocks SET last_used = 255")
	require.NoError(t, f.Pool.Admin.RemoveGroup(t.Context(), f.Term, f.Wants(), 1))
	_, err = f.Reconcile()
	require.ErrorContains(t, err, "used up its range", "a group without an unused block")
}

func TestSequenceTableIsCreatedAgain(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.Servers[0].Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off", "DROP TABLE matriarch.sequence_blocks")
	f.ReconcileUntilSynced()
	var exists bool
	f.Servers[0].Get(citustest.AppDB, &exists, "SELECT to_regclass('matriarch.sequence_blocks') IS NOT NULL")
	if !exists {
		t.Error("matriarch.sequence_blocks is still missing")
	}
}

func TestSequenceValuesNeverRepeat(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	if !f.Servers[0].Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in gives sequences no ranges")
	}
	f.ExtraDatabases = []string{"second"}
	f.ReconcileUntilSynced()
	databases := []string{citustest.AppDB, "second"}
	for _, db := range databases {
		f.Servers[0].Exec(db, "CREATE SEQUENCE free",
			`CREATE TABLE ids (k int, serial_id bigserial, identity_id bigint GENERATED ALWAYS AS IDENTITY,
				default_id bigint DEFAULT nextval('free'), small_id serial)`,
			fmt.Sprintf("SELECT citus_set_node_property('%s', %d, 'shouldhaveshards', false)",
				f.Servers[2].Addr.Host, f.Servers[2].Addr.Port),
			"SELECT create_distributed_table('ids', 'k', shard_count => 2)")
	}
	insert := func(when string) {
		t.Helper()
		f.ReconcileUntilSynced()
		for _, db := range databases {
			f.Servers[2].Exec(db, "INSERT INTO ids (k, small_id) VALUES (1, 0), (2, 0)")
			var repeats, triggers int
			f.Servers[0].Get(db, &repeats, `SELECT 3 * count(*) - count(DISTINCT serial_id)
				- count(DISTINCT identity_id) - count(DISTINCT default_id) FROM ids`)
			f.Servers[2].Get(db, &triggers, "SELECT count(*) FROM pg_event_trigger WHERE evtname ~ '^matriarch'")
			if repeats != 0 || triggers != 0 {
				t.Fatalf("%s, database %s: %d values repeated, %d triggers left", when, db, repeats, triggers)
			}
		}
	}
	remove := func() {
		t.Helper()
		f.RetiredGroups = []fsm.GroupID{2}
		require.NoError(t, f.Pool.Admin.RemoveGroup(t.Context(), f.Term, f.Wants(), 2))
		f.RetiredGroups = nil
	}
	replaceHost := func() {
		f.Servers[2].Kill()
		f.Servers[2] = citustest.NewServer(t).Create()
	}

	insert("at first")
	remove()
	insert("after the group was added again")
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_node SET isactive = false WHERE groupid = 2")
	insert("after another activation")

	// Two sequences outrun their block, into the values with which the next two registrations would begin.
	var last int64
	f.Servers[0].Get(citustest.AppDB, &last, "SELECT last_used FROM matriarch.sequence_blocks WHERE groupid = 2")
	f.Servers[2].Exec(citustest.AppDB,
		fmt.Sprintf("SELECT setval('free', %d)", citus.SequenceRangeStart(2)+(last+1)<<40))
	f.Servers[2].Exec(citustest.AppDB,
		fmt.Sprintf("SELECT setval('ids_identity_id_seq', %d)", citus.SequenceRangeStart(2)+(last+2)<<40))
	insert("beyond the block")
	remove()
	replaceHost()
	insert("on a new host")
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_node SET isactive = false WHERE groupid = 2")
	insert("after an activation of the new host")
}

func TestNextSequenceBlocks(t *testing.T) {
	type b = plan.SequenceBlocks
	for name, tt := range map[string]struct{ recorded, reached, want b }{
		"a number without a record":      {nil, nil, b{"": 1}},
		"a new host, a former number":    {b{"": 3}, nil, b{"": 4}},
		"a sequence in its block":        {b{"": 3}, b{"s": 3}, b{"": 4}},
		"a sequence ahead of its record": {b{"": 1}, b{"s": 7, "t": 1}, b{"": 2, "s": 8}},
		"a sequence with a record":       {b{"": 2, "s": 8}, b{"s": 5}, b{"": 3, "s": 9}},
		"a record that was overtaken":    {b{"": 9, "s": 8}, nil, b{"": 10}},
		"the last block":                 {b{"": 254}, nil, b{"": 255}},
		"a sequence near the end":        {b{"": 1}, b{"s": 254}, b{"": 2, "s": 255}},
		"a sequence without values":      {b{"": 1, "s": 256}, b{"t": 255}, b{"": 2, "s": 256, "t": 256}},
	} {
		if got := citus.NextSequenceBlocks(tt.recorded, tt.reached); !maps.Equal(got, tt.want) {
			t.Errorf("%s: blocks %v, want %v", name, got, tt.want)
		}
	}
}
