package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestSlots checks that the consumer of a permanent replication slot receives its unacknowledged changes after a
// failover or a switchover, and that unmanaged slots are not dropped.
func TestSlots(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	p := c.WaitPrimary(0)
	p.Exec(cluster.Database, "CREATE TABLE cdc (n int PRIMARY KEY)")

	c.Run("created on every node", func(t *testing.T) {
		for _, args := range [][]string{
			{"slots", "add", "cdc", "--type", "logical", "--database", cluster.Database, "--plugin", "test_decoding"},
			{"slots", "add", "archive", "--type", "physical"},
		} {
			if r := p.CLI(args...); r.Code != 0 {
				t.Fatalf("%v: %s%s", args, r.Out, r.Err)
			}
		}
		waitSlots(t, c, nodes)
		c.Eventually("slots list shows them", func() error {
			r := p.CLI("slots", "list")
			if r.Code != 0 || strings.Count(r.Out, " cdc ") != 3 || strings.Count(r.Out, " archive ") != 3 {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		if r := p.CLI("slots", "add", "m_custom"); r.Code != 2 || !strings.Contains(r.Err, "slots of standbys") {
			t.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
	})

	c.Run("a transaction is open", func(t *testing.T) {
		conn, err := p.Connect(t.Context(), cluster.Database)
		require.NoError(t, err)
		defer conn.Close(context.Background())
		_, err = conn.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()", pgx.QueryExecModeSimpleProtocol)
		require.NoError(t, err)
		r := p.CLI("slots", "add", "late", "--type", "logical", "--database", cluster.Database,
			"--plugin", "test_decoding", "--wait", "8s")
		require.Equal(t, 1, r.Code, r.Out)
		require.Contains(t, r.Err, "does not exist on the primary yet", r.Out)
		require.Contains(t, r.Err, "waiting for open transactions", r.Out)
		_, err = conn.Exec(t.Context(), "ROLLBACK")
		require.NoError(t, err)
		waitSlot(t, c, p, "the slot is created without another command", "1",
			"SELECT count(*)::text FROM pg_replication_slots "+
				"WHERE slot_name = 'late' AND confirmed_flush_lsn IS NOT NULL")
		if r := p.CLI("slots", "drop", "late"); r.Code != 0 {
			t.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		waitSlot(t, c, p, "the slot is dropped", "0",
			"SELECT count(*)::text FROM pg_replication_slots WHERE slot_name = 'late'")
	})

	row := 0
	insert := func() (n int) {
		row++
		// A new primary accepts connections shortly after it is announced.
		c.Eventually("the new primary accepts an insert", func() error {
			sql := fmt.Sprintf("INSERT INTO cdc VALUES (%d) ON CONFLICT DO NOTHING RETURNING 1", row)
			_, err := cluster.Query[int](c.WaitPrimary(0), cluster.Database, sql)
			// An earlier attempt inserted the row, but its response was lost.
			if errors.Is(err, pgx.ErrNoRows) {
				return nil
			}
			return err
		})
		return row
	}

	c.Run("failover", func(t *testing.T) {
		old := c.WaitPrimary(0)
		seen := insert()
		consumeChanges(t, old, seen)
		waitSlots(t, c, nodes)
		missed := insert()
		old.PowerOff()
		next := c.WaitPrimary(0, old)
		later := insert()
		consumeChanges(t, next, missed, later)
		old.Start()
		c.WaitHealthy()
		waitSlots(t, c, nodes)
	})

	c.Run("switchover", func(t *testing.T) {
		old := c.WaitPrimary(0)
		missed := insert()
		switchOver(c, old, "--force", "--yes")
		next := c.WaitPrimary(0, old)
		c.WaitHealthy()
		consumeChanges(t, next, missed, insert())
		waitSlots(t, c, nodes)
	})

	c.Run("lost, unmanaged and dropped slots", func(t *testing.T) {
		p := c.WaitPrimary(0)
		p.Exec("postgres",
			"SELECT pg_create_physical_replication_slot('unmanaged', true)",
			"SELECT pg_create_physical_replication_slot('citus_shard_move_slot_1', true)",
			"ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'",
			"ALTER SYSTEM SET wal_keep_size = 0",
			"SELECT pg_reload_conf()")
		for range 4 {
			p.Exec("postgres", "SELECT pg_logical_emit_message(true, 'x', 'y')", "SELECT pg_switch_wal()", "CHECKPOINT")
		}
		c.Eventually("list reports the lost slots, except the slot of Citus", func() error {
			r := p.CLI("list")
			if !strings.Contains(r.Out, "slot cdc: the WAL that it needs has been removed") ||
				!strings.Contains(r.Out, "slot unmanaged has lost") ||
				strings.Contains(r.Out, "citus_shard_move_slot_1 has lost") {
				return fmt.Errorf("%s%s", r.Out, r.Err)
			}
			return nil
		})
		p.Exec("postgres", "ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")
		if r := p.CLI("slots", "reset", "cdc"); r.Code != 0 {
			t.Fatalf("%s%s", r.Out, r.Err)
		}
		waitSlot(t, c, p, "cdc and archive are recreated, and the other slots remain", "2 ok, 2 left", `
			SELECT count(*) FILTER (WHERE slot_name IN ('cdc', 'archive') AND wal_status <> 'lost') || ' ok, '
				|| count(*) FILTER (WHERE slot_name IN ('unmanaged', 'citus_shard_move_slot_1')) || ' left'
			FROM pg_replication_slots`)
		for _, name := range []string{"cdc", "archive"} {
			if r := p.CLI("slots", "drop", name); r.Code != 0 {
				t.Fatalf("%s%s", r.Out, r.Err)
			}
		}
		for _, n := range nodes {
			waitSlot(t, c, n, "dropped on "+n.Name, "0",
				"SELECT count(*)::text FROM pg_replication_slots WHERE slot_name IN ('cdc', 'archive')")
		}
		c.WaitHealthy()
	})
}

// consumeChanges reads and acknowledges the changes of the slot cdc, and checks that they are exactly the given rows.
func consumeChanges(t *testing.T, p *cluster.Node, want ...int) {
	t.Helper()
	text, err := cluster.Query[string](p, cluster.Database, `
		SELECT coalesce(string_agg((regexp_match(data, 'n\[integer\]:(\d+)'))[1], ' '), '')
		FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table public.cdc:%'`)
	if got := strings.Fields(text); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the consumer on %s got %v (%v), want %v", p.Name, got, err, want)
	}
}

// waitSlots waits until every standby has both slots, and its copy of cdc has reached the primary's position and
// would be usable after a promotion.
func waitSlots(t *testing.T, c *cluster.Cluster, nodes []*cluster.Node) {
	t.Helper()
	p := c.WaitPrimary(0)
	var at string
	c.Eventually("the primary has the slot", func() (err error) {
		at, err = cluster.Query[string](p, "postgres",
			"SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = 'cdc'")
		return err
	})
	version, err := cluster.Query[int](p, "postgres", "SELECT current_setting('server_version_num')::int / 10000")
	require.NoError(t, err)
	check := checkSlotsCopied
	if version >= 17 {
		check = checkSlotsSynced
	}
	for _, n := range others(nodes, p) {
		c.Eventually("the slots are on "+n.Name, func() error {
			// A standby that is promoted before its copy is complete drops the slot, so waiting would be pointless.
			if current := c.WaitPrimary(0); current != p {
				t.Fatalf("%s unexpectedly replaced %s before the slots were copied", current.Name, p.Name)
			}
			return check(c, p, n, at)
		})
	}
}

// checkSlotsCopied returns nil if the standby has both slots, and has recorded in the current epoch that its copy is
// complete. If not, it advances the slot, because the copy's catalog_xmin moves only while the consumer does.
func checkSlotsCopied(c *cluster.Cluster, p, n *cluster.Node, at string) error {
	have, err := cluster.Query[int](n, "postgres", "SELECT count(*) FROM pg_replication_slots "+
		"WHERE slot_name = 'archive' OR slot_name = 'cdc' AND confirmed_flush_lsn >= '"+at+"'")
	if err != nil || have != 2 {
		return fmt.Errorf("%d of 2 (%w)", have, err)
	}
	var local struct {
		Ready struct {
			Epoch fsm.Epoch `json:"epoch"`
			Names []string  `json:"names"`
		} `json:"ready_slots"`
	}
	b, err := os.ReadFile(filepath.Join(n.Dir, "pg", "local.json"))
	if err == nil {
		err = json.Unmarshal(b, &local)
	}
	if err != nil || local.Ready.Epoch != c.GroupState(0).Epoch || len(local.Ready.Names) != 1 {
		p.Exec(cluster.Database, "CHECKPOINT", "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL)")
		return fmt.Errorf("the copy of cdc is not complete: %s %w", b, err)
	}
	return nil
}

// checkSlotsSynced returns nil if PostgreSQL (17 or later) has synchronized the slot to the standby. It first
// advances the slot, because a new copy stays temporary until the consumer has passed the standby's position.
func checkSlotsSynced(_ *cluster.Cluster, p, n *cluster.Node, at string) error {
	p.Exec(cluster.Database, "CHECKPOINT", "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL)")
	have, err := cluster.Query[int](n, "postgres", "SELECT count(*) FROM pg_replication_slots "+
		"WHERE slot_name = 'archive' OR slot_name = 'cdc' AND confirmed_flush_lsn >= '"+at+
		"' AND synced AND NOT temporary AND invalidation_reason IS NULL")
	if err != nil || have != 2 {
		return fmt.Errorf("%d of 2 (%w)", have, err)
	}
	return nil
}

func waitSlot(t *testing.T, c *cluster.Cluster, n *cluster.Node, what, want, sql string) {
	t.Helper()
	c.Eventually(what, func() error {
		got, err := cluster.Query[string](n, "postgres", sql)
		if err == nil && got != want {
			err = fmt.Errorf("%q, want %q", got, want)
		}
		return err
	})
}
