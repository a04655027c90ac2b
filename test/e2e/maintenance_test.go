package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/fence"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestMaintenance checks that Matriarch does not stop, start or promote any server while an operator works on a group
// in maintenance mode.
func TestMaintenance(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	p := c.WaitPrimary(0)
	standbys := others(nodes, p)

	c.Run("without a majority, and restarted manually", func(t *testing.T) {
		w := c.Write(0)
		local := p.WriteLocally()
		mustRun(t, p, "config", "set", "strict=false") // The primary is to commit without its standbys.
		defer mustRun(t, p, "config", "set", "strict=auto")
		mustRun(t, p, "maintenance", "begin", "--yes", "--for", "1s")
		c.Eventually("the alert's metric", func() error {
			if !strings.Contains(scrape(t, c.Leader()), "matriarch_group_maintenance_until_timestamp_seconds") {
				return errors.New("missing")
			}
			return nil
		})
		postmaster := p.PID(cluster.Postmaster)
		for _, s := range standbys {
			s.PowerOff()
		}
		c.Eventually("the lease deadline has passed", func() error {
			st, err := p.SentinelStatus()
			if err == nil && (!st.FencingSuspended || !st.Deadline.Passed(fence.Clock())) {
				err = errors.New("not yet")
			}
			return err
		})
		local.WaitWrites(10)
		w.WaitAck()
		p.Kill9(cluster.Agent)
		p.Start()
		local.WaitWrites(10)
		if now := p.PID(cluster.Postmaster); now != postmaster {
			t.Errorf("PostgreSQL was restarted: %d, then %d", postmaster, now)
		}
		runPgCtl(t, p, "restart")
		w.WaitAck()
		for _, s := range standbys {
			s.Start()
		}
		c.Eventually("a switchover is refused", func() error {
			if r := p.CLI("switchover", "--yes"); r.Code == 0 || !strings.Contains(r.Err, "in maintenance mode") {
				return fmt.Errorf("%s%s", r.Out, r.Err)
			}
			return nil
		})
		runPgCtl(t, p, "stop")
		runPgCtl(t, p, "start")
		// PostgreSQL's account needs no password.
		runPGTool(t, "", "psql", "-X", "-h", filepath.Join(p.Dir, "run"), "-p", "6432", "-U", "postgres", "-c",
			"SELECT 1")
		mustRun(t, standbys[0], "maintenance", "end", "--yes")
		c.WaitHealthy()
		if now := c.WaitPrimary(0); now != p {
			t.Errorf("%s is the primary, not %s", now.Name, p.Name)
		}
		w.Check()
	})

	c.Run("a manually started server cannot be fenced", func(t *testing.T) {
		postmaster := p.PID(cluster.Postmaster)
		sentinel := p.PID(cluster.Sentinel)
		p.Kill9(cluster.Agent) // Kill the agent first, or it would kill the server.
		require.NoError(t, syscall.Kill(sentinel, syscall.SIGKILL))
		now := c.WaitPrimary(0, p)
		c.Eventually("list reports the unfenced server", func() error {
			if r := now.CLI("list"); !strings.Contains(r.Out, "may still accept writes") {
				return errors.New(r.Out)
			}
			return nil
		})
		if r := now.CLI("dsn"); !strings.Contains(r.Out, now.IP) || strings.Contains(r.Out, p.IP) {
			t.Errorf("the DSN should name %s and not %s: %+v", now.Name, p.Name, r)
		}
		// An agent that dies while it kills the server leaves it in this state.
		_ = syscall.Kill(postmaster, syscall.SIGSTOP)
		p.Start()
		c.WaitHealthy()
	})

	c.Run("another server is promoted manually", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(nodes, p)[0]
		p.Exec(cluster.Database, "CREATE TABLE by_hand (name text)")
		mustRun(t, p, "maintenance", "begin", "--yes")
		c.Eventually("fencing is suspended on the standby", func() error {
			if st, err := s.SentinelStatus(); err != nil || !st.FencingSuspended {
				return errors.New("not yet")
			}
			return nil
		})
		runPgCtl(t, s, "promote")
		s.Exec(cluster.Database, "INSERT INTO by_hand VALUES ('here')")
		c.Eventually("list reports the manual promotion", func() error {
			if r := p.CLI("list"); !strings.Contains(r.Out, s.Name+" was promoted manually") {
				return errors.New(r.Out)
			}
			return nil
		})
		r := p.CLI("maintenance", "end", "--yes")
		if r.Code == 0 || !strings.Contains(r.Err, s.Name+" was promoted manually") {
			t.Errorf("%s%s", r.Out, r.Err)
		}
		r = p.CLI("maintenance", "end", "--yes", "--primary", s.Name)
		if r.Code == 0 || !strings.Contains(r.Err, p.Name+" still accepts writes") {
			t.Errorf("%s%s", r.Out, r.Err)
		}
		runPgCtl(t, p, "stop")
		mustRun(t, p, "maintenance", "end", "--yes", "--primary", s.Name)
		c.WaitHealthy()
		for _, n := range nodes {
			got, err := cluster.Query[int](n, cluster.Database, "SELECT count(*)::int FROM by_hand")
			if err != nil || got != 1 {
				t.Errorf("%s has %d rows, %v", n.Name, got, err)
			}
		}
	})
}

// runPgCtl runs pg_ctl on a node's server, as a DBA would.
func runPgCtl(t *testing.T, n *cluster.Node, what string) {
	t.Helper()
	args := []string{what, "-w", "-D", n.DataDir()}
	if what == "start" || what == "restart" {
		args = append(args, "-l", filepath.Join(n.Dir, "run", "hand.log"))
	}
	runPGTool(t, "", "pg_ctl", args...)
}

// TestOnCrashStay checks that with on_crash=stay the same node becomes primary again after a backend crash, and that
// another node takes over after repeated crashes.
func TestOnCrashStay(t *testing.T) {
	full.Only(t)
	c, _ := startThreeNodes(t)
	p := c.WaitPrimary(0)
	mustRun(t, p, "config", "set", "--group", "0", "on_crash=stay")
	w := c.Write(0)
	for crash := 1; ; crash++ {
		before := c.GroupState(0).Epoch
		conn, err := p.Connect(t.Context(), cluster.Database)
		require.NoError(t, err)
		require.NoError(t, syscall.Kill(int(conn.PgConn().PID()), syscall.SIGKILL))
		_ = conn.Close(t.Context())
		waitEpoch(c, before)
		w.WaitAck()
		now := c.WaitPrimary(0)
		if stays := now == p; stays != (crash <= 2) {
			t.Errorf("crash %d: %s is the primary, it was %s", crash, now.Name, p.Name)
		}
		if now != p || crash > 3 {
			break
		}
		c.WaitHealthy()
	}
	w.Check()
}

// waitEpoch waits until any primary of group 0 accepts writes in a later epoch.
func waitEpoch(c *cluster.Cluster, after fsm.Epoch) {
	c.T.Helper()
	c.Eventually("a primary accepts writes in a later epoch", func() error {
		if g := c.GroupState(0); !after.Less(g.Epoch) || !g.IsOpen() {
			return errors.New("not yet")
		}
		return nil
	})
}
