package e2e

import (
	"fmt"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view/wording"
	"matriarch/pgmanager/fence"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

// TestSpentEpoch: an agent makes its sentinel refuse an epoch and is killed before it gives the lease back. The one after it does.
func TestSpentEpoch(t *testing.T) {
	soak.Only(t)
	c, nodes := startThreeNodes(t)
	w, old := c.Write(0), c.WaitPrimary(0)
	// The agents that are killed shall cost no election, nor the lease.
	mustRun(t, old, "config", "set", "leader_avoid=false")
	mustRun(t, old, "config", "set", "--group", "0", "early_failover=false")
	c.Eventually(old.Name+" leads", func() error {
		if c.Leader() == old {
			return nil
		}
		r := old.CLI("transfer-leader", old.Name)
		return fmt.Errorf("exit %d %s", r.Code, r.Err)
	})
	epoch := c.GroupState(0).Epoch
	spent := fsm.Epoch{Inc: epoch.Inc, N: epoch.N + 1}
	for _, n := range others(nodes, old) {
		n.Kill9(cluster.Agent)
		s, err := fence.Dial(t.Context(), n.Socket())
		if err != nil {
			t.Fatal(err)
		}
		if err := s.RetireEpoch(t.Context(), fence.Epoch(spent)); err != nil {
			t.Fatal(err)
		}
		_ = s.Close()
		n.Start()
		c.WaitHealthy()
	}
	old.PowerOff()
	p := waitNextPrimary(c, spent)
	w.WaitAck()
	told := false
	for _, h := range c.State().History[0] {
		told = told || h.Kind == "released" && h.Epoch == spent && strings.Contains(wording.Describe(h.Reason), "refuses a promotion in this epoch")
	}
	if !told {
		t.Errorf("the history does not tell why %s was given back: %+v", spent, c.State().History[0])
	}
	for _, m := range c.State().Nodes {
		if m.Report.Conditions.Has(fsm.CannotPromote) {
			t.Errorf("%s may not become primary: %s", m.Name, m.Report.Conditions)
		}
	}
	if p == old {
		t.Errorf("%s is off, and primary", p.Name)
	}
	old.Start()
	c.WaitHealthy()
	w.Check()
	waitSameTimeline(t, c)
}
