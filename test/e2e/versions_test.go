package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	clusterdriver "matriarch/test/harness/driver"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestMixedVersions runs the current binary together with a binary of the next protocol version, through a failover,
// switchovers and a downgrade. After the upgrade is finished, the current binary must refuse to run.
func TestMixedVersions(t *testing.T) {
	full.Only(t)
	t.Parallel()
	older, newer := cluster.Program(t), cluster.BuildNextProtocol(t, "v1.1.0-test")
	c := cluster.New(t)
	c.Bootstrap("n1")
	c.Join(0, "n2", "n3")
	c.WaitHealthy()
	nodes := c.Nodes
	w := c.Write(0)
	run := func(n *cluster.Node, bin string) {
		if n.Running() {
			n.Stop()
		}
		n.UseBinary(bin)
		n.Start()
		protocol := map[string]int{older: fsm.Protocol, newer: fsm.Protocol + 1}[bin]
		c.WaitState(fmt.Sprint(n.Name, " reports protocol version ", protocol), func(st view.Status) error {
			if is := st.State.Nodes[n.ID()].Protocol; is != protocol {
				return fmt.Errorf("it reports version %d", is)
			}
			return nil
		})
		c.WaitHealthy()
	}

	c.Run("failover and switchover between versions", func(t *testing.T) {
		old := c.WaitPrimary(0)
		for _, n := range others(nodes, old)[:1] {
			run(n, newer)
		}
		old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		old.Start()
		c.WaitHealthy()
		// This covers both versions as the candidate, regardless of the Raft leader's version.
		for _, to := range nodes {
			switchOver(c, nodes[0], "--candidate", to.Name, "--yes")
			c.WaitHealthy()
		}
	})

	c.Run("upgrade all nodes and downgrade one", func(t *testing.T) {
		for _, n := range nodes {
			run(n, newer)
		}
		run(nodes[1], older)
		w.WaitAck()
		if r := nodes[0].CLI("upgrade", "finish"); !strings.Contains(r.Out, "nothing to finish") {
			t.Errorf("upgrade finish with an older node: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		run(nodes[1], newer)
	})

	c.Run("no downgrade after the upgrade is finished", func(t *testing.T) {
		mustRun(t, nodes[0], "upgrade", "finish")
		standby := others(nodes, c.WaitPrimary(0))[0]
		standby.Stop()
		standby.UseBinary(older)
		standby.Start()
		if code := standby.WaitExit(); code == 0 || !strings.Contains(standby.Log(), "install a newer version") {
			t.Errorf("the older binary exited with code %d:\n%s", code, standby.Log())
		}
		run(standby, newer)
		w.WaitAck()
	})
	w.Check()
	waitSameTimeline(t, c)
}

// TestUpgradeFromFirstRelease upgrades a Citus cluster of release 0.1.0 as the guide says, while a client writes.
func TestUpgradeFromFirstRelease(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Bin = cluster.BuildRelease(t, "0.1.0", "0b6dcc21")
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c.UsesDefaultProxy, c.WALSegmentMB = true, 0
	first := c.Bootstrap("c1", longLease)
	c.Join(0, "c2")
	c.Join(1, "w1", "w2")
	awaitSettled := func(n *cluster.Node) {
		c.Eventually(n.Name+" lists no problem", func() error {
			list, err := clusterdriver.Parse[view.Cluster]([]byte(n.CLI("list", "--output", "json").Out), nil)
			return errors.Join(err, clusterdriver.CheckSettled(list, len(c.Nodes)))
		})
	}
	awaitSettled(first)
	first.Exec("app", "CREATE TABLE numbers (n bigint)", "SELECT create_distributed_table('numbers', 'n')")
	w := first.WriteTo("numbers")
	epochs := []fsm.Epoch{c.GroupState(0).Epoch, c.GroupState(1).Epoch}

	leader := c.Leader()
	for _, n := range append(others(c.Nodes, leader), leader) {
		n.Stop()
		n.UseBinary(cluster.Program(t))
		n.Start()
		c.WaitState(n.Name+" runs the new version", func(st view.Status) error {
			if is := st.State.Nodes[n.ID()].Protocol; is != fsm.Protocol {
				return fmt.Errorf("it reports protocol version %d", is)
			}
			return nil
		})
		awaitSettled(n)
	}
	mustRun(t, first, "upgrade", "finish")
	c.WaitHealthy()
	require.Equal(t, epochs, []fsm.Epoch{c.GroupState(0).Epoch, c.GroupState(1).Epoch}, "a primary has changed")

	lost := c.WaitPrimary(1)
	lost.PowerOff()
	c.WaitPrimary(1, lost)
	c.Eventually("status passes after a failover", func() error {
		if r := first.CLI("status", "--check"); r.Code != 0 {
			return errors.New(r.Out)
		}
		return nil
	})
	w.Stop()
	present, err := first.Numbers("numbers")
	require.NoError(t, err)
	tally := w.Tally(slices.Collect(maps.Keys(present)))
	require.NotZero(t, tally.Acknowledged)
	require.Zero(t, tally.Lost)
}

// TestSnapshotRestore restores the cluster state from a snapshot file, on a host that has lost everything except
// PostgreSQL's data.
func TestSnapshotRestore(t *testing.T) {
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	w.WaitAck()
	primary := c.WaitPrimary(0)
	file := filepath.Join(c.Dir, "control.snapshot")
	if r := primary.CLI("snapshot", "save", file); r.Code != 0 {
		t.Fatalf("snapshot save: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := primary.CLI("snapshot", "save", file); r.Code != 1 || !strings.Contains(r.Err, "already exists") {
		t.Errorf("snapshot save over a file: exit %d %s", r.Code, r.Err)
	}
	r := nodes[0].CLI("snapshot", "inspect", file, "--output", "json")
	var shown struct {
		Nodes []struct{} `json:"nodes"`
	}
	err := json.Unmarshal([]byte(r.Out), &shown)
	require.NoError(t, err, "snapshot inspect: %s", r.Err)
	require.Len(t, shown.Nodes, 3, "snapshot inspect: %s", r.Err)
	require.NotContains(t, r.Out, "PRIVATE", "snapshot inspect: %s", r.Err)
	r = primary.CLI("snapshot", "restore", file, "--confirm", primary.Name)
	if r.Code != 1 || !strings.Contains(r.Err, "stop it first") {
		t.Errorf("snapshot restore beside a running node: exit %d %s", r.Code, r.Err)
	}
	// The switchover starts an epoch that the snapshot does not contain.
	switchOver(c, primary, "--yes")
	c.WaitHealthy()
	w.WaitAck()
	cluster.PowerOff(t, nodes...)

	for _, n := range nodes {
		require.NoError(t, os.RemoveAll(filepath.Join(n.Dir, "raft")))
	}
	first := nodes[1]
	for _, lost := range []string{"identity.json", "tls", "secrets", "peers.json"} {
		require.NoError(t, os.RemoveAll(filepath.Join(first.Dir, lost)))
	}
	r = first.CLIWithInput("yes\n", "snapshot", "restore", file)
	if r.Code != 1 || !strings.Contains(r.Err, "nothing was changed") {
		t.Errorf("unconfirmed restore: exit %d %s", r.Code, r.Err)
	}
	if r := first.CLIWithInput(first.Name+"\n", "snapshot", "restore", file); r.Code != 0 {
		t.Fatalf("snapshot restore: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	first.Start()
	c.WaitState("the restored node leads a new incarnation", func(st view.Status) error {
		if st.State.Cluster.Incarnation != 2 || st.Name != first.Name || len(st.State.Nodes) != 3 {
			return fmt.Errorf("incarnation %d, %s leads, %d nodes", st.State.Cluster.Incarnation, st.Name,
				len(st.State.Nodes))
		}
		return nil
	})
	token := first.NewToken("--uses", "2")
	for _, n := range others(nodes, first) {
		if r := n.JoinOnly(token, first.Peer()); r.Code != 0 {
			t.Fatalf("join %s: exit %d %s%s", n.Name, r.Code, r.Out, r.Err)
		}
		n.Start()
	}
	c.WaitHealthy()
	w.WaitAck()
	if e := c.GroupState(0).Epoch; !(fsm.Epoch{Inc: 2}).Less(e) {
		t.Errorf("epoch %s does not belong to the new incarnation", e)
	}
	w.Check()
	waitSameTimeline(t, c)
}
