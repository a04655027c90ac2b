package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestCitusSwitchoverSurvivesNodeLoss powers off a node while a worker's switchover is held in a phase. Afterwards the
// metadata must be in sync, and all acknowledged rows must exist. The Pause and Resume phases cannot be held;
// TestSwitchoverPhases in test/sim covers them.
func TestCitusSwitchoverSurvivesNodeLoss(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	c := withWorkers(t, installPromotionHold)
	a1 := c.Named("a1")
	coord := c.WaitPrimary(0)
	waitMetadataInSync(c, a1)
	coord.Exec("app", "CREATE TABLE facts (id bigint)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 4)")
	// The client connects to a worker, so it is connected to neither the coordinator nor group 2.
	w := a1.WriteTo("facts")

	// The Citus daemon syncs the workers' metadata shortly after each switchover.
	c.Run("two switchovers in a row", func(t *testing.T) {
		for range 2 {
			mustRun(t, a1, "switchover", "--group", "2", "--force", "--yes")
		}
		c.WaitHealthy()
	})

	var subtests []cluster.Subtest
	for _, phase := range []fsm.OperationPhase{fsm.Check, fsm.Demote, fsm.Promote} {
		for _, v := range []struct {
			name string
			pick func(coord, old, to *cluster.Node) *cluster.Node
		}{
			{"coordinator", func(coord, _, _ *cluster.Node) *cluster.Node { return coord }},
			{"candidate", func(_, _, to *cluster.Node) *cluster.Node { return to }},
		} {
			name := string(phase) + ", " + v.name
			subtests = append(subtests, cluster.Subtest{Name: name, Run: func(t *testing.T) {
				coord, old := c.WaitPrimary(0), c.WaitPrimary(2)
				to := c.Named("b1")
				if to == old {
					to = c.Named("b2")
				}
				victim := v.pick(coord, old, to)
				r := interruptSwitchover(c, a1, 2, to, phase, func() { victim.PowerOff() }, "--force", "--wait", "30s")
				t.Logf("exit %d: %s", r.Code, strings.TrimSpace(lastLine(r.Out+r.Err)))
				victim.Start()
				c.WaitHealthy()
				waitNoOperation(c, 2)
				waitMetadataInSync(c, a1)
			}})
		}
	}
	c.RunAll(subtests...)
	w.Stop()
	if got := query[int](t, c.WaitPrimary(0), "SELECT count(*)::int FROM facts"); got < len(w.Acks()) {
		t.Errorf("%d rows, but %d were acknowledged", got, len(w.Acks()))
	}
	t.Logf("acknowledged %d", len(w.Acks()))
}

// TestCitusClientsOutlastFailedSwitchover checks that clients keep waiting, and see no error, if the candidate fails
// after the primary was ordered to stop.
func TestCitusClientsOutlastFailedSwitchover(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	c := withWorkers(t)
	a1, coord, old := c.Named("a1"), c.WaitPrimary(0), c.WaitPrimary(2)
	to := others([]*cluster.Node{c.Named("b1"), c.Named("b2")}, old)[0]
	mustRun(t, a1, "config", "set", "leader_avoid=false") // Otherwise the leadership may move to the candidate.

	if c.Status().Raft.Leader == to.ID() { // The pause would end with the Raft leader.
		mustRun(t, a1, "transfer-leader", "--yes")
	}
	waitMetadataInSync(c, a1)
	coord.Exec("app", "CREATE TABLE facts (id bigint)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 4)")
	conn, err := coord.Connect(t.Context(), "app")
	require.NoError(t, err)
	defer conn.Close(t.Context())

	written := make(chan error, 1)
	r := interruptSwitchover(c, a1, 2, to, fsm.Demote, func() {
		to.PowerOff()
		go func() {
			_, err := conn.Exec(t.Context(), "INSERT INTO facts SELECT generate_series(1, 100)")
			written <- err
		}()
	})
	require.NoError(t, <-written, "a write during the failed switchover")
	require.NotZero(t, r.Code, "exit code of %+v", r)
	require.Contains(t, r.Err, old.Name+" is the primary now")
	to.Start()
	c.WaitHealthy()
	waitMetadataInSync(c, a1)
}
