package e2e

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// createFixedTable creates a table that is never changed, and waits until every node has synced it.
func (l *upgradeLab) createFixedTable() {
	l.T.Helper()
	p := l.WaitPrimary(0)
	p.Exec("app", "CREATE TABLE fixed (n int PRIMARY KEY) WITH (autovacuum_enabled = off)",
		"INSERT INTO fixed SELECT generate_series(1, 1000)", "VACUUM FREEZE fixed", "CHECKPOINT",
		"CREATE TABLE after_checkpoint ()")
	for _, n := range others(l.Nodes, p) {
		waitNumber(l.Cluster, n, "SELECT count(*) FROM after_checkpoint", 0)
		n.Exec("app", "CHECKPOINT")
	}
}

// findFile returns the path of a relation's first file on a running node.
func (l *upgradeLab) findFile(n *cluster.Node, relation string) string {
	l.T.Helper()
	return filepath.Join(n.DataDir(), query[string](l.T, n, "SELECT pg_relation_filepath('"+relation+"')"))
}

// readInodes returns the inode of the table fixed on each node. Only a clone changes it.
func (l *upgradeLab) readInodes() map[string]uint64 {
	l.T.Helper()
	inodes := map[string]uint64{}
	for _, n := range l.Nodes {
		info, err := os.Stat(l.findFile(n, "fixed"))
		l.must(err)
		inodes[n.Name] = host.Inode(info)
	}
	return inodes
}

// preventRelinking makes an index longer on each node. PostgreSQL ignores the new page, but it is not all zeros.
func (l *upgradeLab) preventRelinking(nodes ...*cluster.Node) {
	l.T.Helper()
	l.createFixedTable()
	for _, n := range nodes {
		index := l.findFile(n, "fixed_pkey")
		content, err := os.ReadFile(index)
		l.must(err)
		l.must(os.WriteFile(index, append(append(content, make([]byte, 8191)...), 1), 0))
	}
}

// changeRows updates, adds and deletes many rows until the returned function is called. Its concurrent insertions make
// the primary extend its files by pages that no standby gets.
func (l *upgradeLab) changeRows(p *cluster.Node) (stop func()) {
	ctx, cancel := context.WithCancel(l.T.Context())
	var clients sync.WaitGroup
	for range 2 {
		clients.Go(func() {
			for poll.Sleep(ctx, 200*time.Millisecond) {
				if conn, err := p.Connect(ctx, "app"); err == nil {
					_, _ = conn.Exec(ctx, `INSERT INTO busy (note) SELECT md5(g::text) FROM generate_series(1, 300) g;
						UPDATE busy SET note = md5(note) WHERE id > currval('busy_id_seq') - 30 AND id % 2 = 0`)
					_ = conn.Close(ctx)
				}
			}
		})
	}
	return func() {
		cancel()
		clients.Wait()
	}
}

// runTool runs a program of the new version as PostgreSQL's account, and requires its success.
func (l *upgradeLab) runTool(name string, args ...string) {
	l.T.Helper()
	cmd := exec.Command(l.next.Path(name), args...)
	cmd.SysProcAttr = cluster.AsPostgres(l.T)
	out, err := cmd.CombinedOutput()
	require.NoError(l.T, err, "%s: %s", name, out)
}

// verifyData compares the tables on all nodes with those of the primary, checks that primary with pg_visibility, and
// calls verifyFiles.
func (l *upgradeLab) verifyData(tables ...string) {
	l.T.Helper()
	p := l.WaitPrimary(0)
	for _, table := range tables {
		digest := "SELECT hashtext(string_agg(t::text, ',' ORDER BY t::text)) FROM " + table + " t"
		for _, n := range others(l.Nodes, p) {
			waitQueryResult(l.Cluster, n, "app", digest, query[int](l.T, p, digest))
		}
	}
	p.Exec("app", "CREATE EXTENSION amcheck", "CREATE EXTENSION pg_visibility")
	wantNumber(l.T, p, `SELECT count(*) FROM pg_class, LATERAL (SELECT pg_check_visible(oid)
		UNION ALL SELECT pg_check_frozen(oid)) wrong WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace`, 0)
	l.verifyFiles(p, others(l.Nodes, p)...)
}

// verifyFiles checks a primary with pg_amcheck, and then stops its standbys and itself in turn for pg_checksums.
func (l *upgradeLab) verifyFiles(p *cluster.Node, standbys ...*cluster.Node) {
	l.T.Helper()
	conn, err := p.Connect(l.T.Context(), "app")
	l.must(err)
	login := conn.Config()
	l.must(conn.Close(l.T.Context()))
	address, port, _ := net.SplitHostPort(p.PG())
	keyPair := filepath.Join(p.Dir, "pg", "tls", "superuser")
	l.runTool("pg_amcheck", "--heapallindexed", "--parent-check", fmt.Sprintf(
		"host=%s port=%s dbname=app user=%s password=%s sslcert=%s.crt sslkey=%[5]s.key "+
			"options=--citus.show_shards_for_app_name_prefixes=*",
		address, port, login.User, login.Password, keyPair))
	for _, n := range append(standbys, p) {
		n.Interrupt()
		l.runTool("pg_checksums", "--check", "-D", n.DataDir())
		n.Start()
		l.WaitHealthy()
	}
}

// TestRelinkedStandbyTakesOver upgrades a group under writes. Its standbys have their own locations for a tablespace
// and for the WAL, and one of them is a former primary.
func TestRelinkedStandbyTakesOver(t *testing.T) {
	full.Only(t)
	l := newUpgradeLab(t, "--no-citus")
	space := l.makeDir("space")
	first := l.Bootstrap("n1")
	l.WaitHealthy()
	first.Exec("app", "CREATE TABLESPACE fast LOCATION '"+space+"'",
		"CREATE TABLE busy (id serial PRIMARY KEY, note text) TABLESPACE fast", "CREATE INDEX ON busy (note)",
		"CREATE UNLOGGED TABLE cache (n int PRIMARY KEY)", "SELECT lo_from_bytea(0, 'large')")
	for _, name := range []string{"n2", "n3"} {
		joinWith(l.Cluster, name, "--tablespace-map", space+"="+l.makeDir("space-"+name),
			"--wal-dir", l.makeDir("wal-"+name))
	}
	l.WaitHealthy()
	first.Exec("app", "CREATE TABLE loaded (n int)", "COPY loaded FROM PROGRAM 'seq 20000'")
	switchOver(l.Cluster, first, "--yes")
	l.WaitHealthy()
	p := l.WaitPrimary(0)
	p.Exec("app", "INSERT INTO cache VALUES (1)")
	l.createFixedTable()
	// PostgreSQL extends a file with zeros in this way, without WAL. The former primary may have done that too.
	for n, relation := range map[*cluster.Node]string{p: "fixed", first: "fixed_pkey"} {
		runShell(t, "truncate -s +16K "+l.findFile(n, relation))
	}
	inodes := l.readInodes()
	w, stop := l.Write(0), l.changeRows(p)
	w.WaitAck()

	require.Contains(t, l.upgrade(), "The first commit has a standby")
	require.Equal(t, inodes, l.readInodes(), "a standby was cloned")
	w.WaitAck()
	stop()
	l.Eventually("the delta is removed", func() error {
		if left, _ := filepath.Glob(l.Dir + "/*/pgdata.upgrade*"); len(left) > 0 {
			return fmt.Errorf("%v", left)
		}
		return nil
	})
	l.removeOldDirectories()
	failOver(l.Cluster, 0)
	w.WaitAck()
	w.Check()
	next := l.WaitPrimary(0)
	require.NotEqual(t, p, next)
	wantNumber(t, next, "SELECT count(*) FROM cache", 0)
	next.Exec("app", "INSERT INTO cache VALUES (2)", "INSERT INTO fixed SELECT generate_series(1001, 2000)")
	l.verifyData("busy", "fixed", "loaded", "pg_largeobject")
}

// TestRelinkedStandbysTakeOverWithCitus upgrades two pairs under distributed transactions, and fails over in both.
func TestRelinkedStandbysTakeOverWithCitus(t *testing.T) {
	full.Only(t)
	needsCitusForBothVersions(t)
	l := newUpgradeLab(t)
	first := l.Bootstrap("c1")
	l.Join(0, "c2")
	l.Join(1, "a1", "a2")
	l.WaitHealthy()
	waitMetadataInSync(l.Cluster, first)
	createBankTables(l.Cluster)
	first.Exec("app", "CREATE EXTENSION amcheck", "CREATE TABLE fixed (n int)", "INSERT INTO fixed VALUES (1)",
		"SELECT create_distributed_table('fixed', 'n', shard_count => 2)")
	for _, n := range l.Nodes {
		waitNumber(l.Cluster, n, "SELECT count(*) FROM pg_class WHERE relname = 'fixed'", 1)
	}
	inodes := l.readInodes()
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	var transfers atomic.Int64
	clients.Go(func() { runTransfers(ctx, first, &transfers) })
	l.upgrade()
	stop()
	clients.Wait()
	require.NotZero(t, transfers.Load())
	require.Equal(t, inodes, l.readInodes(), "a standby was cloned")
	for id, g := range l.State().Groups {
		for _, h := range l.State().History[id] {
			require.False(t, h.Kind == fsm.EventSyncProposed && h.Epoch == g.Epoch,
				"group %d has not waited for its standby: %s", id, h.Reason)
		}
	}

	const digest = "SELECT hashtext(string_agg(a::text, ',' ORDER BY a::text)) FROM accounts a"
	l.waitNoPreparedTransactions()
	before := query[int](t, first, digest)
	former := []*cluster.Node{first, l.WaitPrimary(1)}
	for group := range former {
		failOver(l.Cluster, group)
	}
	p := l.WaitPrimary(0)
	waitMetadataInSync(l.Cluster, p)
	waitNumber(l.Cluster, p, digest, before)
	wantNumber(t, p, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)
	p.Exec("app", "UPDATE accounts SET balance = balance + 1")
	for group, n := range former {
		require.NotEqual(t, n, l.WaitPrimary(group))
		l.verifyFiles(l.WaitPrimary(group), n)
	}
}

func (l *upgradeLab) waitNoPreparedTransactions() {
	for id := range l.State().Groups {
		waitNumber(l.Cluster, l.WaitPrimary(int(id)), "SELECT count(*) FROM pg_prepared_xacts", 0)
	}
}

// TestPowerCutInEachUpgradePhase cuts the primary's power in one phase after another, under writes. Only the last
// attempt becomes final.
func TestPowerCutInEachUpgradePhase(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t, "--proxy-mode", "move")
	l.createOrdersTable()
	l.WaitPrimary(0).Exec("app", "CREATE TABLE busy (id serial PRIMARY KEY, note text)", "CREATE INDEX ON busy (note)")
	w := l.Write(0)
	phases := []fsm.UpgradePhase{fsm.UpgradePreparing, fsm.UpgradePausing, fsm.UpgradeStopping, fsm.UpgradeConverting}
	l.must(os.WriteFile(l.gate, nil, 0o600))
	for i, phase := range phases {
		w.WaitAck()
		p := l.WaitPrimary(0)
		stop := l.changeRows(p)
		if phase == fsm.UpgradePausing { // The proxies wait for an open transaction.
			openShopSession(t, p, "BEGIN")
		}
		l.begin()
		var seen fsm.UpgradePhase
		l.Catch("the phase "+string(phase)+" has begun", func() bool {
			seen = l.State().Cluster.Upgrade.Phase
			return !slices.Contains(phases[:i], seen)
		})
		p.PowerOff()
		t.Logf("the power was cut in the phase %s", seen)
		require.Contains(t, phases, seen)
		l.waitOutcome("was aborted")
		l.WaitPrimary(0, p)
		stop()
		p.Start()
		l.wantVersion(l.old)
		l.removeOldDirectories()
	}
	l.must(os.Remove(l.gate))

	p := l.WaitPrimary(0)
	stop := l.changeRows(p)
	l.begin()
	l.waitOutcome("is final")
	p.PowerOff()
	p.Start()
	l.upgrade()
	w.WaitAck()
	stop()
	failOver(l.Cluster, 0)
	w.WaitAck()
	w.Check()
	l.verifyData("busy")
}

// TestStandbyWithWrongFilesIsCloned removes a file on one standby, and shortens it on another. The last standby must be
// relinked before either is cloned.
func TestStandbyWithWrongFilesIsCloned(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t)
	l.Join(0, "n4")
	l.WaitHealthy()
	p := l.WaitPrimary(0)
	standbys := others(l.Nodes, p)
	l.createFixedTable()
	missing, shortened := l.findFile(standbys[0], "fixed"), l.findFile(standbys[1], "fixed")
	mustRun(t, p, "config", "set", "--yes", "replica_max_rate=32kB")
	inodes, w := l.readInodes(), l.Write(0)
	open := l.beginUntilGate()
	l.must(os.Rename(missing, missing+"-moved")) // The inode must stay in use.
	l.must(os.Truncate(shortened, 8192))
	open()
	l.waitOutcome("is final")
	l.WaitPrimary(0)
	w.WaitAck()
	for n, words := range map[*cluster.Node]string{standbys[0]: "no such file", standbys[1]: "has 8192 bytes of data"} {
		waitOutput(l.Cluster, words, func() cluster.Result { return p.CLI("status", n.Name) })
	}
	mustRun(t, p, "config", "set", "replica_max_rate=off")
	for _, n := range standbys[:2] { // A running clone keeps its rate.
		n.PowerOff()
		n.Start()
	}
	l.upgrade()
	for name, inode := range l.readInodes() {
		wantsClone := name == standbys[0].Name || name == standbys[1].Name
		require.Equal(t, wantsClone, inode != inodes[name], "%s was cloned", name)
	}
	w.Check()
	l.verifyData("fixed")
}

// TestPowerCutsWhileRelinking cuts the power of each node at another moment of an upgrade.
func TestPowerCutsWhileRelinking(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t)
	l.Join(0, "n4")
	l.WaitHealthy()
	p := l.WaitPrimary(0)
	standbys := others(l.Nodes, p)
	l.createFixedTable()
	w := l.Write(0)
	w.WaitAck()
	open := l.beginUntilGate()
	standbys[0].PowerOff()
	standbys[0].Start()
	open()
	// Each node loses its power once it has a directory with this suffix.
	pending := map[*cluster.Node]string{p: ".set-aside-*", standbys[1]: ".[us]*", standbys[2]: ".set-aside-*"}
	l.Catch("every node has lost its power", func() bool {
		maps.DeleteFunc(pending, func(n *cluster.Node, suffix string) bool {
			found, _ := filepath.Glob(n.DataDir() + suffix)
			if len(found) > 0 {
				n.PowerOff()
				n.Start()
			}
			return len(found) > 0
		})
		return len(pending) == 0
	})
	l.upgrade()
	failOver(l.Cluster, 0)
	w.WaitAck()
	w.Check()
	l.verifyData("fixed")
}

// TestUpgradedPrimaryDoesNotCommitAlone lets both standbys need a slow clone.
func TestUpgradedPrimaryDoesNotCommitAlone(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t)
	p := l.WaitPrimary(0)
	l.preventRelinking(others(l.Nodes, p)...)
	mustRun(t, p, "config", "set", "--yes", "replica_max_rate=32kB")
	l.begin()
	l.WaitState("a clone runs", func(st view.Status) error {
		for _, n := range st.State.Members(0) {
			if n.Report.State == fsm.StateCloning {
				return nil
			}
		}
		return fmt.Errorf("%+v", st.State.Cluster.Upgrade)
	})
	require.False(t, l.GroupState(0).IsOpen())
	waitStatusCheck(l.Cluster, p, 1, "strict=false")
	mustRun(t, p, "config", "set", "--yes", "strict=false")
	l.WaitPrimary(0).Exec("app", "INSERT INTO fixed VALUES (0)")
}
