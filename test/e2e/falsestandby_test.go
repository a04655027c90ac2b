package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

// TestFalseSynchronousStandby lets a role with REPLICATION confirm future WAL under the name of a standby.
func TestFalseSynchronousStandby(t *testing.T) {
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "degrade_after=1h", "--yes")
	mustRun(t, nodes[0], "config", "set", "failover_on_unhealthy=false", "--yes")
	primary := c.WaitPrimary(0)
	primary.Exec("postgres", "CREATE ROLE cdc LOGIN REPLICATION PASSWORD 'secret'", "CREATE TABLE acknowledged (n int)")
	standbyName := func() string {
		st, err := primary.Status()
		require.NoError(c.T, err)
		return pgformat.AppName(others(nodes, primary)[0].Member(), st.State.Groups[0].Epoch)
	}
	login := func() string {
		return "host=" + strings.Replace(primary.PG(), ":", " port=", 1) + " dbname=postgres user=cdc password=secret"
	}
	waitRecorded := func(want *fsm.FalseStandby) {
		c.WaitState("the false standby is recorded or cleared", func(st view.Status) error {
			got := st.State.Groups[0].FalseStandby
			if (got == nil) != (want == nil) || got != nil && got.Role != want.Role {
				return fmt.Errorf("it is %+v, want %+v", got, want)
			}
			return nil
		})
	}

	followRunbook(c, "false-standby", func(t *testing.T, o *operator) {
		conn := pgtest.ConfirmFutureWAL(t, login(), standbyName())
		o.waitProblem("false-standby")
		for !conn.IsClosed() { // The agent must end the connection.
			_, _ = conn.ReceiveMessage(t.Context())
		}
		primary.Kill9(cluster.Agent)
		primary.Start()
		c.Eventually("the restarted agent reports the role", func() error {
			r := primary.CLI("status", "--check")
			if r.Code == 0 || !strings.Contains(r.Out, `"cdc"`) {
				return fmt.Errorf("status --check: %+v", r)
			}
			return nil
		})
		o.runNext(primary, `"cdc"`, "127.")
		o.with("NODE", primary.Name).runNext(primary)
		o.waitResolved("false-standby")
	})

	c.Run("an unseen visit is found by its effect", func(t *testing.T) {
		c.WaitHealthy()
		name := standbyName()
		primary.Freeze(cluster.Agent)
		require.NoError(t, pgtest.ConfirmFutureWAL(t, login(), name).Close(t.Context()))
		c.Eventually("the walsender has exited", func() error {
			n, err := cluster.Query[int](primary, "postgres", "SELECT count(*) FROM pg_stat_replication "+
				"WHERE usename = 'cdc'")
			if n > 0 {
				return errors.New("it still runs")
			}
			return err
		})
		primary.Thaw(cluster.Agent)
		resume := stopReceivers(t, others(nodes, primary))
		defer resume()
		primary.Exec("postgres", "SET synchronous_commit = on", "INSERT INTO acknowledged VALUES (1)")
		waitRecorded(&fsm.FalseStandby{})
	})

	c.Run("a switchover loses nothing", func(t *testing.T) {
		mustRun(t, primary, "switchover", "--yes")
		waitRecorded(nil)
		primary = c.WaitPrimary(0, primary)
		rows, err := cluster.Query[int](primary, "postgres", "SELECT count(*) FROM acknowledged")
		require.NoError(t, err)
		require.Equal(t, 1, rows)
	})

	c.Run("the primary is restarted", func(t *testing.T) {
		c.WaitHealthy()
		mustRun(t, primary, "config", "set", "failover_on_unhealthy=true", "--yes")
		pgtest.ConfirmFutureWAL(t, login(), standbyName())
		c.WaitState("the restart has succeeded", func(st view.Status) error {
			g := st.State.Groups[0]
			if g.LastOp.Kind != fsm.Restart || !g.LastOp.Succeeded() || g.FalseStandby != nil {
				return fmt.Errorf("the last operation is %+v", g.LastOp)
			}
			return nil
		})
	})
}
