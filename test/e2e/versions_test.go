package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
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
		restartWithBinary(c, n, bin, map[string]int{older: fsm.Protocol, newer: fsm.Protocol + 1}[bin])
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

func TestUpgradeFromLastRelease(t *testing.T) {
	full.Only(t)
	t.Parallel()
	release := cluster.BuildRelease(t, "0.3.0", "2396f259")
	t.Run("a Citus cluster under writes", func(t *testing.T) { upgradeCitusCluster(t, release) })
	t.Run("an unfinished earlier upgrade", func(t *testing.T) { upgradeUnfinishedCluster(t, release) })
}

// upgradeCitusCluster upgrades a Citus cluster of the given binary as the guide says, while a client writes.
func upgradeCitusCluster(t *testing.T, release string) {
	needsCitus(t)
	c := cluster.New(t)
	c.Bin = release
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c.UsesDefaultProxy = true
	first := c.Bootstrap("c1", longLease)
	c.Join(0, "c2")
	c.Join(1, "w1", "w2")
	awaitNoProblem(c, first)
	first.Exec("app", createShopRole, "CREATE TABLE numbers (n bigint)",
		"SELECT create_distributed_table('numbers', 'n')")
	w := first.WriteTo("numbers")
	awaitWrites := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		require.NoError(t, w.WaitAck(ctx, 5))
	}
	var sessions []*pgx.Conn
	for _, n := range c.Nodes {
		c.Eventually("the proxy of "+n.Name+" serves", func() error {
			session, err := pgx.Connect(t.Context(),
				fmt.Sprintf("postgres://shop:%s@%s/app?sslmode=require", proxyPassword, n.ToCoordinator()))
			if err == nil {
				sessions = append(sessions, session)
				t.Cleanup(func() { _ = session.Close(context.Background()) })
			}
			return err
		})
	}
	describeServers := func() (out []string) {
		for _, n := range c.Nodes {
			out = append(out, fmt.Sprint(n.Name, " ", n.PID(cluster.Postmaster), " ", c.GroupState(n.Group).Epoch))
		}
		return out
	}
	before := describeServers()

	leader := c.Leader()
	for _, n := range append(others(c.Nodes, leader), leader) {
		restartWithBinary(c, n, cluster.Program(t), fsm.Protocol)
		awaitNoProblem(c, n)
		awaitWrites()
	}
	workerPrimary := c.WaitPrimary(1)
	restartWithBinary(c, workerPrimary, release, fsm.OldestProtocol) // The guide promises the way back.
	awaitNoProblem(c, workerPrimary)
	awaitWrites()
	restartWithBinary(c, workerPrimary, cluster.Program(t), fsm.Protocol)
	awaitNoProblem(c, workerPrimary)

	require.Equal(t, fsm.OldestProtocol, c.State().Cluster.ActiveProtocol)
	mustRun(t, first, "upgrade", "finish")
	require.Equal(t, fsm.Protocol, c.State().Cluster.ActiveProtocol)
	awaitStatusCheck := func() {
		c.Eventually("status --check passes", func() error {
			if r := first.CLI("status", "--check"); r.Code != 0 {
				return errors.New(r.Out)
			}
			return nil
		})
		awaitWrites()
	}
	c.WaitHealthy()
	awaitStatusCheck()
	require.Equal(t, before, describeServers(), "a server was restarted, or a primary has changed")
	for _, session := range sessions {
		require.NoError(t, session.Ping(t.Context()), "a session through a proxy has ended")
	}

	// The sentinels still run the old binary. The second switchover returns to the server that the client writes to.
	for _, candidate := range []string{"c2", first.Name} {
		switchOver(c, first, "--candidate", candidate, "--yes")
		c.WaitHealthy()
	}
	awaitWrites()
	workerPrimary.PowerOff()
	c.WaitPrimary(1, workerPrimary)
	awaitStatusCheck()

	w.Stop()
	present, err := first.Numbers("numbers")
	require.NoError(t, err)
	require.Zero(t, w.Tally(slices.Collect(maps.Keys(present))).Lost)
}

// upgradeUnfinishedCluster lets the given binary run a cluster with the protocol before its own. The first node with
// the current binary must migrate that cluster, without disturbing the others.
func upgradeUnfinishedCluster(t *testing.T, release string) {
	c := cluster.New(t)
	c.Bin = release
	first := c.NewNode("n1", 0)
	r := first.BootstrapOnly(longLease)
	wantExitZero(t, r)
	c.Token = cluster.ParseToken(t, r.Out)
	dir := statedir.Dir(first.Dir)
	bootstrap, _, err := dir.LoadBootstrap()
	require.NoError(t, err)
	bootstrap.Node.Protocol = fsm.OldestProtocol - 1
	text, err := json.Marshal(bootstrap)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(dir.BootstrapFile(), text, 0o600))
	restartWithBinary(c, first, release, fsm.OldestProtocol)
	second := c.Join(0, "n2")[0]
	c.WaitHealthy()
	require.True(t, c.State().NeedsMigration())
	epoch := c.GroupState(0).Epoch

	for _, n := range []*cluster.Node{second, first} {
		restartWithBinary(c, n, cluster.Program(t), fsm.Protocol)
		c.WaitHealthy()
		require.Equal(t, fsm.OldestProtocol, c.State().Cluster.ActiveProtocol)
	}
	require.Equal(t, epoch, c.GroupState(0).Epoch)
}

// TestClusterOfFirstRelease starts a stopped cluster of release 0.1.0 with the current binary.
func TestClusterOfFirstRelease(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	t.Parallel()
	release, current := cluster.BuildRelease(t, "0.1.0", "0b6dcc21"), cluster.Program(t)
	c := cluster.New(t)
	c.Bin = release
	c.Bootstrap("n1", longLease)
	late := c.Join(0, "n2", "n3")[1]
	c.WaitHealthy()
	first := c.WaitPrimary(0)
	first.Exec(cluster.Database, "CREATE TABLE kept AS SELECT generate_series(1, 100) AS n")
	mustRun(t, first, "config", "set", "backup=pgbackrest")
	waitBackups(c, 1)
	first.Exec(cluster.Database, "INSERT INTO kept VALUES (101)")
	restoreTarget := time.Now()
	first.Exec(cluster.Database, "INSERT INTO kept VALUES (102)")
	writeSegments(first, 1)
	snapshot := filepath.Join(c.Dir, "first-release.snapshot")
	wantKeptData := func(t *testing.T, rows int) {
		t.Helper()
		primary := c.WaitPrimary(0)
		require.Equal(t, rows, query[int](t, primary, "SELECT count(*) FROM kept"))
		require.Equal(t, "7MB", query[string](t, primary, "SHOW work_mem"))
		require.Contains(t, primary.CLI("user", "list").Out, "anna")
		c.Eventually("the slot exists", func() error {
			_, err := cluster.Query[string](primary, "postgres",
				"SELECT slot_name::text FROM pg_replication_slots WHERE slot_name = 'consumer'")
			return err
		})
		require.Equal(t, fsm.OldestProtocol, c.State().Cluster.ActiveProtocol)
	}

	c.Run("refusal beside running old nodes", func(t *testing.T) {
		late.Interrupt()
		late.UseBinary(current)
		late.Start()
		require.NotZero(t, late.WaitExit())
		require.Contains(t, late.Log(), "older than the previous release: n1 (0.1.0), n2 (0.1.0)")
		// The log of the stopped node ends before these changes.
		mustRun(t, first, "config", "set", "--yes", "--force", "-p", "work_mem=7MB")
		mustRun(t, first, "user", "add", "anna", "--role", "operator")
		mustRun(t, first, "slots", "add", "consumer", "--type", "physical")
		mustRun(t, first, "snapshot", "save", snapshot)
		require.Equal(t, 1, c.State().Cluster.ActiveProtocol)
	})

	c.Run("a majority starts", func(t *testing.T) {
		for _, n := range []*cluster.Node{c.Named("n2"), first} {
			n.Interrupt()
			n.UseBinary(current)
		}
		first.Start()
		c.Named("n2").Start()
		c.WaitHealthy() // The stored state still names the stopped primary, which could not release its lease.
		wantKeptData(t, 102)
	})

	c.Run("the last node returns", func(t *testing.T) {
		late.UseBinary(release)
		late.Start()
		require.NotZero(t, late.WaitExit())
		require.Contains(t, late.Log(), "install a newer")
		restartWithBinary(c, late, current, fsm.Protocol)
		c.WaitHealthy()
	})

	c.Run("failover", func(t *testing.T) {
		old := c.WaitPrimary(0)
		old.PowerOff()
		c.WaitPrimary(0, old)
		wantKeptData(t, 102)
		old.Start()
		c.WaitHealthy()
	})

	c.Run("snapshot", func(t *testing.T) {
		cluster.PowerOff(t, c.Nodes...)
		mustRun(t, first, "snapshot", "restore", snapshot, "--confirm", first.Name)
		first.Start()
		var token string
		c.Eventually("the restored node creates a token", func() (err error) {
			r := first.CLI("token", "create", "--uses", "2", "--output", "json")
			token, err = clusterdriver.ParseToken([]byte(r.Out), nil)
			return err
		})
		for _, n := range others(c.Nodes, first) {
			wantExitZero(t, n.JoinOnly(token, first.Peer()))
			n.Start()
		}
		c.WaitHealthy()
		wantKeptData(t, 102)
	})

	c.Run("backup", func(t *testing.T) {
		mustRun(t, first, "restore", "--to", exactTime(restoreTarget), "--yes")
		wantKeptData(t, 101)
	})
}

// restartWithBinary restarts a node's agent like systemctl, and waits until the node reports the binary's protocol.
func restartWithBinary(c *cluster.Cluster, n *cluster.Node, bin string, protocol int) {
	c.T.Helper()
	if n.Running() {
		n.Stop()
	}
	n.UseBinary(bin)
	n.Start()
	c.WaitState(fmt.Sprint(n.Name, " reports protocol version ", protocol), func(st view.Status) error {
		if is := st.State.Nodes[n.ID()].Protocol; is != protocol {
			return fmt.Errorf("it reports version %d", is)
		}
		return nil
	})
}

// awaitNoProblem waits until 'matriarch list' on the node shows a healthy cluster.
func awaitNoProblem(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	c.Eventually(n.Name+" lists no problem", func() error {
		list, err := clusterdriver.Parse[view.Cluster]([]byte(n.CLI("list", "--output", "json").Out), nil)
		return errors.Join(err, clusterdriver.CheckSettled(list, len(c.Nodes)))
	})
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
