package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// removedExpressions has for each major version an expression that the later ones reject.
var removedExpressions = map[int]string{
	14: "pg_is_in_backup()", 15: "pg_stat_get_bgwriter_timed_checkpoints()",
	16: "pg_stat_get_bgwriter_timed_checkpoints()", 17: "wal_sync FROM pg_stat_wal",
}

// createOrdersTable creates the role and the table of watchSessions.
func (l *upgradeLab) createOrdersTable() {
	p := l.WaitPrimary(0)
	p.Exec(cluster.Database, "CREATE USER shop PASSWORD '"+proxyPassword+"'", "CREATE TABLE orders (n int)",
		"GRANT ALL ON orders TO shop")
	if len(l.State().Groups) > 1 {
		p.Exec(cluster.Database, "SELECT create_distributed_table('orders', 'n', shard_count => 4)")
		wantExitZero(l.T, p.CLIWithInput(proxyPassword+"\n", "citus", "set-password", "shop"))
	}
}

// watchSessions opens sessions through the proxy of a standby. The result checks that they continue on the given
// version, with their state and without an error. Only the one whose statement that version rejects must have ended.
func (l *upgradeLab) watchSessions() (check func(host.Tools)) {
	t, ctx := l.T, l.T.Context()
	via := others(l.Nodes, l.WaitPrimary(0))[0]
	open := func(statement string) *pgx.Conn {
		conn := openShopSession(t, via, "SET work_mem = '9MB'")
		_, err := conn.Prepare(ctx, "s", statement)
		require.NoError(t, err)
		return conn
	}
	busy := open("INSERT INTO orders VALUES ($1), ($1 + 1)")
	idle := open("SELECT setting FROM pg_settings WHERE name = 'work_mem'") // Each version gives the view another OID.
	outdated := open("SELECT " + removedExpressions[l.old.Version.Major()])
	wantSQLState(t, busy, "TRUNCATE orders", "")

	running, stop := context.WithCancel(ctx)
	var clients errgroup.Group
	var rows int
	var longest time.Duration
	clients.Go(func() (err error) {
		for err == nil && poll.Sleep(running, 50*time.Millisecond) {
			began := time.Now()
			_, err = busy.Exec(ctx, "s", rows)
			longest = max(longest, time.Since(began))
			rows += 2
		}
		return err
	})
	clients.Go(func() error {
		for poll.Sleep(running, 500*time.Millisecond) {
			conn, err := pgx.Connect(ctx, buildProxyURL(via, "shop"))
			if err != nil {
				return err
			}
			_, err = conn.Exec(ctx, "SELECT count(*) FROM orders")
			_ = conn.Close(ctx)
			if err != nil {
				return fmt.Errorf("in a new session: %w", err)
			}
		}
		return nil
	})
	return func(version host.Tools) {
		stop()
		require.NoError(t, clients.Wait())
		logDuration(t, "the pause", longest)
		var workMem string
		var major, count int
		require.NoError(t, idle.QueryRow(ctx, "s").Scan(&workMem))
		require.Equal(t, "9216", workMem)
		const summary = "SELECT current_setting('server_version_num')::int / 10000, count(*) FROM orders"
		require.NoError(t, busy.QueryRow(ctx, summary).Scan(&major, &count))
		require.Equal(t, version.Version.Major(), major)
		require.Equal(t, rows, count)
		_, err := outdated.Exec(ctx, "s")
		require.Equal(t, major == l.old.Version.Major(), err == nil, "the outdated statement: %v", err)
	}
}

// abortDuringConversion aborts an upgrade once pg_upgrade runs, so that the standbys take over.
func (l *upgradeLab) abortDuringConversion() {
	open := l.beginUntilGate()
	mustRun(l.T, l.Leader(), "upgrade", "postgres", "--abort", "--yes")
	open()
	l.wantVersion(l.old)
}

func TestSessionsSurviveAbortedUpgrade(t *testing.T) {
	full.Only(t)
	l := startOldGroup(t, "--proxy-mode", "move")
	l.createOrdersTable()
	check := l.watchSessions()
	wantRefusal(t, l.Leader().CLI(l.upgradeArgs("--max-pause", "1s")...), "exceeds --max-pause")
	l.abortDuringConversion()
	check(l.old)
}

func TestSessionsSurviveUpgradeWithCitus(t *testing.T) {
	full.Only(t)
	needsCitusForBothVersions(t)
	l := newUpgradeLab(t, "--proxy-mode", "move")
	l.startOldCitusCluster()
	l.createOrdersTable()
	check := l.watchSessions()
	l.abortDuringConversion()
	check(l.old)

	check = l.watchSessions()
	l.upgrade()
	check(l.next)
}

// startOldCitusCluster starts a coordinator and a worker, each with a standby and with proxies.
func (l *upgradeLab) startOldCitusCluster() {
	l.Proxy = true
	first := l.Bootstrap("c1", "--ttl", "20s")
	l.Join(0, "c2")
	l.Join(1, "a1", "a2")
	l.WaitHealthy()
	waitMetadataInSync(l.Cluster, first)
}

func needsCitusForBothVersions(t *testing.T) {
	old, next := findUpgradeVersions(t)
	if len(old.MissingLibraries("", "citus_columnar"))+len(next.MissingLibraries("", "citus_columnar")) > 0 {
		t.Skip("needs real Citus for both versions of PostgreSQL")
	}
}

// TestPoolsThroughGatewayInUpgrade takes the clients of TestPoolsThroughGateway through a major upgrade.
func TestPoolsThroughGatewayInUpgrade(t *testing.T) {
	runPoolsThroughUpgrade(t, func(l *upgradeLab) {
		l.Proxy = true
		l.Flags = append(l.Flags, "--no-citus")
		first := l.Bootstrap("n1", "--ttl", "20s")
		l.Join(0, "n2", "n3")
		l.WaitHealthy()
		createCommitsTable(first)
	})
}

// TestPoolsThroughGatewayInUpgradeWithCitus does the same while the clients use a distributed table.
func TestPoolsThroughGatewayInUpgradeWithCitus(t *testing.T) {
	needsCitusForBothVersions(t)
	runPoolsThroughUpgrade(t, func(l *upgradeLab) {
		l.startOldCitusCluster()
		createCommitsTable(l.Nodes[0])
		l.Nodes[0].Exec(cluster.Database, "SELECT create_distributed_table('commits', 'id', shard_count => 4)")
	})
}

func runPoolsThroughUpgrade(t *testing.T, start func(*upgradeLab)) {
	findUpgradeVersions(t)
	dir, isInside := preparePools(t)
	if !isInside {
		return
	}
	setPoolTimeout(t, dir, 5*time.Minute)
	l := createUpgradeLab(t, "--proxy-mode", "move")
	start(l)
	pools := startPools(l.Cluster, dir)
	pools.observe(l.Cluster, func() { l.upgrade() }).wantNoErrors(t)
	pools.wantAllRows(t, l.WaitPrimary(0))
}
