package e2e

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestColdStart powers off all nodes and starts them in random order.
func TestColdStart(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	for _, seed := range []uint64{0, 1, 2} {
		c.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			cluster.PowerOff(t, nodes...)
			order := rand.New(rand.NewPCG(seed, 0)).Perm(len(nodes))
			t.Logf("order %v", order)
			for i, at := range order {
				n := nodes[at]
				n.Start()
				if i == 0 || seed == 2 { // Do not wait for the first node, nor for any node with the last seed.
					continue
				}
				c.Eventually(n.Name+" answers", func() error {
					if httpStatus(t, n, "/liveness") == 0 {
						return errors.New("no answer")
					}
					return nil
				})
			}
			c.WaitHealthy()
			w.WaitAck()
		})
	}

	// One of the two standbys must have every commit, so together they can elect a primary without the former one.
	c.Run("without the last primary", func(t *testing.T) {
		p := c.WaitPrimary(0)
		cluster.PowerOff(t, nodes...)
		for _, n := range others(nodes, p) {
			n.Start()
		}
		c.WaitPrimary(0, p)
		w.WaitAck()
		p.Start()
		c.WaitHealthy()
	})
	w.Check()
}

// TestPrimaryStopsCleanlyWithoutMajority ends the Raft majority while a stopping primary waits for its switchover, as
// happens when all nodes stop at once. The primary is a non-voter, whose Raft still names the leader when the lease
// expires.
func TestPrimaryStopsCleanlyWithoutMajority(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	voter := c.Bootstrap("n1", "--ttl", "12s")
	c.Join(0, "n2")
	c.WaitHealthy()
	runCommand(c, voter, "switchover", "--yes")
	primary := c.WaitPrimary(0, voter)
	c.WaitHealthy()
	checkpointer := query[int](t, voter, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	// The switchover waits for a checkpoint.
	require.NoError(t, syscall.Kill(checkpointer, syscall.SIGSTOP))
	primary.Signal(cluster.Agent, syscall.SIGINT)
	c.Eventually("the switchover has begun", func() error {
		if c.GroupState(0).Op == nil {
			return errNotYet
		}
		return nil
	})
	voter.PowerOff()
	code := primary.WaitExit()
	out, err := exec.Command(pgtest.Tools(t).Path("pg_controldata"), primary.DataDir()).Output()
	require.Zero(t, code)
	require.NoError(t, err)
	require.Contains(t, string(out), " shut down\n")
}

// TestOneStandbyIsNotEnough checks that no primary is elected while the primary and one of two standbys are down. The
// remaining standby may be missing a commit that the other standby acknowledged.
func TestOneStandbyIsNotEnough(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	// Add Raft voters, so that a majority remains when two nodes of group 0 are down.
	c.Join(1, "b1", "b2")
	c.WaitHealthy()
	w := c.Write(0)
	p := c.WaitPrimary(0)
	standbys := others(nodes[:3], p)
	cluster.PowerOff(t, p, standbys[0])
	c.WaitState("the election waits for more nodes", checkElectionWaits)
	standbys[0].Start()
	c.WaitPrimary(0, p)
	w.WaitAck()
	p.Start()
	c.WaitHealthy()
	w.Check()
}

// TestStaleDataDirectoryDoesNotCount restarts a synchronous standby with an older copy of its data directory. The
// standby must not count in the election, which has to wait for the former primary.
func TestStaleDataDirectoryDoesNotCount(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	c.WaitHealthy()
	p := c.WaitPrimary(0)
	back, behind := others(nodes, p)[0], others(nodes, p)[1]
	swap := func(from, to string) {
		t.Helper()
		require.NoError(t, os.Rename(from, to))
	}
	former := back.DataDir() + "-former"
	back.Stop()
	swap(back.DataDir(), former)
	back.Start()
	c.WaitHealthy()
	w := c.Write(0)
	behind.PowerOff()
	w.WaitAck()
	cluster.PowerOff(t, p, back)
	swap(back.DataDir(), back.DataDir()+"-newer")
	swap(former, back.DataDir())
	behind.Start()
	back.Start()
	c.WaitState("the election waits for the node that has all commits", func(st view.Status) error {
		if err := checkElectionWaits(st); err != nil ||
			!strings.Contains(st.LeaderDecisions[0].Reason, "an older copy") {
			return errors.Join(err, errors.New(st.LeaderDecisions[0].Reason))
		}
		return nil
	})
	p.Start()
	c.WaitHealthy()
	w.WaitAck()
	w.Check()
}
