package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// setParameters changes postgresql.parameters of nodes and restarts their agents, one after the other.
func setParameters(c *cluster.Cluster, nodes []*cluster.Node, change func(parameters map[string]string)) {
	c.T.Helper()
	for _, n := range nodes {
		cfg, err := config.Load(n.Config())
		require.NoError(c.T, err)
		if cfg.PostgreSQL.Parameters == nil {
			cfg.PostgreSQL.Parameters = map[string]string{}
		}
		change(cfg.PostgreSQL.Parameters)
		require.NoError(c.T, cfg.Save(n.Config()))
		n.Stop()
		n.Start()
		c.WaitHealthy()
	}
}

func waitSetting(c *cluster.Cluster, n *cluster.Node, name, want string) {
	c.T.Helper()
	c.Eventually(fmt.Sprintf("%s has %s = %s", n.Name, name, want), func() error {
		got, err := cluster.Query[string](n, "postgres", "SELECT current_setting($1)", name)
		if err == nil && got != want {
			err = fmt.Errorf("it is %s", got)
		}
		return err
	})
}

// failOverAndWrite powers off the primary of group 0, waits until the new primary accepts writes, and starts the old
// one again.
func failOverAndWrite(c *cluster.Cluster) {
	c.T.Helper()
	old := c.WaitPrimary(0)
	old.PowerOff()
	next := c.WaitPrimary(0, old)
	c.Eventually(next.Name+" accepts writes", func() error {
		_, err := cluster.Query[int](next, cluster.Database, "SELECT 1 FROM pg_logical_emit_message(true, 'x', 'y')")
		return err
	})
	old.Start()
	c.WaitHealthy()
}

// TestSettings checks that edits to PostgreSQL's configuration and misleading queries neither prevent a failover nor
// cause a standby to be cloned.
func TestSettings(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	c.Run("a query imitates a log message", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(nodes, p)[0]
		for start := time.Now(); time.Since(start) < 3*time.Second; {
			_, _ = cluster.Query[int](s, "postgres", `SELECT 1 FROM "has already been removed"`)
			_, _ = cluster.Query[bool](s, "postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_wal_receiver")
		}
		c.WaitHealthy()
		if aside, _ := filepath.Glob(s.DataDir() + ".set-aside*"); len(aside) > 0 {
			t.Errorf("the standby was cloned: %v", aside)
		}
	})

	c.Run("invalid lines in postgresql.conf", func(t *testing.T) {
		for _, n := range nodes {
			path := filepath.Join(n.DataDir(), "postgresql.conf")
			old, err := os.ReadFile(path)
			if err == nil {
				const invalid = "no_such_setting = 1\nfsync = off\nrecovery_target_time = '2020-01-01 00:00:00+00'\n"
				err = os.WriteFile(path, append([]byte(invalid), old...), 0o600)
			}
			require.NoError(t, err)
		}
		failOverAndWrite(c)
		p := c.WaitPrimary(0)
		waitSetting(c, p, "fsync", "on")
		c.Eventually("list reports the invalid lines", func() error {
			r := p.CLI("list")
			for _, want := range []string{
				"line 1 was commented out", "fsync = 'off' has no effect", "recovery_target_time",
			} {
				if !strings.Contains(r.Out, want) {
					return fmt.Errorf("list does not say %q\n%s%s", want, r.Out, r.Err)
				}
			}
			return nil
		})
	})

	c.Run("a parameter is removed", func(t *testing.T) {
		setParameters(c, nodes, func(p map[string]string) { p["autovacuum_freeze_max_age"] = "300000000" })
		if r := nodes[0].CLI("restart", "--group", "0", "--yes"); r.Code != 0 {
			t.Fatalf("%s%s", r.Out, r.Err)
		}
		setParameters(c, nodes, func(p map[string]string) { delete(p, "autovacuum_freeze_max_age") })
		failOverAndWrite(c)
	})

	c.Run("limits up and down", func(t *testing.T) {
		for _, v := range []string{"150", "90"} {
			setParameters(c, nodes, func(p map[string]string) { p["max_connections"] = v })
			c.WaitState("the primary waits for a restart", func(st view.Status) error {
				if g := st.State.Groups[0]; !st.State.Nodes[g.Lease.Holder].Report.PendingRestart {
					return errors.New("no restart is pending on the primary")
				}
				return nil
			})
			if r := nodes[0].CLI("restart", "--group", "0", "--yes"); r.Code != 0 {
				t.Fatalf("%s%s", r.Out, r.Err)
			}
			for _, n := range nodes {
				waitSetting(c, n, "max_connections", v)
			}
			c.Eventually("no restart is pending", func() error {
				return checkListOutput(t, nodes[0], "restart pending", false)
			})
		}
	})

	c.Run("a value that prevents startup", func(t *testing.T) {
		p := c.WaitPrimary(0)
		setParameters(c, []*cluster.Node{p}, func(p map[string]string) { p["unix_socket_group"] = "no_such_group" })
		r := p.CLI("restart", "--group", "0", "--yes")
		if r.Code == 0 || !strings.Contains(r.Out+r.Err, "unix_socket_group") {
			t.Errorf("exit %d %s%s: the output does not name the parameter", r.Code, r.Out, r.Err)
		}
		if now := c.WaitPrimary(0); now != p {
			t.Errorf("%s is primary instead of %s, which should have started with its previous value", now.Name, p.Name)
		}
		p.Stop()
		cfg, err := config.Load(p.Config())
		if err == nil {
			delete(cfg.PostgreSQL.Parameters, "unix_socket_group")
			err = cfg.Save(p.Config())
		}
		require.NoError(t, err)
		p.Start()
		c.WaitHealthy()
	})

	c.Run("another port", func(t *testing.T) {
		for _, n := range nodes {
			cfg, err := config.Load(n.Config())
			require.NoError(t, err)
			was := cfg.PostgreSQL.Listen
			listen := func(addr string) {
				cfg.PostgreSQL.Listen = addr
				require.NoError(t, cfg.Save(n.Config()))
				n.Stop()
				n.Start()
				c.WaitHealthy()
			}
			listen("0.0.0.0:6499")
			c.Eventually("list reports the pending change", func() error {
				return checkListOutput(t, n, "cannot change postgresql.listen", true)
			})
			listen(was)
		}
		failOverAndWrite(c)
	})

	c.Run("a missing library", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(nodes, p)[0]
		setParameters(c, []*cluster.Node{s}, func(p map[string]string) {
			p["shared_preload_libraries"] = "no_such_library"
		})
		s.Interrupt()
		s.Start()
		c.Eventually("list and explain name the missing library", func() error {
			for _, args := range [][]string{{"list"}, {"explain", s.Name}} {
				r := p.CLI(args...)
				if !strings.Contains(r.Out, "no_such_library") || !strings.Contains(r.Out, s.Name) {
					return fmt.Errorf("%v: %s%s", args, r.Out, r.Err)
				}
			}
			return nil
		})
		s.Stop()
		cfg, err := config.Load(s.Config())
		if err == nil {
			delete(cfg.PostgreSQL.Parameters, "shared_preload_libraries")
			err = cfg.Save(s.Config())
		}
		require.NoError(t, err)
		s.Start()
		c.WaitHealthy()
	})
}
