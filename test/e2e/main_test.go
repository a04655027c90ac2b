package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/internal/view/wording"
	"matriarch/test/harness/cluster"
)

func TestMain(m *testing.M) {
	if order := os.Getenv(stormEnvVar); order != "" {
		os.Exit(runStorm(order))
	}
	remove, err := createRepository()
	if err != nil {
		fmt.Fprintln(os.Stderr, "create the backup repository:", err)
		os.Exit(1)
	}
	code := cluster.Main(m)
	remove()
	os.Exit(code)
}

// ttl is the lease duration in the test clusters.
const ttl = 5 * time.Second

// startThreeNodes marks the test as parallel, starts a group of three nodes, and waits until the group is healthy.
func startThreeNodes(t *testing.T) (c *cluster.Cluster, nodes []*cluster.Node) {
	t.Helper()
	t.Parallel()
	c = cluster.New(t)
	c.Bootstrap("n1")
	c.Join(0, "n2", "n3")
	c.WaitHealthy()
	return c, c.Nodes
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

// waitAgentBack waits until an agent that was down has renewed its lease, or until the epoch has ended. It reports
// whether the agent was back in time. The sentinel correctly stops PostgreSQL 3.5 s after the last keepalive, which may
// have been sent half a second before the agent went down.
func waitAgentBack(c *cluster.Cluster, p *cluster.Node, epoch fsm.Epoch, away time.Time) (inTime bool) {
	c.T.Helper()
	c.Eventually(p.Name+" renews its lease again", func() error {
		// This is the most that can remain of the old lease.
		former := max(ttl-500*time.Millisecond-time.Since(away), 0)
		st, err := p.Status()
		if err == nil && !epoch.Less(st.State.Groups[0].Epoch) && (st.Self == nil || st.Self.LeaseLeft <= former) {
			err = fmt.Errorf("node status: %+v", st.Self)
		}
		return err
	})
	return time.Since(away) < 2500*time.Millisecond
}

// revokedAfterStall reports whether the epoch was revoked because a port did not respond within half a second. Such a
// revocation is correct if the machine stalled.
func revokedAfterStall(s *fsm.State, e fsm.Epoch) bool {
	return slices.ContainsFunc(s.History[0], func(h fsm.HistoryEntry) bool {
		return h.Kind == "revoked" && h.Epoch == e &&
			strings.Contains(wording.Describe(h.Reason), "did not respond within")
	})
}

// killPostmasterUntilFailover kills the primary's postmaster, up to three times, until another member takes over. The
// primary's agent stays alive, so the same node is elected again if its server is back first.
func killPostmasterUntilFailover(c *cluster.Cluster, old *cluster.Node) (p *cluster.Node, at time.Time) {
	c.T.Helper()
	for range 3 {
		epoch := c.GroupState(0).Epoch
		at = old.Kill9(cluster.Postmaster)
		if p = waitNextPrimary(c, epoch); p != old {
			return p, at
		}
		c.WaitHealthy()
	}
	c.T.Fatalf("%s was elected again three times", old.Name)
	return nil, at
}

// switchOver performs a switchover in group 0, and retries if it is refused, which can happen on a busy machine. It
// returns the result and the start time of the last attempt.
func switchOver(c *cluster.Cluster, via *cluster.Node, args ...string) (r cluster.Result, at time.Time) {
	c.T.Helper()
	c.Eventually("a switchover succeeds", func() error {
		at = time.Now()
		r = via.CLI(append([]string{"switchover", "--group", "0"}, args...)...)
		if r.Code != 0 && !strings.Contains(r.Err, "is already the primary") { // An earlier attempt may have succeeded.
			return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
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
