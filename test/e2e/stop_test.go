package e2e

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestOrderlyStop stops the nodes of a two-node group as systemctl stop does. No commit may wait for a stopped node,
// and all nodes must recover when they are started again.
func TestOrderlyStop(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	a := c.Bootstrap("a1")
	b := c.Join(0, "a2")[0]
	// The third node preserves the Raft majority while one of the other two is down.
	c.Join(1, "b1")
	c.WaitHealthy()
	// A stopping primary gives up its switchover if Raft leadership moves during its request.
	setSettings(t, c, "leader_avoid=false")
	w := c.Write(0)
	nodes := []*cluster.Node{a, b}

	c.Run("the primary switches over", func(t *testing.T) {
		old := c.WaitPrimary(0)
		to, at := others(nodes, old)[0], time.Now()
		old.Interrupt()
		if p := c.WaitPrimary(0); p != to {
			t.Fatalf("the primary is %s, not %s", p.Name, to.Name)
		}
		op := c.GroupState(0).LastOp
		require.NotNil(t, op, "the last operation is not a completed switchover requested by the shutdown")
		require.True(t, op.Succeeded(), op)
		require.Equal(t, fsm.Author{Kind: fsm.AuthorNodeStop, Name: old.Name}, op.By)
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, "stopping the primary of two", gap)
		waitNoProcesses(c, old)
		old.Start()
		c.WaitHealthy()
		c.WaitState("the stopped node is a synchronous standby again", func(st view.Status) error {
			if n := st.State.Nodes[old.ID()]; n.Tags.NoSync || !st.State.Groups[0].Sync.Target().Has(n.ID) {
				return fmt.Errorf("tags %+v, set %+v", n.Tags, st.State.Groups[0].Sync)
			}
			return nil
		})
	})

	setSettings(t, c, "leader_avoid=true")
	c.Run("the standby leaves the synchronous set first", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s, at := others(nodes, p)[0], time.Now()
		s.Interrupt()
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, "stopping the only standby", gap)
		s.Start()
		c.WaitHealthy()
	})

	c.Run("all nodes at the same time", func(t *testing.T) {
		var wg sync.WaitGroup
		began := time.Now()
		for _, n := range c.Nodes {
			wg.Go(n.Interrupt)
		}
		wg.Wait()
		logDuration(t, "stopping everything", time.Since(began))
		for _, n := range c.Nodes {
			waitNoProcesses(c, n)
			if log := n.Log(); !strings.Contains(log, "shutting down the node and PostgreSQL") {
				t.Errorf("%s did not shut down cleanly", n.Name)
			}
		}
		for _, n := range c.Nodes {
			n.Start()
		}
		c.WaitHealthy()
	})

	c.Run("uninstall is allowed only on the last primary", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := others(nodes, p)[0]
		s.Interrupt()
		w.WaitAck()
		p.Interrupt()
		if r := s.CLI("uninstall"); r.Code == 0 || !strings.Contains(r.Err, p.Name+" was the last primary") {
			t.Errorf("on the standby: %+v", r)
		}
		if r := p.CLI("uninstall", "--yes", "--dry-run"); r.Code != 0 || !strings.Contains(r.Out, "Dry run") {
			t.Fatalf("dry run: %+v", r)
		}
		if r := p.CLI("uninstall", "--yes"); r.Code != 0 || !strings.Contains(r.Out, "start it") {
			t.Errorf("on the last primary: %+v", r)
		}
		p.Start()
		c.WaitPrimary(0, s)
		s.Start()
		c.WaitHealthy()
	})
	w.Check()
}

// TestSuspendedPrimaryStopsCleanly stops a cluster with its primary last. A crash would empty the unlogged table.
func TestSuspendedPrimaryStopsCleanly(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	setSettings(t, c, "ttl=20s")
	mustRun(t, nodes[0], "restart", "--yes") // A lease keeps the TTL of its grant.
	c.WaitHealthy()
	p := c.WaitPrimary(0)
	p.Exec(cluster.Database, "CREATE UNLOGGED TABLE kept AS SELECT 1 AS n")
	for _, isLate := range []bool{false, true} { // A late operator finds PostgreSQL shut down already.
		p = c.WaitPrimary(0)
		logged := len(p.Log())
		for _, n := range others(nodes, p) {
			n.Interrupt()
		}
		c.Eventually("the primary is suspended", func() error {
			if !strings.Contains(p.Log()[logged:], "primary is suspended") {
				return errors.New("its log does not say so")
			}
			return nil
		})
		if isLate {
			waitPostgresExit(c, p)
		}
		p.Interrupt()
		for _, n := range append([]*cluster.Node{p}, others(nodes, p)...) {
			n.Start()
		}
		c.WaitHealthy()
		wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM kept", 1)
	}
}
