package e2e

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestGroups adds a second group to a running cluster, and then kills, stops and removes nodes of both groups.
func TestGroups(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Bootstrap("a1")
	c.Join(0, "a2")
	c.WaitHealthy()
	w0 := c.Write(0)
	group0 := c.Nodes[:2]

	var b1 *cluster.Node
	c.Run("a worker group joins", func(t *testing.T) {
		b1 = c.Join(1, "b1")[0]
		c.WaitHealthy()
		if p := c.WaitPrimary(1); p != b1 {
			t.Errorf("%s is primary of group 1", p.Name)
		}
		a, b := c.GroupState(0).SystemID, c.GroupState(1).SystemID
		if a == b || b == "" {
			t.Errorf("system identifiers %q and %q: want a different one for each group", a, b)
		}
		r := b1.CLI("list", "--group", "1")
		require.Zero(t, r.Code, "list --group 1: %s", r.Err)
		require.Contains(t, r.Out, "b1", "list --group 1: %s", r.Err)
		require.NotContains(t, r.Out, "| a1 ", "list --group 1: %s", r.Err)
	})
	w1 := c.Write(1)

	c.Run("the only standby killed", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(group0, p)[0]
		at := s.PowerOff()
		c.WaitState("the cluster state records that commits wait for no standby", func(st view.Status) error {
			if g := st.State.Groups[0]; g.Sync.Target().K != 0 || g.Sync.IsJoint() {
				return errors.New("commits still wait for a standby")
			}
			return nil
		})
		w0.WaitAck()
		gap, _ := w0.Gap(at)
		logDuration(t, "waiting for a dead standby", gap)
		s.Start()
		c.WaitHealthy()
		if k := c.GroupState(0).Sync.Target().K; k != 1 {
			t.Errorf("commits wait for %d standbys after the restart, want 1", k)
		}
	})

	c.Run("the primary of two killed", func(t *testing.T) {
		p, epoch := c.WaitPrimary(0), c.GroupState(1).Epoch
		at := p.PowerOff()
		c.WaitPrimary(0, p)
		w0.WaitAck()
		gap, _ := w0.Gap(at)
		logDuration(t, "failing over", gap)
		other, _ := w1.Gap(at)
		logDuration(t, "the longest pause of the other group", other)
		if got := c.GroupState(1).Epoch; got != epoch {
			t.Errorf("epoch %s of the other group became %s", epoch, got)
		}
		p.Start()
		c.WaitHealthy()
	})

	c.Run("a group of one killed", func(t *testing.T) {
		before := c.GroupState(1).Epoch
		b1.PowerOff()
		b1.Start()
		c.WaitState("the node is primary again in a later epoch", func(st view.Status) error {
			if g := st.State.Groups[1]; !before.Less(g.Epoch) || !g.IsOpen() {
				return fmt.Errorf("epoch %s", g.Epoch)
			}
			return nil
		})
		w1.WaitAck()
		c.WaitHealthy()
	})

	c.Run("clean shutdown", func(t *testing.T) {
		b1.Interrupt()
		waitNoProcesses(c, b1)
		log, err := os.ReadFile(b1.Dir + "/postgresql.log")
		if err != nil || !strings.Contains(string(log[len(log)-200:]), "database system is shut down") {
			t.Errorf("PostgreSQL was not shut down cleanly (%v)", err)
		}
		if g := c.GroupState(1); g.HasHolder() {
			t.Error("the lease was not released")
		}
		b1.Start()
		c.WaitHealthy()
		w1.WaitAck()
	})
	w0.Check()
	w1.Check()

	c.Run("removed", func(t *testing.T) { removeStandby(t, c, group0, b1) })
}

func removeStandby(t *testing.T, c *cluster.Cluster, group0 []*cluster.Node, from *cluster.Node) {
	p := c.WaitPrimary(0)
	s := others(group0, p)[0]
	for _, bad := range []struct{ node, says string }{
		{p.Name, "switchover --group 0"},
		{"absent", "absent"},
		{"b1", "only database node"},
	} {
		if r := from.CLI("remove", bad.node, "--yes"); r.Code != 1 || !strings.Contains(r.Err, bad.says) {
			t.Errorf("remove %s: exit %d, %q should name %q", bad.node, r.Code, r.Err, bad.says)
		}
	}
	if r := from.CLI("remove", s.Name); r.Code != 1 || !strings.Contains(r.Err, "--yes") {
		t.Errorf("remove without confirmation: exit %d %s", r.Code, r.Err)
	}
	id := s.ID()
	c.Eventually(s.Name+" is removed", func() error { // The Raft leader may change during the command.
		if r := from.CLI("remove", s.Name, "--yes"); r.Code != 0 && !strings.Contains(r.Err, "there is no node") {
			return fmt.Errorf("exit %d %s", r.Code, r.Err)
		}
		return nil
	})
	if code := s.WaitExit(); code != 0 {
		t.Errorf("the removed node ended with code %d, want 0", code)
	}
	if !strings.Contains(s.Log(), "removed from the cluster permanently") {
		t.Error("the removed node did not log why it exited")
	}
	waitNoProcesses(c, s)
	if _, err := os.Stat(s.DataDir() + "/PG_VERSION"); err != nil {
		t.Errorf("the data directory of the removed node: %v", err)
	}
	if _, there := c.State().Nodes[id]; there {
		t.Error("the removed node is still a member")
	}
	s.Start()
	if code := s.WaitExit(); code != 0 || s.PID(cluster.Postmaster) != 0 {
		t.Errorf("after a restart, the removed node exited with code %d; postmaster %d", code,
			s.PID(cluster.Postmaster))
	}
	waitNoProcesses(c, s)
	c.WaitState("the primary accepts writes without a standby", func(st view.Status) error {
		if g := st.State.Groups[fsm.GroupID(0)]; !g.IsOpen() || g.Sync.Target().K != 0 {
			return errors.New("not yet")
		}
		return nil
	})
}

// TestRemoveOnlyVoter removes the standby of a two-node cluster while it is the only Raft voter. Its vote must move to
// the primary first.
func TestRemoveOnlyVoter(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	c.Bootstrap("n1")
	c.Join(0, "n2")
	c.WaitHealthy()
	voter := c.Leader()
	if c.WaitPrimary(0) == voter {
		wantExitZero(t, voter.CLI("switchover", "--yes"))
		c.WaitHealthy()
	}
	primary := c.WaitPrimary(0)
	if st := c.Status(); voter == primary || st.Raft.Suffrage[primary.ID()] == "voter" {
		t.Fatalf("the standby is not the only voter: %v", st.Raft.Suffrage)
	}
	wantExitZero(t, primary.CLI("remove", voter.Name, "--yes"))
	if code := voter.WaitExit(); code != 0 {
		t.Errorf("the removed node exited with code %d", code)
	}
	wantExitZero(t, primary.CLI("config", "set", "degrade_after=4s")) // This change needs a Raft leader.
	primary.Exec("postgres", "CREATE TABLE written_alone ()")
	if r := voter.CLI("doctor"); r.Code != 1 || !strings.Contains(r.Out+r.Err, "was removed from the cluster") {
		t.Errorf("doctor on the removed node: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
}
