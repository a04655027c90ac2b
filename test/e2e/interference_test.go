package e2e

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// execOnSocket runs statements as an administrator on the host would: through the Unix socket, without a password.
func execOnSocket(t *testing.T, n *cluster.Node, statements ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	const options = "user=postgres dbname=postgres statement_timeout=0 default_transaction_read_only=off"
	c, err := pgx.Connect(ctx, fmt.Sprintf("host=%s port=%d %s", socketDir(t, n), 6432, options))
	require.NoError(t, err)
	defer c.Close(ctx)
	for _, s := range statements {
		_, err := c.Exec(ctx, s)
		require.NoError(t, err, s)
	}
}

func socketDir(t *testing.T, n *cluster.Node) string {
	t.Helper()
	cfg, err := config.Load(n.Config())
	require.NoError(t, err)
	return cfg.Complete().PostgreSQL.SocketDir
}

// holdSnapshot leaves a transaction open on a standby. Its snapshot blocks the replay of WAL that removes rows.
func holdSnapshot(t *testing.T, n *cluster.Node, table string) {
	t.Helper()
	c, err := n.Connect(t.Context(), cluster.Database)
	if err == nil {
		_, err = c.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM "+table)
	}
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(context.WithoutCancel(t.Context())) })
}

// startFrozenReceiver starts pg_receivewal against a node, and stops the process with SIGSTOP once it receives WAL.
func startFrozenReceiver(t *testing.T, n *cluster.Node) {
	t.Helper()
	bin, dir := pgtest.Tools(t).Path("pg_receivewal"), t.TempDir()
	cmd := exec.Command(bin, "-D", dir, "-h", socketDir(t, n), "-p", "6432", "-U", "postgres", "-w")
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	for begun := time.Now(); time.Since(begun) < 30*time.Second; {
		if files, _ := filepath.Glob(filepath.Join(dir, "*")); len(files) > 0 {
			_ = cmd.Process.Signal(syscall.SIGSTOP)
			return
		}
	}
	t.Fatal("pg_receivewal received no WAL")
}

// startCPULoad runs the given number of busy loops until the test ends.
func startCPULoad(t *testing.T, loops int) {
	t.Helper()
	for range loops {
		cmd := exec.Command("sh", "-c", "while :; do :; done")
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	}
}

// TestAllAgentsRestartOnBusyHost runs alone, because its CPU load would starve the clusters of other tests.
func TestAllAgentsRestartOnBusyHost(t *testing.T) {
	full.Only(t)
	c := cluster.New(t)
	nodes := addThreeNodes(c)
	mustRun(t, nodes[0], "config", "set", "ttl=20s") // This is the default. The tests normally use a shorter lease.
	switchOver(c, nodes[0], "--yes")
	c.WaitHealthy()
	p, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
	w := c.Write(0)
	startCPULoad(t, 18)
	for range 10 {
		for _, n := range nodes {
			n.Signal(cluster.Agent, syscall.SIGTERM)
		}
		for _, n := range nodes {
			n.WaitExit()
			n.Start()
		}
		c.Eventually("the primary has renewed its lease", func() error { // Otherwise all rounds would share one lease.
			st, err := p.Status()
			if err == nil && (st.Self == nil || st.Self.Rule != "R250") {
				err = errNotYet
			}
			return err
		})
		w.WaitAck()
	}
	if now := c.GroupState(0).Epoch; now != epoch || len(w.Refused()) > 0 {
		t.Errorf("epoch %s became %s; failed writes: %v", epoch, now, w.Refused())
	}
	w.Check()
}

// TestExternalInterference checks that common actions of administrators and other programs neither prevent a failover
// nor cause one.
func TestExternalInterference(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	withoutFailover := func(t *testing.T, what string, do func(p *cluster.Node)) {
		t.Helper()
		p, before := c.WaitPrimary(0), c.GroupState(0).Epoch
		do(p)
		w.WaitAck()
		c.WaitHealthy()
		if now := c.GroupState(0).Epoch; now != before {
			t.Errorf("%s: epoch %s became %s", what, before, now)
		}
	}
	c.RunAll(cluster.Subtest{Name: "a password is changed, and expires", Run: func(t *testing.T) {
		execOnSocket(t, c.WaitPrimary(0), "ALTER ROLE postgres PASSWORD 'x:y@z' VALID UNTIL '2020-01-01'")
		old := c.WaitPrimary(0)
		old.PowerOff()
		p := c.WaitPrimary(0, old)
		w.WaitAck()
		old.Start()
		c.WaitHealthy()
		execOnSocket(t, p, "ALTER ROLE postgres VALID UNTIL 'infinity'")
	}}, cluster.Subtest{Name: "all superusers are locked, and PostgreSQL is killed", Run: func(t *testing.T) {
		p, before := c.WaitPrimary(0), c.GroupState(0).Epoch
		lock := "ALTER ROLE postgres NOLOGIN"
		if pgtest.Tools(t).Version.Major() < 16 { // Later versions do not let the first superuser lose its rights.
			lock += " NOSUPERUSER"
		}
		execOnSocket(t, p, "ALTER ROLE matriarch_manager NOLOGIN NOSUPERUSER", lock)
		p.Signal(cluster.Postmaster, syscall.SIGKILL)
		c.WaitState("another epoch", func(st view.Status) error {
			if now := st.State.Groups[0].Epoch; !before.Less(now) {
				return fmt.Errorf("it is %s", now)
			}
			return nil
		})
		w.WaitAck()
		c.WaitHealthy()
	}}, cluster.Subtest{Name: "all superusers are locked, and the primary's host fails", Run: func(t *testing.T) {
		old := c.WaitPrimary(0)
		execOnSocket(t, old, "ALTER ROLE matriarch_manager NOLOGIN", "ALTER ROLE postgres NOLOGIN")
		w.WaitAck()
		old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		old.Start()
		c.WaitHealthy()
	}}, cluster.Subtest{Name: "the replication role is locked", Run: func(t *testing.T) {
		withoutFailover(t, "a locked role", func(p *cluster.Node) {
			execOnSocket(t, p, "ALTER ROLE matriarch_replication NOLOGIN CONNECTION LIMIT 0",
				"SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
		})
	}}, cluster.Subtest{Name: "settings of a database and of all roles", Run: func(t *testing.T) {
		execOnSocket(t, c.WaitPrimary(0), "ALTER DATABASE postgres SET default_transaction_isolation = 'serializable'",
			"ALTER DATABASE postgres SET default_transaction_read_only = on",
			"ALTER ROLE postgres IN DATABASE postgres SET statement_timeout = '1ms'")
		failOverAndWrite(c)
		execOnSocket(t, c.WaitPrimary(0), "ALTER ROLE postgres IN DATABASE postgres RESET ALL",
			"ALTER DATABASE postgres RESET ALL")
	}}, cluster.Subtest{Name: "ALTER SYSTEM", Run: func(t *testing.T) {
		withoutFailover(t, "settings by ALTER SYSTEM", func(p *cluster.Node) {
			execOnSocket(t, p, "ALTER SYSTEM SET synchronous_standby_names = ''", "ALTER SYSTEM SET fsync = off",
				"ALTER SYSTEM SET primary_conninfo = 'host=nowhere'", "SELECT pg_reload_conf()")
			waitSetting(c, p, "fsync", "on")
			waitSetting(c, p, "primary_conninfo", "")
			c.Eventually("commits wait for standbys", func() error {
				names, err := cluster.Query[string](p, "postgres", "SHOW synchronous_standby_names")
				if err == nil && names == "" {
					err = errors.New("no standby is named")
				}
				return err
			})
		})
	}}, cluster.Subtest{Name: "sockets are cleaned up", Run: func(t *testing.T) {
		withoutFailover(t, "a removed socket", func(p *cluster.Node) {
			left, _ := filepath.Glob(filepath.Join(socketDir(t, p), ".s.PGSQL.*"))
			for _, path := range left {
				if err := syscall.Unlink(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
					t.Fatal(err)
				}
			}
			c.Eventually("list reports the missing socket",
				func() error { return checkListOutput(t, p, "socket", true) })
		})
		mustRun(t, nodes[0], "restart", "--group", "0", "--yes")
		c.WaitHealthy()
	}}, cluster.Subtest{Name: "a query blocks replay on every standby", Run: func(t *testing.T) {
		p := c.WaitPrimary(0)
		p.Exec(cluster.Database, "CREATE TABLE IF NOT EXISTS read_often (n int)", "INSERT INTO read_often VALUES (1)")
		for _, s := range others(nodes, p) {
			c.Eventually("the table is on "+s.Name, func() error {
				_, err := cluster.Query[int](s, cluster.Database, "SELECT n FROM read_often LIMIT 1")
				return err
			})
			holdSnapshot(t, s, "read_often")
		}
		p.Exec(cluster.Database, "TRUNCATE read_often")
		w.WaitAck()
		if r := p.CLI("switchover", "--group", "0", "--yes"); r.Code == 0 ||
			!strings.Contains(r.Out+r.Err, "is behind in WAL replay") {
			t.Errorf("a switchover to a standby that cannot replay: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		if now := c.WaitPrimary(0); now != p {
			t.Errorf("a refused switchover moved the primary from %s to %s", p.Name, now.Name)
		}
		failOverAndWrite(c)
	}}, cluster.Subtest{Name: "a standby is delayed", Run: func(t *testing.T) {
		p := c.WaitPrimary(0)
		late := others(nodes, p)[0]
		execOnSocket(t, late, "ALTER SYSTEM SET recovery_min_apply_delay = '1h'", "SELECT pg_reload_conf()")
		c.Eventually("list calls it delayed", func() error { return checkListOutput(t, p, "delayed by 1h", true) })
		if r := p.CLI("switchover", "--group", "0", "--candidate", late.Name, "--yes"); r.Code == 0 {
			t.Errorf("a switchover to a standby that is an hour late: %s", r.Out)
		}
		p.PowerOff()
		c.WaitPrimary(0, p)
		w.WaitAck()
		p.Start()
		execOnSocket(t, late, "ALTER SYSTEM RESET recovery_min_apply_delay", "SELECT pg_reload_conf()")
		c.WaitHealthy()
	}}, cluster.Subtest{Name: "a WAL streaming client hangs", Run: func(t *testing.T) {
		for _, n := range nodes {
			startFrozenReceiver(t, n)
		}
		failOverAndWrite(c)
	}}, cluster.Subtest{Name: "a base backup hangs", Run: func(t *testing.T) {
		p := c.WaitPrimary(0)
		rest := others(nodes, p)
		copying := "pg_basebackup -D " + rest[0].DataDir()
		setSettings(t, c, "replica_max_rate=32kB") // The clone must not finish before it is stopped.
		mustRun(t, p, "reinit", rest[0].Name, "--yes")
		c.Eventually("the clone has started",
			func() error { return exec.Command("pkill", "-STOP", "-f", copying).Run() })
		setSettings(t, c, "replica_max_rate=off")
		p.PowerOff()
		if now := c.WaitPrimary(0, p); now != rest[1] {
			t.Errorf("%s was promoted although it was being cloned", now.Name)
		}
		w.WaitAck()
		_ = exec.Command("pkill", "-CONT", "-f", copying).Run() // The process may have exited.
		p.Start()
		c.WaitHealthy()
	}}, cluster.Subtest{Name: "PostgreSQL is restarted manually without automatic failover", Run: func(t *testing.T) {
		mustRun(t, nodes[0], "config", "set", "--group", "0", "automatic_failover=false")
		p := c.WaitPrimary(0)
		p.Signal(cluster.Postmaster, syscall.SIGINT)
		c.WaitState("the same node is primary", func(st view.Status) error {
			if g := st.State.Groups[0]; !g.IsOpen() || g.Lease.Holder != p.ID() {
				return fmt.Errorf("the lease: %+v", g.Lease)
			}
			return nil
		})
		w.WaitAck()
		mustRun(t, nodes[0], "config", "set", "--group", "0", "automatic_failover=true")
		c.WaitHealthy()
		if now := c.WaitPrimary(0); now != p {
			t.Errorf("the primary of a paused group moved from %s to %s", p.Name, now.Name)
		}
	}}, cluster.Subtest{Name: "the configuration file is reloaded", Run: func(t *testing.T) {
		withoutFailover(t, "a reload", func(p *cluster.Node) {
			agent, zone := p.PID(cluster.Agent), func() string { return c.State().Nodes[p.ID()].Zone }
			change := func(with string) {
				cfg, err := config.Load(p.Config())
				if err == nil {
					cfg.Node.Zone = with
					err = cfg.Save(p.Config())
				}
				require.NoError(t, err)
				p.Signal(cluster.Agent, syscall.SIGHUP)
			}
			change("north")
			c.Eventually("the new zone is in effect", func() error {
				if got := zone(); got != "north" {
					return fmt.Errorf("it is %q", got)
				}
				return nil
			})
			if now := p.PID(cluster.Agent); now != agent {
				t.Errorf("process %d became %d", agent, now)
			}
		})
	}})
	w.Check()
}
