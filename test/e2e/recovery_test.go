package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestReplacedCluster recovers a Citus cluster from two standbys. The three lost hosts, which had the Raft majority and
// every primary, return afterwards.
func TestReplacedCluster(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	c := withWorkers(t)
	lost := []*cluster.Node{c.WaitPrimary(0), c.WaitPrimary(1), c.WaitPrimary(2)}
	coordinator := others([]*cluster.Node{c.Named("c1"), c.Named("c2")}, lost[0])[0]
	worker := others([]*cluster.Node{c.Named("b1"), c.Named("b2")}, lost[2])[0]
	waitMetadataInSync(c, coordinator)
	lost[0].Exec("app", "CREATE TABLE t (id int)", "SELECT create_distributed_table('t', 'id', shard_count => 8)",
		"INSERT INTO t SELECT generate_series(1, 20)")
	c.WaitState("all nodes are voters", func(st view.Status) error {
		if voters := view.NewCluster(st).Raft.Voters; len(voters) != 5 {
			return fmt.Errorf("voters: %v", voters)
		}
		return nil
	})
	cluster.PowerOff(t, append([]*cluster.Node{coordinator, worker}, lost...)...)
	rejoin := func(t *testing.T, n *cluster.Node) {
		if r := n.JoinOnly(coordinator.NewToken(), coordinator.Peer()); r.Code != 0 {
			t.Fatalf("%s joins again: exit %d %s", n.Name, r.Code, r.Err)
		}
		n.Start()
	}

	c.Run("no new primary has an address of the old cluster", func(t *testing.T) {
		if r := coordinator.CLI("recover", "--confirm", coordinator.Name); r.Code != 0 {
			t.Fatalf("recover: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		coordinator.Start()
		c.Leader()
		rejoin(t, worker)
		// The worker accepts writes without a coordinator.
		for _, n := range []*cluster.Node{worker, coordinator} {
			group := fmt.Sprint(c.State().Nodes[n.ID()].Group)
			runCommand(c, coordinator, "failover", "--group", group, "--candidate", n.Name, "--trust", "--yes")
			t.Logf("%s: %s", n.Name, query[string](t, n, "SELECT string_agg(nodename, ' ') FROM pg_dist_node"))
			for _, old := range lost {
				if query[int](t, n, "SELECT count(*) FROM pg_dist_node WHERE nodename = '"+old.IP+"'") > 0 {
					t.Errorf("pg_dist_node on %s has the address of %s", n.Name, old.Name)
				}
			}
		}
		c.Eventually("the coordinator has the address of the new worker primary", func() error {
			const sql = "SELECT nodename FROM pg_dist_node WHERE groupid = 2 AND noderole = 'primary'"
			if host := query[string](t, coordinator, sql); host != worker.IP {
				return errors.New(host)
			}
			return nil
		})
	})

	waitSuperseded := func(n *cluster.Node) {
		c.Eventually(n.Name+" has stopped PostgreSQL and reports why", func() error {
			r := n.CLI("status", "--check")
			text := strings.Join(strings.Fields(r.Out), " ")
			if n.PostgresProcesses() > 0 || r.Code != 1 || !strings.Contains(text, "matriarch join ") {
				return fmt.Errorf("%d processes, exit %d\n%s%s", n.PostgresProcesses(), r.Code, r.Out, r.Err)
			}
			return nil
		})
	}
	c.Run("the old majority stops once it meets the new cluster", func(t *testing.T) {
		cluster.PowerOff(t, coordinator, worker)
		for _, n := range lost {
			n.Start()
		}
		for g := range 2 { // At first, the cluster state still has the leases from before the power cut.
			c.Eventually(lost[g].Name+" accepts writes again", func() error {
				_, err := cluster.Query[string](lost[g], "app", "SELECT pg_current_wal_lsn()::text")
				return err
			})
			c.WaitPrimary(g)
		}
		if r := lost[1].CLI("maintenance", "begin", "--group", "1", "--yes"); r.Code != 0 {
			t.Fatalf("maintenance begin: exit %d %s", r.Code, r.Err)
		}
		coordinator.Start()
		for _, n := range lost {
			waitSuperseded(n)
		}
		t.Log("\n" + lost[0].CLI("status").Out)
		c.Eventually("the old leases have expired", func() error {
			st, err := lost[0].Status()
			for _, id := range []int{0, 1, 2} {
				if err == nil && st.State.Groups[fsm.GroupID(id)].HasHolder() {
					err = fmt.Errorf("group %d still has a lease holder", id)
				}
			}
			return err
		})
	})

	c.Run("a superseded node stays stopped without any peer", func(t *testing.T) {
		cluster.PowerOff(t, append([]*cluster.Node{coordinator}, lost...)...)
		lost[0].Start()
		waitSuperseded(lost[0])
		lost[0].Stop()
	})

	c.Run("the old nodes join", func(t *testing.T) {
		coordinator.Start()
		worker.Start()
		c.Leader()
		for _, n := range lost {
			rejoin(t, n)
		}
		c.WaitHealthy()
		waitMetadataInSync(c, coordinator)
		c.WaitPrimary(0).Exec("app", "INSERT INTO t SELECT generate_series(21, 40)")
		if rows := query[int](t, c.WaitPrimary(0), "SELECT count(*) FROM t"); rows != 40 {
			t.Errorf("%d rows, want 40", rows)
		}
	})
}
