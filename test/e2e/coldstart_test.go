package e2e

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

// TestColdStart cuts the power of everything and starts the nodes in any order.
func TestColdStart(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	for _, seed := range soak.Limit(t, 1, []uint64{0, 1, 2}) {
		c.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			cluster.PowerOff(t, nodes...)
			order := rand.New(rand.NewPCG(seed, 0)).Perm(len(nodes))
			t.Logf("order %v", order)
			for i, at := range order {
				n := nodes[at]
				n.Start()
				if i == 0 || seed == 2 { // the first waits alone; of the last seed all start at once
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

	// Two standbys of which one must have every commit are as good as the primary, which stays off.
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

// TestOneStandbyIsNotEnough: with the primary gone, one of two standbys may lack a commit that the other acknowledged.
func TestOneStandbyIsNotEnough(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	// A voter more, so that the control plane goes on without two of the group.
	c.Join(1, "b1", "b2")
	c.WaitHealthy()
	w := c.Write(0)
	p := c.WaitPrimary(0)
	standbys := others(nodes[:3], p)
	cluster.PowerOff(t, p, standbys[0])
	c.WaitState("the group waits, and says for whom", checkElectionWaits)
	standbys[0].Start()
	c.WaitPrimary(0, p)
	w.WaitAck()
	p.Start()
	c.WaitHealthy()
	w.Check()
}

// TestFormerDataDirectory: a standby that confirmed commits comes back with a data directory that it had before. It counts for nothing until the primary is there.
func TestFormerDataDirectory(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	c.WaitHealthy()
	p := c.WaitPrimary(0)
	back, behind := others(nodes, p)[0], others(nodes, p)[1]
	swap := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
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
	c.WaitState("the group waits for the one that has everything", func(st view.Status) error {
		if err := checkElectionWaits(st); err != nil || !strings.Contains(st.LeaderDecisions[0].Reason, "an older copy") {
			return errors.Join(err, errors.New(st.LeaderDecisions[0].Reason))
		}
		return nil
	})
	p.Start()
	c.WaitHealthy()
	w.WaitAck()
	w.Check()
}
