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
		fmt.Fprintln(os.Stderr, "make a repository for backups:", err)
		os.Exit(1)
	}
	code := cluster.Main(m)
	remove()
	os.Exit(code)
}

// ttl is how long leases last in these clusters.
const ttl = 5 * time.Second

// startThreeNodes makes a group of three nodes that is healthy.
func startThreeNodes(t *testing.T) (c *cluster.Cluster, nodes []*cluster.Node) {
	t.Helper()
	t.Parallel()
	c = cluster.New(t)
	c.Bootstrap("n1")
	c.Join(0, "n2", "n3")
	c.WaitHealthy()
	return c, c.Nodes
}

// others are all nodes but some.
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

// logDuration prints how long something took. It judges nothing: on a busy machine everything may be late, and `make bench` measures.
func logDuration(t *testing.T, what string, took time.Duration) {
	t.Helper()
	t.Logf("%s took %s", what, took.Round(time.Millisecond))
}

// wantWithinLease fails when a primary that could not renew its lease took writes for longer than that: another could have had the next one.
func wantWithinLease(t *testing.T, what string, wrote time.Duration) {
	t.Helper()
	logDuration(t, what, wrote)
	if wrote > ttl {
		t.Errorf("%s outlasted the lease of %s", what, ttl)
	}
}

// waitNoProcesses waits until no process of a node is left: its sentinel answers its agent before it ends.
func waitNoProcesses(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	c.Eventually("nothing of "+n.Name+" runs", func() error {
		if left := n.Processes(); len(left) > 0 {
			return fmt.Errorf("left: %v", left)
		}
		return nil
	})
}

// waitLeaseRenewed waits until an agent has renewed its lease: one that has just started may not have.
func waitLeaseRenewed(c *cluster.Cluster, p *cluster.Node) {
	c.T.Helper()
	c.Eventually("the lease of "+p.Name+" is renewed", func() error {
		st, err := p.Status()
		if err == nil && (st.Self == nil || st.Self.LeaseLeft <= ttl-time.Second) {
			err = fmt.Errorf("it says of itself: %+v", st.Self)
		}
		return err
	})
}

// waitAgentBack waits until an agent that went away has renewed its lease itself, or the epoch is over. It reports whether that was in
// time: 3.5 s after the last keepalive, which may have been half a second earlier, the sentinel stops PostgreSQL, and rightly.
func waitAgentBack(c *cluster.Cluster, p *cluster.Node, epoch fsm.Epoch, away time.Time) (inTime bool) {
	c.T.Helper()
	c.Eventually(p.Name+" renews its lease again", func() error {
		former := max(ttl-500*time.Millisecond-time.Since(away), 0) // what is left at most of the lease as it was
		st, err := p.Status()
		if err == nil && !epoch.Less(st.State.Groups[0].Epoch) && (st.Self == nil || st.Self.LeaseLeft <= former) {
			err = fmt.Errorf("it says of itself: %+v", st.Self)
		}
		return err
	})
	return time.Since(away) < 2500*time.Millisecond
}

// revokedAfterStall: an epoch was revoked because a port gave no answer in half a second, which is right when the machine stood still.
func revokedAfterStall(s *fsm.State, e fsm.Epoch) bool {
	return slices.ContainsFunc(s.History[0], func(h fsm.HistoryEntry) bool {
		return h.Kind == "revoked" && h.Epoch == e && strings.Contains(wording.Describe(h.Reason), "did not respond within")
	})
}

// killPostmasterUntilFailover kills a primary's PostgreSQL until another member takes over: its agent lives, so it is elected again if it is
// back first.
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

// switchOver has group 0 handed over; on a busy machine that can be refused. It returns when the last try began.
func switchOver(c *cluster.Cluster, via *cluster.Node, args ...string) (r cluster.Result, at time.Time) {
	c.T.Helper()
	c.Eventually("a switchover is carried out", func() error {
		at = time.Now()
		r = via.CLI(append([]string{"switchover", "--group", "0"}, args...)...)
		if r.Code != 0 && !strings.Contains(r.Err, "is already the primary") { // as an earlier try made it
			return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
	return r, at
}

// waitNoOperation waits until nothing is under way or planned in a group.
func waitNoOperation(c *cluster.Cluster, g fsm.GroupID) {
	c.T.Helper()
	c.WaitState("no operation is left over", func(st view.Status) error {
		if g := st.State.Groups[g]; g.Op != nil || g.Scheduled != nil {
			return fmt.Errorf("left over: %+v, planned %+v", g.Op, g.Scheduled)
		}
		return nil
	})
}
