package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestEarlyFailover checks that a failover starts before the lease expires if the primary's host is down, but not if
// only its agent is down.
func TestEarlyFailover(t *testing.T) {
	full.Only(t)
	// This is long enough for the leader to consider the agent missing.
	missed := fsm.DefaultSettings().ToleratedSilence() + 1500*time.Millisecond
	c, nodes := startThreeNodes(t, longLease)
	w := c.Write(0)
	postmaster := c.WaitPrimary(0).PID(cluster.Postmaster)
	// kept checks that the lease was not revoked from an agent that was down for less than the lease's duration.
	kept := func(t *testing.T, p *cluster.Node, epoch fsm.Epoch, away time.Time) {
		t.Helper()
		waitAgentBack(c, p, epoch, away)
		c.WaitHealthy()
		w.WaitAck()
		if got := p.PID(cluster.Postmaster); got != postmaster {
			t.Errorf("postmaster %d became %d", postmaster, got)
		}
		if got := c.GroupState(0).Epoch; got != epoch {
			t.Errorf("epoch %s became %s although PostgreSQL answered all the time", epoch, got)
		}
	}

	c.Run("agent gone for less than the lease", func(t *testing.T) {
		p, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		at := p.Kill9(cluster.Agent)
		time.Sleep(missed)
		p.Start()
		kept(t, p, epoch, at)
	})

	c.Run("agent stopped for less than the lease", func(t *testing.T) {
		p, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		at := p.Freeze(cluster.Agent)
		time.Sleep(missed)
		p.Thaw(cluster.Agent)
		kept(t, p, epoch, at)
	})

	setSettings(t, c, "ttl="+ttl.String()) // The last subtest waits for the next lease to expire.
	c.Run("host gone", func(t *testing.T) {
		old := c.WaitPrimary(0)
		at := old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		gap, _ := w.Gap(at)
		// If the Raft leader was on that host, the time includes a Raft election.
		logDuration(t, "failing over from "+old.Name, gap) // The history shows whether the failover was early.
		revoked := false
		for _, h := range c.State().History[0] {
			reason := h.Reason.String()
			revoked = revoked || h.Kind == "revoked" &&
				strings.Contains(reason, "has not responded for") && strings.Contains(reason, "primary's port")
		}
		if !revoked {
			t.Errorf("no revocation with evidence in the history: %+v", c.State().History[0])
		}
		old.Start()
		c.WaitHealthy()
	})

	c.Run("disabled", func(t *testing.T) {
		if r := nodes[0].CLI("config", "set", "--group", "0", "early_failover=false"); r.Code != 0 {
			t.Fatalf("%s%s", r.Out, r.Err)
		}
		old := c.WaitPrimary(0)
		c.Eventually("list reports the setting", func() error {
			if r := old.CLI("list"); !strings.Contains(r.Out, "early_failover is off") {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		waitLeaseRenewed(c, old)
		at := old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		if gap, _ := w.Gap(at); gap < 3*time.Second {
			t.Errorf("the outage lasted only %s: the failover did not wait for the lease to expire", gap)
		}
		old.Start()
		c.WaitHealthy()
		for _, h := range c.State().History[0] {
			if h.Kind == "revoked" && h.Epoch == c.GroupState(0).Epoch {
				t.Error(fmt.Sprint("revoked: ", h.Reason.String()))
			}
		}
	})

	w.Check()
	waitSameTimeline(t, c)
}
