package citus

import (
	"fmt"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/turn"
)

func TestNextSequenceBlock(t *testing.T) {
	for name, tt := range map[string]struct{ recorded, reached, want int }{
		"a number without a record":     {0, 0, 1},
		"a new host, a former number":   {3, 0, 4},
		"a worker ahead of its record":  {1, 7, 8},
		"the last block":                {254, 0, 255},
		"no block left":                 {255, 0, 0},
		"a sequence at the range's end": {1, 256, 0},
	} {
		got, err := nextSequenceBlock(2, tt.recorded, tt.reached)
		if got != tt.want || (err != nil) != (tt.want == 0) {
			t.Errorf("%s: block %d, error %v; want block %d", name, got, err, tt.want)
		}
	}
}

func TestGroupSequenceIsAdvanced(t *testing.T) {
	for next, want := range map[fsm.GroupID]int{1: 1, 2: 1, 3: 0, 9: 0} {
		w, a := formation()
		edit(a, 0, func(c *Actual) { c.NextGroup = next })
		if steps := Diff(w, a); len(steps) != want || want == 1 && steps[0] != (AdvanceGroupSequence{Highest: 2}) {
			t.Errorf("next value %d: steps %v", next, steps)
		}
	}
}

// TestSequenceTrigger alters sequences as Citus does when it activates a worker, so it also runs with the stand-in.
func TestSequenceTrigger(t *testing.T) {
	t.Parallel()
	f := newTrial(t, 1)
	worker, start := f.servers[1], sequenceRangeStart(1)
	restart := fmt.Sprintf("MINVALUE %d START %[1]d RESTART %[1]d", start)
	worker.Exec(appDB, "SET citus.enable_ddl_propagation = off", sequenceTriggerSQL(1, 3),
		"CREATE SEQUENCE ranged", "ALTER SEQUENCE ranged "+restart,
		"CREATE SEQUENCE local", "ALTER SEQUENCE local CACHE 1",
		fmt.Sprintf("CREATE SEQUENCE ahead MINVALUE %d", start), fmt.Sprintf("SELECT setval('ahead', %d)", start+5<<40),
		"ALTER SEQUENCE ahead CACHE 1")
	for name, want := range map[string]int64{"ranged": start + 3<<40 + 1, "local": 1, "ahead": start + 5<<40 + 1} {
		var got int64
		if worker.Get(appDB, &got, "SELECT nextval($1::text)", name); got != want {
			t.Errorf("sequence %s drew %d, want %d", name, got, want)
		}
	}
	worker.Exec(appDB, "SET citus.enable_ddl_propagation = off",
		fmt.Sprintf("CREATE SEQUENCE hostile MINVALUE %d", start),
		fmt.Sprintf("SELECT setval('hostile', %d)", start+lastSequenceBlock<<40))
	if block, err := readReachedBlock(t.Context(), worker.Session(appDB), 1); block != 5 || err != nil {
		t.Errorf("reached block %d, error %v; want block 5", block, err)
	}
	var next int
	if f.servers[0].Get(appDB, &next, "SELECT nextval('pg_dist_groupid_seq')"); next != 2 {
		t.Errorf("Citus would give the next group the number %d, want 2", next)
	}
}

func TestSequenceTableIsCreatedAgain(t *testing.T) {
	t.Parallel()
	f := newTrial(t, 1)
	f.servers[0].Exec(appDB, "SET citus.enable_ddl_propagation = off", "DROP TABLE matriarch.sequence_blocks")
	f.settle()
	var exists bool
	if f.servers[0].Get(appDB, &exists, "SELECT to_regclass('matriarch.sequence_blocks') IS NOT NULL"); !exists {
		t.Error("matriarch.sequence_blocks is still missing")
	}
}

func TestSequenceValuesNeverRepeat(t *testing.T) {
	turn.Long(t)
	t.Parallel()
	f := newTrial(t, 2)
	if !f.servers[0].Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in gives sequences no ranges")
	}
	f.extra = []string{"second"}
	f.settle()
	databases := []string{appDB, "second"}
	for _, db := range databases {
		f.servers[0].Exec(db, "CREATE SEQUENCE free",
			`CREATE TABLE ids (k int, serial_id bigserial, identity_id bigint GENERATED ALWAYS AS IDENTITY,
				default_id bigint DEFAULT nextval('free'), small_id serial)`,
			fmt.Sprintf("SELECT citus_set_node_property('%s', %d, 'shouldhaveshards', false)",
				f.servers[2].addr.Host, f.servers[2].addr.Port),
			"SELECT create_distributed_table('ids', 'k', shard_count => 2)")
	}
	insert := func(when string) {
		t.Helper()
		f.settle()
		for _, db := range databases {
			f.servers[2].Exec(db, "INSERT INTO ids (k, small_id) VALUES (1, 0), (2, 0)")
			var repeats, triggers int
			f.servers[0].Get(db, &repeats, `SELECT 3 * count(*) - count(DISTINCT serial_id)
				- count(DISTINCT identity_id) - count(DISTINCT default_id) FROM ids`)
			f.servers[2].Get(db, &triggers, "SELECT count(*) FROM pg_event_trigger WHERE evtname ~ '^matriarch'")
			if repeats != 0 || triggers != 0 {
				t.Fatalf("%s, database %s: %d values repeated, %d triggers left", when, db, repeats, triggers)
			}
		}
	}
	remove := func() {
		t.Helper()
		f.gone = []fsm.GroupID{2}
		if err := f.pool.RemoveGroup(t.Context(), f.term, f.wants(), 2); err != nil {
			t.Fatal(err)
		}
		f.gone = nil
	}
	replaceHost := func() {
		f.servers[2].Kill()
		f.servers[2] = newServer(t).create()
	}

	insert("at first")
	remove()
	insert("after the group was taken back")
	f.servers[0].Exec(appDB, "UPDATE pg_dist_node SET isactive = false WHERE groupid = 2")
	insert("after another activation")

	// The worker outruns its block, into the values with which the next registration would begin.
	var last int64
	f.servers[0].Get(appDB, &last, "SELECT last_used FROM matriarch.sequence_blocks WHERE groupid = 2")
	f.servers[2].Exec(appDB, fmt.Sprintf("SELECT setval('free', %d)", sequenceRangeStart(2)+(last+1)<<40))
	insert("beyond the block")
	remove()
	replaceHost()
	insert("on a new host")
}
