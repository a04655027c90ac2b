package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
)

// TestOverriddenSynchronousStandbyNames changes synchronous_standby_names in several ways that bypass the agent.
func TestOverriddenSynchronousStandbyNames(t *testing.T) {
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "degrade_after=1h")
	primary := c.WaitPrimary(0)
	recorded := showSetting(t, primary, "synchronous_standby_names")
	waitRestored := func() {
		c.Eventually("the parameter is restored", func() error {
			if got := showSetting(c.T, primary, "synchronous_standby_names"); got != recorded {
				return fmt.Errorf("it is %q, want %q", got, recorded)
			}
			return nil
		})
	}

	c.Run("a rewritten postgresql.conf has no effect", func(t *testing.T) {
		primary.Freeze(cluster.Agent)
		defer primary.Thaw(cluster.Agent)
		conf := "synchronous_standby_names = ''\nsynchronous_commit = off\n"
		require.NoError(t, os.WriteFile(filepath.Join(primary.DataDir(), "postgresql.conf"), []byte(conf), 0o600))
		execOnSocket(t, primary, "ALTER SYSTEM SET synchronous_commit = local")
		reloadAndWait(c, primary)
		if got := showSetting(t, primary, "synchronous_standby_names"); got != recorded {
			t.Errorf("synchronous_standby_names is %q, want %q", got, recorded)
		}
		if got := showSetting(t, primary, "synchronous_commit"); got != "on" {
			t.Errorf("synchronous_commit is %q", got)
		}
	})

	for _, value := range []string{"", "*"} {
		c.Run(fmt.Sprintf("ALTER SYSTEM sets it to %q", value), func(t *testing.T) {
			c.WaitHealthy()
			resume := stopReceivers(t, others(nodes, primary))
			defer resume()
			execOnSocket(t, primary, "ALTER SYSTEM SET synchronous_standby_names = '"+value+"'",
				"SELECT pg_reload_conf()")
			c.WaitState("the override is recorded", func(st view.Status) error {
				if sync := st.State.Groups[0].Sync; !sync.Overridden || sync.Sets[0].K != 0 {
					return fmt.Errorf("the synchronous set is %+v", sync)
				}
				return nil
			})
			waitRestored()
			r := primary.CLI("status", "--check")
			if r.Code == 0 || !strings.Contains(r.Out, "synchronous_standby_names") {
				t.Errorf("status --check before a barrier has passed: %+v", r)
			}
		})
	}
	c.WaitHealthy()
	// The agent may record the last override a second time, which starts another barrier.
	c.WaitState("a barrier has removed the empty set", func(st view.Status) error {
		if sync := st.State.Groups[0].Sync; sync.Overridden || sync.IsJoint() {
			return fmt.Errorf("the synchronous set is %+v", sync)
		}
		return nil
	})
}

// showSetting returns the value of a parameter in a new session.
func showSetting(t testing.TB, n *cluster.Node, name string) string {
	t.Helper()
	value, err := cluster.Query[string](n, "postgres", "SELECT current_setting($1)", name)
	require.NoError(t, err)
	return value
}

// reloadAndWait returns once new sessions use the configuration files as they are now.
func reloadAndWait(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	before := time.Now()
	n.Signal(cluster.Postmaster, syscall.SIGHUP)
	c.Eventually("the configuration is reloaded", func() error {
		at, err := cluster.Query[time.Time](n, "postgres", "SELECT pg_conf_load_time()")
		if err == nil && at.Before(before) {
			err = fmt.Errorf("it was last loaded at %s", at)
		}
		return err
	})
}

// stopReceivers suspends the WAL receivers of the standbys until resume is called.
func stopReceivers(t *testing.T, standbys []*cluster.Node) (resume func()) {
	t.Helper()
	var pids []int
	for _, n := range standbys {
		pid, err := cluster.Query[int](n, "postgres", "SELECT pid FROM pg_stat_wal_receiver")
		if err == nil {
			err = syscall.Kill(pid, syscall.SIGSTOP)
		}
		require.NoError(t, err)
		pids = append(pids, pid)
	}
	return func() {
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGCONT) // the receiver may have exited
		}
	}
}
