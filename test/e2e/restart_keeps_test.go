package e2e

import (
	"strings"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/turn"
)

// TestSlotsAndUnloggedTables checks what restarts keep, and what a switchover and a failover report.
func TestSlotsAndUnloggedTables(t *testing.T) {
	turn.Long(t)
	c, nodes := three(t)
	primary := c.WaitPrimary(0)
	primary.Exec(cluster.Database,
		"CREATE TABLE cdc (n int)", "CREATE UNLOGGED TABLE cache AS SELECT generate_series(1, 1000) n")
	mustRun(t, primary, "slots", "add", "archive", "--type", "physical")
	mustRun(t, primary, "slots", "add", "cdc", "--type", "logical", "--database", cluster.Database,
		"--plugin", "test_decoding")
	waitSlots(t, c, nodes)
	primary.Exec(cluster.Database, "INSERT INTO cdc VALUES (1)")

	c.Run("two restarts keep both", func(t *testing.T) {
		for range 2 {
			mustRun(t, primary, "restart", "--group", "0", "--role", "primary", "--yes")
			c.WaitHealthy()
		}
		for query, want := range map[string]int{
			"SELECT count(*) FROM cache": 1000,
			"SELECT count(*) FROM pg_logical_slot_peek_changes('cdc', null, null) WHERE data LIKE '%public.cdc%'": 1,
		} {
			if got, err := cluster.Query[int](primary, cluster.Database, query); err != nil || got != want {
				t.Errorf("%s: got %d, want %d, error %v", query, got, want, err)
			}
		}
	})

	c.Run("a switchover names the unlogged table", func(t *testing.T) {
		consume(t, primary, 1) // A standby's copy of the slot may become complete only when the consumer advances.
		waitSlots(t, c, nodes)
		if r := primary.CLI("switchover", "--dry-run"); !strings.Contains(r.Out+r.Err, "cache") {
			t.Errorf("%+v", r)
		}
	})

	followRunbook(c, "unsafe-slot", func(t *testing.T, o *operator) {
		primary.PowerOff()
		next := c.WaitPrimary(0, primary)
		primary.Start()
		listSays(c, next, "slot cdc")
		if r := next.CLI("status", "--check"); r.Code == 0 {
			t.Errorf("status --check passes with an unsafe slot: %+v", r)
		}
		o.with("SLOT", "cdc").next(next, "unsafe")
		o.next(next)
		c.WaitHealthy()
		waitSlots(t, c, nodes)

		next.PowerOff()
		last := c.WaitPrimary(0, next)
		next.Start()
		listSays(c, last, "slot cdc")
		o.next(last)
		c.WaitHealthy()
		mustRun(t, last, "status", "--check")
	})
}
