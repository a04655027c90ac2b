package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
)

func TestMain(m *testing.M) {
	if order := os.Getenv(stormEnvVar); order != "" {
		os.Exit(runStorm(order))
	}
	if bin := os.Getenv("MATRIARCH_PG_BIN"); bin != "" { // A major upgrade searches PATH for the new version.
		_ = os.Setenv("PATH", os.Getenv("PATH")+":"+bin)
	}
	remove, err := createRepository()
	if err != nil {
		fmt.Fprintln(os.Stderr, "create the backup repository:", err)
		os.Exit(1)
	}
	code := cluster.Main(m)
	remove()
	if code == 0 && hasRunAllTests() {
		if err := checkManualWasFollowed(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// ttl is the lease duration in the test clusters.
const ttl = 5 * time.Second

// longLease is the flag of bootstrap for tests that restart a primary's agent, which must return within the lease.
const longLease = "--ttl=20s"

// startThreeNodes marks the test as parallel, starts a group of three nodes, and waits until the group is healthy.
func startThreeNodes(t *testing.T, bootstrapFlags ...string) (c *cluster.Cluster, nodes []*cluster.Node) {
	t.Helper()
	t.Parallel()
	c = cluster.New(t)
	return c, addThreeNodes(c, bootstrapFlags...)
}

// addThreeNodes starts a group of three nodes in a new cluster, and waits until the group is healthy.
func addThreeNodes(c *cluster.Cluster, bootstrapFlags ...string) []*cluster.Node {
	c.T.Helper()
	c.Bootstrap("n1", bootstrapFlags...)
	c.Join(0, "n2", "n3")
	c.WaitHealthy()
	return c.Nodes
}

// others returns all nodes except the given ones.
func others(all []*cluster.Node, but ...*cluster.Node) (out []*cluster.Node) {
	for _, n := range all {
		keep := true
		for _, b := range but {
			keep = keep && n != b
		}
		if keep {
			out = append(out, n)
		}
	}
	return out
}

// logDuration logs how long a step took. It sets no limit, because any step can be slow on a busy machine. `make bench`
// measures durations.
func logDuration(t *testing.T, what string, took time.Duration) {
	t.Helper()
	t.Logf("%s took %s", what, took.Round(time.Millisecond))
}

// wantWithinLease fails the test if a primary that could not renew its lease accepted writes for longer than the lease
// lasts. Another node could have been primary by then.
func wantWithinLease(t *testing.T, what string, wrote time.Duration) {
	t.Helper()
	logDuration(t, what, wrote)
	if wrote > ttl {
		t.Errorf("%s outlasted the lease of %s", what, ttl)
	}
}

// waitNoProcesses waits until all processes of a node have exited. The sentinel can outlive the agent briefly, because
// it answers the agent before it exits.
func waitNoProcesses(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	c.Eventually("no process of "+n.Name+" runs", func() error {
		if left := n.Processes(); len(left) > 0 {
			return fmt.Errorf("left: %v", left)
		}
		return nil
	})
}

// waitLeaseRenewed waits until the primary's agent has renewed its lease. An agent that has just started may not have
// done so yet.
func waitLeaseRenewed(c *cluster.Cluster, p *cluster.Node) {
	c.T.Helper()
	c.Eventually("the lease of "+p.Name+" is renewed", func() error {
		st, err := p.Status()
		if err == nil && (st.Self == nil || st.Self.LeaseLeft <= ttl-time.Second) {
			err = fmt.Errorf("node status: %+v", st.Self)
		}
		return err
	})
}

// waitAgentBack waits until an agent that was down has renewed its lease, and fails the test if the epoch has ended.
// The cluster needs longLease.
func waitAgentBack(c *cluster.Cluster, p *cluster.Node, epoch fsm.Epoch, away time.Time) {
	c.T.Helper()
	c.Eventually(p.Name+" renews its lease again", func() error {
		st, err := p.Status()
		if err != nil {
			return err
		}
		g := st.State.Groups[0]
		if epoch.Less(g.Epoch) {
			c.T.Fatalf("epoch %s became %s while the agent of %s was down", epoch, g.Epoch, p.Name)
		}
		// This is the most that can remain of the old lease.
		former := max(g.Lease.TTL-500*time.Millisecond-time.Since(away), 0)
		if st.Self == nil || st.Self.LeaseLeft <= former {
			return fmt.Errorf("node status: %+v", st.Self)
		}
		return nil
	})
}

// disableEarlyFailover keeps a brief stall of the test machine from causing a failover in group 0.
func disableEarlyFailover(c *cluster.Cluster) {
	c.T.Helper()
	mustRun(c.T, c.Nodes[0], "config", "set", "--group", "0", "early_failover=false")
}

// killPostmasterUntilFailover kills the primary's postmaster, up to three times, until another member takes over. The
// primary's agent stays alive, so the same node is elected again if its server is back first.
func killPostmasterUntilFailover(c *cluster.Cluster, old *cluster.Node) (p *cluster.Node, at time.Time) {
	c.T.Helper()
	for range 3 {
		epoch := c.GroupState(0).Epoch
		at = old.Kill9(cluster.Postmaster)
		p = waitNextPrimary(c, epoch)
		if p != old {
			return p, at
		}
		c.WaitHealthy()
	}
	c.T.Fatalf("%s was elected again three times", old.Name)
	return nil, at
}

// switchOver performs a switchover in group 0, and returns the command's result and its start time.
func switchOver(c *cluster.Cluster, via *cluster.Node, args ...string) (r cluster.Result, at time.Time) {
	c.T.Helper()
	at = time.Now()
	r = via.CLI(append([]string{"switchover", "--group", "0"}, args...)...)
	if !strings.Contains(r.Err, "is already the primary") {
		wantExitZero(c.T, r)
	}
	return r, at
}

// waitNoOperation waits until a group has no operation that is in progress or scheduled.
func waitNoOperation(c *cluster.Cluster, g fsm.GroupID) {
	c.T.Helper()
	c.WaitState("no operation is left over", func(st view.Status) error {
		if g := st.State.Groups[g]; g.Op != nil || g.Scheduled != nil {
			return fmt.Errorf("in progress: %+v, scheduled: %+v", g.Op, g.Scheduled)
		}
		return nil
	})
}
