package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/fence"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestRetiredEpochIsReleased simulates an agent that is killed after it made its sentinel refuse an epoch, but before
// it released the lease. The restarted agent must release the lease.
func TestRetiredEpochIsReleased(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w, old := c.Write(0), c.WaitPrimary(0)
	// Killing the standbys' agents must cause neither a Raft election nor the loss of the lease.
	mustRun(t, old, "config", "set", "leader_avoid=false")
	mustRun(t, old, "config", "set", "--group", "0", "early_failover=false")
	c.Eventually(old.Name+" is the Raft leader", func() error {
		if c.Leader() == old {
			return nil
		}
		r := old.CLI("transfer-leader", old.Name)
		return fmt.Errorf("exit %d %s", r.Code, r.Err)
	})
	epoch := c.GroupState(0).Epoch
	retired := fsm.Epoch{Inc: epoch.Inc, N: epoch.N + 1}
	for _, n := range others(nodes, old) {
		n.Kill9(cluster.Agent)
		s, err := fence.Dial(t.Context(), n.Socket())
		require.NoError(t, err)
		require.NoError(t, s.RetireEpoch(t.Context(), fence.Epoch(retired)))
		_ = s.Close()
		n.Start()
		c.WaitHealthy()
	}
	old.PowerOff()
	p := waitNextPrimary(c, retired)
	w.WaitAck()
	explained := false
	for _, h := range c.State().History[0] {
		released := h.Kind == "released" && h.Epoch == retired
		if released && strings.Contains(h.Reason.String(), "refuses a promotion in this epoch") {
			explained = true
		}
	}
	if !explained {
		t.Errorf("the history does not explain why epoch %s was released: %+v", retired, c.State().History[0])
	}
	for _, m := range c.State().Nodes {
		if m.Report.Conditions.Has(fsm.CannotPromote) {
			t.Errorf("%s cannot be promoted: %s", m.Name, m.Report.Conditions)
		}
	}
	if p == old {
		t.Errorf("%s is the primary although it is powered off", p.Name)
	}
	old.Start()
	c.WaitHealthy()
	w.Check()
	waitSameTimeline(t, c)
}
