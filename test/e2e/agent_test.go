package e2e

import (
	"fmt"
	"testing"
	"time"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// wantNoWriteOverlap checks that the old primary accepted its last write before the new primary accepted its first.
func wantNoWriteOverlap(t *testing.T, w *cluster.Writer, s *cluster.LocalWriter, next *cluster.Node, at time.Time) {
	t.Helper()
	last := s.WaitEnd()
	logDuration(t, "stopping writes on the old primary", last.Sub(at))
	w.WaitAck()
	first, ok := w.FirstOn(next, at)
	switch {
	case !ok:
		t.Errorf("no write on %s", next.Name)
	case !first.After(last):
		t.Errorf("two primaries: the old one accepted a write %s after %s did", last.Sub(first), next.Name)
	}
	gap, _ := w.Gap(at)
	logDuration(t, "the write outage", gap)
}

// TestAgentAndSentinelFailures kills and freezes the agent and the sentinel of a primary.
func TestAgentAndSentinelFailures(t *testing.T) {
	full.Only(t)
	c, _ := startThreeNodes(t)
	// After an early failover, the old primary may still commit locally until its lease expires. TestEarlyFailover
	// covers early failovers, and an agent that returns within its lease.
	mustRun(t, c.Nodes[0], "config", "set", "--group", "0", "early_failover=false")
	w := c.Write(0)

	// This must be the first subtest that moves the primary, because failovers are rate-limited while the primary's
	// agent is alive.
	c.Run("sentinel frozen", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := p.WriteLocally()
		sentinel := p.PID(cluster.Sentinel)
		at := p.Freeze(cluster.Sentinel)
		next := c.WaitPrimary(0, p)
		wantNoWriteOverlap(t, w, s, next, at)
		c.WaitHealthy()
		if got := p.PID(cluster.Sentinel); got == 0 || got == sentinel {
			t.Errorf("the sentinel was %d and is %d: a frozen one must be replaced", sentinel, got)
		}
	})

	c.Run("killed permanently", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := p.WriteLocally()
		at := p.Kill9(cluster.Agent)
		next := c.WaitPrimary(0, p)
		wantNoWriteOverlap(t, w, s, next, at)
		waitPostgresExit(c, p)
		c.Eventually("the sentinel reports that it has fenced PostgreSQL", func() error {
			st, err := p.SentinelStatus()
			if err == nil && (st.LastExit == nil || !st.LastExit.Fenced) {
				err = fmt.Errorf("last exit: %+v", st.LastExit)
			}
			return err
		})
		p.Start()
		c.WaitHealthy()
	})

	c.Run("frozen", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := p.WriteLocally()
		at := p.Freeze(cluster.Agent)
		next := c.WaitPrimary(0, p)
		wantNoWriteOverlap(t, w, s, next, at)
		waitPostgresExit(c, p)
		p.Thaw(cluster.Agent)
		c.WaitHealthy()
		if got := c.WaitPrimary(0); got != next {
			t.Errorf("the primary moved on to %s", got.Name)
		}
	})

	w.Check()
}

// waitPostgresExit waits until no PostgreSQL process is left on a node.
func waitPostgresExit(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	c.Eventually("PostgreSQL on "+n.Name+" has ended", func() error {
		if left := n.PostgresProcesses(); left != 0 {
			return fmt.Errorf("%d of its processes are left", left)
		}
		return nil
	})
}

// checkRecentKeepalive returns an error unless the leader has received a keepalive from the node in the last second.
func checkRecentKeepalive(st view.Status, n *cluster.Node) error {
	if ago, ok := st.SinceKeepalive[n.ID()]; !ok || ago > time.Second {
		return errNoKeepalive
	}
	return nil
}

// TestUpgrade replaces the Matriarch binary on each node of a running cluster.
func TestUpgrade(t *testing.T) {
	c, nodes := startThreeNodes(t, longLease)
	const (
		version = "v1.0.1-test"
		absence = 1500 * time.Millisecond // downtime of the primary's agent
	)
	bin := cluster.Build(t, version)
	w := c.Write(0)
	p, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
	at := time.Now()
	for _, n := range append(others(nodes, p), p) {
		postmaster, sentinel := n.PID(cluster.Postmaster), n.PID(cluster.Sentinel)
		away := time.Now()
		n.Stop()
		n.UseBinary(bin)
		if n == p {
			time.Sleep(time.Until(away.Add(absence)))
		}
		n.Start()
		if n == p {
			waitAgentBack(c, p, epoch, away)
		}
		c.WaitState(n.Name+" is known with its new version", func(st view.Status) error {
			if have := st.State.Nodes[n.ID()].Version; have != version {
				return errVersion(have)
			}
			return checkRecentKeepalive(st, n)
		})
		c.WaitHealthy()
		if got := n.PID(cluster.Postmaster); got != postmaster {
			t.Errorf("%s: postmaster %d became %d", n.Name, postmaster, got)
		}
		if got := n.PID(cluster.Sentinel); got != sentinel {
			t.Errorf("%s: sentinel %d became %d", n.Name, sentinel, got)
		}
	}
	w.WaitAck()
	if got := c.GroupState(0).Epoch; got != epoch {
		t.Errorf("epoch %s became %s", epoch, got)
	}
	gap, _ := w.Gap(at)
	logDuration(t, "the longest pause of a client", gap)
	w.Check()
}
