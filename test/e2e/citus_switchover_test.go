package e2e

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestCitusSwitchoverSurvivesNodeLoss powers off a node in each phase of a worker's switchover. Afterwards the metadata
// must be in sync, and all acknowledged rows must exist. If a phase is too short to be observed, the node is powered
// off slightly later.
func TestCitusSwitchoverSurvivesNodeLoss(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	c := withWorkers(t)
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
			if r := a1.CLI("switchover", "--group", "2", "--force", "--yes"); strings.Contains(r.Err, "not in sync") {
				t.Errorf("the switchover did not wait for the metadata sync: %s", r.Err)
			}
		}
		c.WaitHealthy()
	})

	var subtests []cluster.Subtest
	for _, phase := range []fsm.OperationPhase{fsm.Check, fsm.Pause, fsm.Demote, fsm.Promote, fsm.Resume} {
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
				before := c.GroupState(2).LastOp
				asked := make(chan cluster.Result, 1)
				go func() {
					asked <- a1.CLI("switchover", "--group", "2", "--candidate", to.Name, "--force", "--yes", "--wait",
						"30s")
				}()
				seen := waitPhase(a1, 2, phase, before)
				victim.PowerOff()
				r := <-asked
				t.Logf("powered off in phase %s; exit %d: %s", seen, r.Code, strings.TrimSpace(lastLine(r.Out+r.Err)))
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
	if c.Status().Raft.Leader == to.ID() { // The pause would end with the Raft leader.
		mustRun(t, a1, "transfer-leader", "--yes")
	}
	waitMetadataInSync(c, a1)
	coord.Exec("app", "CREATE TABLE facts (id bigint)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 4)")
	conn, err := coord.Connect(t.Context(), "app")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())

	// A fast shutdown waits for every backend, so a suspended backend holds the switchover in the Demote phase.
	idle, err := old.Connect(t.Context(), "postgres")
	failOn(t, err)
	defer idle.Close(t.Context())
	var backend int
	failOn(t, idle.QueryRow(t.Context(), "SELECT pg_backend_pid()").Scan(&backend))
	failOn(t, syscall.Kill(backend, syscall.SIGSTOP))

	asked := make(chan cluster.Result, 1)
	go func() { asked <- a1.CLI("switchover", "--group", "2", "--candidate", to.Name, "--yes") }()
	seen := waitPhase(a1, 2, fsm.Demote, nil)
	to.PowerOff()
	if err := syscall.Kill(backend, syscall.SIGCONT); err != nil || seen != string(fsm.Demote) {
		t.Fatalf("the primary stopped before the candidate was powered off: phase %s, error %v", seen, err)
	}
	if _, err := conn.Exec(t.Context(), "INSERT INTO facts SELECT generate_series(1, 100)"); err != nil {
		t.Errorf("a write during the failed switchover: %v", err)
	}
	if r := <-asked; r.Code == 0 || !strings.Contains(r.Err, old.Name+" is the primary now") {
		t.Errorf("%+v", r)
	}
	to.Start()
	c.WaitHealthy()
	waitMetadataInSync(c, a1)
}

// waitPhase waits until the node reports that the group's operation has reached or passed the phase. It returns the
// phase that it saw, "over" if the operation has finished, or "none" after 20 seconds.
func waitPhase(n *cluster.Node, g fsm.GroupID, phase fsm.OperationPhase, before *fsm.Operation) string {
	order := []fsm.OperationPhase{fsm.Check, fsm.Pause, fsm.Demote, fsm.Promote, fsm.Resume}
	rank := func(p fsm.OperationPhase) int {
		for i, x := range order {
			if x == p {
				return i
			}
		}
		return -1
	}
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); {
		st, err := n.Status()
		if err != nil {
			continue
		}
		gr := st.State.Groups[g]
		switch {
		case gr.Op != nil && rank(gr.Op.Phase) >= rank(phase):
			return string(gr.Op.Phase)
		case gr.LastOp != nil && (before == nil || gr.LastOp.ID != before.ID):
			return "over"
		}
	}
	return "none"
}
