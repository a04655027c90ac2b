package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
)

// TestFailover kills a group's primary in every way that a process or a host can die, while a client writes.
func TestFailover(t *testing.T) {
	c, nodes := startThreeNodes(t)
	c.WriteInterval = cluster.BusyWriteInterval

	c.Run("set up", func(t *testing.T) {
		p := c.WaitPrimary(0)
		if p != nodes[0] {
			t.Errorf("the first node should be primary, not %s", p.Name)
		}
		names, err := cluster.Query[string](p, "postgres", "SHOW synchronous_standby_names")
		require.NoError(t, err)
		require.True(t, strings.HasPrefix(names, "ANY 1 ("), names)
		require.Equal(t, 1, strings.Count(names, ","))
		for _, n := range nodes {
			want := http.StatusServiceUnavailable
			if n == p {
				want = http.StatusOK
			}
			c.Eventually("the primary is known on "+n.Name, func() error {
				if got := httpStatus(t, n, "/primary"); got != want {
					return fmt.Errorf("GET /primary: %d, want %d", got, want)
				}
				if r := n.CLI("list"); r.Code != 0 || strings.Count(r.Out, "Quorum Standby") != 2 {
					return fmt.Errorf("list: exit %d\n%s%s", r.Code, r.Out, r.Err)
				}
				return nil
			})
		}
	})

	w := c.Write(0)

	c.Run("postmaster killed", func(t *testing.T) {
		old := c.WaitPrimary(0)
		sentinel, identity := old.PID(cluster.Sentinel), inode(t, old.DataDir())
		p, at := killPostmasterUntilFailover(c, old)
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, fmt.Sprintf("the failover from %s to %s", old.Name, p.Name), gap)
		c.WaitHealthy()
		if got := old.PID(cluster.Sentinel); got != sentinel {
			t.Errorf("the sentinel was restarted: PID %d became %d", sentinel, got)
		}
		if inode(t, old.DataDir()) != identity {
			t.Error("the old primary was cloned, want it to follow or be rewound")
		}
		c.Eventually("the API reports the new roles", func() error {
			a, b := httpStatus(t, p, "/primary"), httpStatus(t, old, "/replica")
			if a != http.StatusOK || b != http.StatusOK {
				return fmt.Errorf("%d and %d", a, b)
			}
			return nil
		})
	})

	c.Run("postmaster killed again immediately", func(t *testing.T) {
		killPostmasterUntilFailover(c, c.WaitPrimary(0))
		w.WaitAck()
		c.WaitHealthy()
	})

	c.Run("node killed", func(t *testing.T) {
		old := c.WaitPrimary(0)
		at := old.PowerOff()
		p := c.WaitPrimary(0, old)
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, fmt.Sprintf("failing over from %s to %s", old.Name, p.Name), gap)
		for _, n := range others(nodes, old) {
			c.Eventually(n.Name+" reports the old primary as unreachable", func() error {
				st, err := n.Status()
				if _, silent := st.Silence(old.ID()); err == nil && !silent {
					err = errors.New("not yet")
				}
				return err
			})
		}
		old.Start()
		c.WaitHealthy()
	})

	c.Run("sentinel killed", func(t *testing.T) {
		old, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		at := old.Kill9(cluster.Sentinel)
		c.Eventually("PostgreSQL has died with its parent", func() error {
			if pid := old.PID(cluster.Postmaster); pid != 0 && old.PID(cluster.Sentinel) == 0 {
				return fmt.Errorf("postmaster %d is still running", pid)
			}
			return nil
		})
		p := waitNextPrimary(c, epoch) // The old primary may be back in time for the election.
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, fmt.Sprintf("failing over from %s to %s", old.Name, p.Name), gap)
		c.WaitHealthy()
		if old.PID(cluster.Sentinel) == 0 {
			t.Error("no new sentinel")
		}
	})

	c.Run("manual failover", func(t *testing.T) {
		var at time.Time
		// A candidate that is behind the other standby is refused.
		c.Eventually("the candidate takes over", func() error {
			rest := others(nodes, c.WaitPrimary(0))
			at = time.Now()
			if r := rest[0].CLI("failover", "--group", "0", "--candidate", rest[1].Name, "--yes"); r.Code != 0 {
				return fmt.Errorf("exit %d: %s%s", r.Code, r.Out, r.Err)
			}
			if p := c.WaitPrimary(0); p != rest[1] {
				return fmt.Errorf("the primary is %s, not %s", p.Name, rest[1].Name)
			}
			return nil
		})
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, "the manual failover", gap)
		c.WaitHealthy()
	})

	w.Check()
	waitSameTimeline(t, c)
}

// TestAbsentStandbyCatchesUp checks that the WAL of a stopped standby survives two switchovers, and is then released.
func TestAbsentStandbyCatchesUp(t *testing.T) {
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "-p", "wal_keep_size=0")
	absent, identity := nodes[2], inode(t, nodes[2].DataDir())
	absent.Interrupt()
	for range 2 {
		p := c.WaitPrimary(0)
		standby := others(nodes, p, absent)[0]
		writeSegments(p, 2)
		p.Exec("postgres", "CHECKPOINT")
		waitNumber(c, standby, fmt.Sprintf("SELECT (pg_last_wal_replay_lsn() >= '%s')::int", currentLSN(t, p)), 1)
		standby.Exec("postgres", "CHECKPOINT")
		switchOver(c, p, "--candidate", standby.Name, "--yes")
	}
	absent.Start()
	c.WaitHealthy()
	if inode(t, absent.DataDir()) != identity {
		t.Error("the standby was cloned")
	}
	p := c.WaitPrimary(0)
	released := fmt.Sprintf("SELECT count(*) FROM pg_replication_slots WHERE restart_lsn < '%s'", currentLSN(t, p))
	writeSegments(p, 2)
	for _, n := range nodes {
		waitNumber(c, n, released, 0)
	}
}

// waitNextPrimary waits until group 0 has a primary that accepts writes in a later epoch.
func waitNextPrimary(c *cluster.Cluster, after fsm.Epoch) *cluster.Node {
	c.T.Helper()
	c.WaitState("a primary under a later epoch", func(st view.Status) error {
		if g := st.State.Groups[0]; !after.Less(g.Epoch) || !g.IsOpen() {
			return fmt.Errorf("epoch %s, opened %t", g.Epoch, g.IsOpen())
		}
		return nil
	})
	return c.WaitPrimary(0)
}

// waitSameTimeline waits until all members of each group are on the same timeline.
func waitSameTimeline(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	c.WaitState("all are on one timeline", func(st view.Status) error {
		seen := map[string]bool{}
		for _, n := range st.State.Nodes {
			seen[fmt.Sprintf("group %d timeline %d", n.Group, n.Report.Timeline)] = true
		}
		if len(seen) != len(st.State.Groups) {
			return fmt.Errorf("timelines differ: %v", seen)
		}
		return nil
	})
}
