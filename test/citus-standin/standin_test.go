package standin_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/full"
)

// TestPause takes each kind of pause lock on the coordinator, and checks which statements have to wait.
func TestPause(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	id, here, there := f.nodeID(1), f.keyOnGroup(1), f.keyOnGroup(2)
	const copyIn = "COPY"
	statements := []struct {
		name, sql    string
		whenGroup    bool // waits while the shards of group 1 are locked
		throughOther bool // enters through worker 2, where nothing is locked
	}{
		{"insert", fmt.Sprintf("INSERT INTO t VALUES (%d, 'x')", here), true, false},
		{"insert elsewhere", fmt.Sprintf("INSERT INTO t VALUES (%d, 'x')", there), false, false},
		{"update", "UPDATE t SET v = 'y' WHERE k = " + fmt.Sprint(here), true, false},
		{"update elsewhere", "UPDATE t SET v = 'y' WHERE k = " + fmt.Sprint(there), false, false},
		{"update of all", "UPDATE t SET v = 'y'", true, false},
		{"delete of all", "DELETE FROM t", true, false},
		{"insert select", "INSERT INTO t SELECT k + 5000, v FROM t", true, false},
		{"copy", copyIn, true, false},
		{"truncate", "TRUNCATE u", true, false},
		{"reference write", "INSERT INTO r VALUES (1, 'x')", true, false},
		{"select", "SELECT v FROM t WHERE k = " + fmt.Sprint(here), false, false},
		{"select of all", "SELECT count(*) FROM t", false, false},
		{"reference read", "SELECT count(*) FROM r", false, false},
		{"insert through a worker", fmt.Sprintf("INSERT INTO t VALUES (%d, 'x')", here), false, true},
		{"select through a worker", "SELECT count(*) FROM t", false, true},
	}
	pauses := []struct {
		name, sql string
		all       bool // blocks every statement that is sent to the coordinator
	}{
		{"citus_pause_node_within_txn", fmt.Sprintf("SELECT citus_pause_node_within_txn(%d)", id), false},
		{"citus_update_node", fmt.Sprintf("SELECT citus_update_node(%d, '127.254.0.1', 1)", id), false},
		{"lock", "LOCK TABLE pg_catalog.pg_dist_node IN ACCESS EXCLUSIVE MODE", true},
	}
	manager := f.Session("app")
	for _, p := range pauses {
		t.Run(p.name, func(t *testing.T) {
			f.execOn(manager, "BEGIN", p.sql)
			for _, s := range statements {
				at := f.server
				if s.throughOther {
					at = f.workers[1]
				}
				c := at.Session("app", "-c statement_timeout=400")
				f.execOn(c, "BEGIN")
				var err error
				if s.sql == copyIn {
					rows := pgx.CopyFromRows([][]any{{here}, {there}})
					_, err = c.CopyFrom(t.Context(), pgx.Identifier{"t"}, []string{"k"}, rows)
				} else {
					_, err = c.Exec(t.Context(), s.sql)
				}
				_ = c.Close(t.Context())
				waits := s.whenGroup || p.all && !s.throughOther
				if (sqlState(err) == "57014") != waits || err != nil && !waits {
					t.Errorf("%s: error %v; should have waited: %t", s.name, err, waits)
				}
			}
			// A waiting statement continues when the pause ends.
			done := make(chan error, 1)
			c := f.Session("app")
			go func() {
				update := fmt.Sprintf("UPDATE t SET v = 'z' WHERE k = %d", here)
				_, err := c.Exec(context.WithoutCancel(t.Context()), update)
				done <- err
			}()
			select {
			case err := <-done:
				t.Errorf("an update did not wait: %v", err)
			case <-time.After(200 * time.Millisecond):
			}
			f.execOn(manager, "ROLLBACK")
			require.NoError(t, <-done, "an update that waited")
		})
	}
	checkRefused(t, manager, "node 99 not found", "SELECT citus_pause_node_within_txn(99)")
}

// TestPauseForce checks that a forced pause terminates a blocking writer, but not a reader.
func TestPauseForce(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	id, here := f.nodeID(1), f.keyOnGroup(1)
	reader, writer, manager := f.Session("app"), f.Session("app"), f.Session("app")
	f.execOn(reader, "BEGIN", "SELECT count(*) FROM t")
	f.execOn(writer, "BEGIN", fmt.Sprintf("INSERT INTO t VALUES (%d, 'x')", here))

	f.execOn(manager, "SET lock_timeout = '300ms'")
	if _, err := manager.Exec(t.Context(), "SELECT citus_pause_node_within_txn($1)", id); sqlState(err) != "55P03" {
		t.Errorf("without force: %v, want a lock timeout", err)
	}
	f.execOn(manager, "RESET lock_timeout", "BEGIN")
	began := time.Now()
	f.execOn(manager, fmt.Sprintf("SELECT citus_pause_node_within_txn(%d, true, 500)", id))
	if took := time.Since(began); took < 500*time.Millisecond {
		t.Errorf("with force: %s, want the cooldown of 500 ms", took)
	}
	_, err := writer.Exec(t.Context(), "COMMIT")
	require.Error(t, err, "the blocking writer was not terminated")
	f.execOn(reader, "COMMIT")
	f.execOn(manager, "ROLLBACK", "BEGIN", fmt.Sprintf("SELECT citus_pause_node_within_txn(%d, true, 500)", id),
		"COMMIT")
	if n := get[int](t, manager, "SELECT count(*)::int FROM t"); n != 100 {
		t.Errorf("%d rows, want 100", n)
	}
}

// TestUpdateNode checks that open sessions follow a change of a worker's address.
func TestUpdateNode(t *testing.T) {
	f := newCluster(t)
	id, here := f.nodeID(1), f.keyOnGroup(1)
	standby := f.workers[0].startStandby()
	client, other := f.Session("app"), f.workers[1].Session("app")
	for _, c := range []*pgx.Conn{client, other} {
		f.execOn(c, "SELECT count(*) FROM t", fmt.Sprintf("UPDATE t SET v = 'x' WHERE k = %d", here))
	}
	f.workers[0].Stop(syscall.SIGINT)
	f.execOn(standby.Session("postgres"), "SELECT pg_promote()")
	f.exec(fmt.Sprintf("SELECT citus_update_node(%d, '%s', %d, true, 1000)", id, standby.IP, standby.Port))
	f.execOn(client, fmt.Sprintf("INSERT INTO t VALUES (%d, 'new')", here))
	eventually(t, "the other worker knows the address", func(ctx context.Context) bool {
		var n int
		return other.QueryRow(ctx, "SELECT count(*) FROM t").Scan(&n) == nil && n == 101
	})
	eventually(t, "all nodes are in sync", func(ctx context.Context) bool {
		var ok bool
		return client.QueryRow(ctx, "SELECT bool_and(metadatasynced) FROM pg_dist_node").Scan(&ok) == nil && ok
	})
}

// TestSyncWhileReadOnly checks that the metadata is synced although transactions are read-only by default. Matriarch
// corrects the addresses on a promoted coordinator before it opens, and the sync daemon never reloads its settings.
func TestSyncWhileReadOnly(t *testing.T) {
	f := newCluster(t)
	id, standby := f.nodeID(1), f.workers[0].startStandby()
	f.workers[0].Stop(syscall.SIGINT)
	f.execOn(standby.Session("postgres"), "SELECT pg_promote()")
	f.Stop(syscall.SIGINT)
	f.Append("postgresql.conf", "default_transaction_read_only = on\n")
	f.Start()
	f.awaitDaemon(t)
	session := f.Session("app")
	f.execOn(session, "SET default_transaction_read_only = off",
		fmt.Sprintf("SELECT citus_update_node(%d, '%s', %d, true, 1000)", id, standby.IP, standby.Port))
	eventually(t, "all nodes are in sync", func(ctx context.Context) bool {
		var ok bool
		return session.QueryRow(ctx, "SELECT bool_and(metadatasynced) FROM pg_dist_node").Scan(&ok) == nil && ok
	})
}

func TestSecondaries(t *testing.T) {
	f := newCluster(t)
	always := []string{"-c citus.use_secondary_nodes=always"}
	checkRefused(t, f.Session("app", always...), "node group 1 does not have a secondary node",
		"SELECT count(*) FROM t WHERE k = $1", f.keyOnGroup(1))
	var standbys [2]*server
	for i, w := range f.workers {
		standbys[i] = w.startStandby()
		f.exec(fmt.Sprintf("SELECT citus_add_secondary_node('%s', %d, '%s', %d)",
			standbys[i].IP, standbys[i].Port, w.IP, w.Port))
	}
	read := f.Session("app", always...)
	eventually(t, "the standbys have the rows", func(ctx context.Context) bool {
		var n int
		return read.QueryRow(ctx, "SELECT count(*) FROM t").Scan(&n) == nil && n == 100
	})
	for _, sql := range []string{
		"INSERT INTO t VALUES (1000, 'x')", "UPDATE t SET v = 'x' WHERE k = 1",
		"DELETE FROM t",
	} {
		checkRefused(t, read, "writing to worker nodes is not currently allowed", sql)
	}
	checkRefused(t, f.Session("app", "-c citus.use_secondary_nodes=always -c citus.cluster_name=reports"),
		"there are no nodes in that group", "SELECT count(*) FROM t")

	// While replay is paused, sessions that read from secondaries see the old rows, and other sessions the new rows.
	for _, s := range standbys {
		f.execOn(s.Session("postgres"), "SELECT pg_wal_replay_pause()")
	}
	f.exec("UPDATE t SET v = 'new'")
	now, early := f.Session("app"), "SELECT count(*)::int FROM t WHERE v = 'old'"
	if n := get[int](t, now, early); n != 0 {
		t.Errorf("primaries return %d old rows, want 0", n)
	}
	if n := get[int](t, read, early); n != 100 {
		t.Errorf("secondaries return %d old rows, want 100", n)
	}
	if n := get[int](t, read, "SELECT count(*)::int FROM t a JOIN t b USING (k) WHERE a.v = 'old'"); n != 100 {
		t.Errorf("secondaries return %d old rows in a join, want 100", n)
	}
	for _, s := range standbys {
		f.execOn(s.Session("postgres"), "SELECT pg_wal_replay_resume()")
	}

	// A standby of the coordinator serves reads from primaries and from secondaries, but no writes.
	coordinator := f.startStandby()
	for _, options := range [][]string{nil, always} {
		c := coordinator.Session("app", options...)
		eventually(t, "the coordinator's standby sees the rows", func(ctx context.Context) bool {
			var n int
			return c.QueryRow(ctx, "SELECT count(*) FROM t WHERE v = 'new'").Scan(&n) == nil && n == 100
		})
		checkRefused(t, c, "writing to worker nodes is not currently allowed", "UPDATE t SET v = 'x'")
	}

	// A secondary can be removed and added again although its group has shards.
	f.exec(fmt.Sprintf("SELECT citus_remove_node('%s', %d)", standbys[0].IP, standbys[0].Port),
		fmt.Sprintf("SELECT citus_add_secondary_node('%s', %d, '%s', %d)",
			standbys[0].IP, standbys[0].Port, f.workers[0].IP, f.workers[0].Port))

	// The secondary's row can be pointed at another standby.
	f.workers[0].Stop(syscall.SIGQUIT)
	f.workers[0].Start()
	next := f.workers[0].startStandby()
	standbys[0].Stop(syscall.SIGQUIT)
	const secondaryID = "SELECT nodeid FROM pg_dist_node WHERE groupid = 1 AND noderole = 'secondary'"
	f.exec(fmt.Sprintf("SELECT citus_update_node((%s), '%s', %d)", secondaryID, next.IP, next.Port))
	eventually(t, "reads come from the new standby", func(ctx context.Context) bool {
		var n int
		return f.Session("app", always...).QueryRow(ctx, "SELECT count(*) FROM t").Scan(&n) == nil && n == 100
	})
}

// startForwarder simulates a connection pooler. It forwards connections to a server and counts them.
func startForwarder(t *testing.T, to *server) (port int, count *atomic.Int64) {
	t.Helper()
	l, err := net.Listen("tcp", to.IP+":0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	count = new(atomic.Int64)
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", net.JoinHostPort(to.IP, strconv.Itoa(to.Port)))
			if err != nil {
				_ = in.Close()
				continue
			}
			count.Add(1)
			go func() { _, _ = io.Copy(out, in); _ = out.Close() }()
			go func() { _, _ = io.Copy(in, out); _ = in.Close() }()
		}
	}()
	return l.Addr().(*net.TCPAddr).Port, count
}

// TestPool checks that a change of pg_dist_poolinfo applies to new connections. An existing Citus session keeps its
// cached connections.
func TestPool(t *testing.T) {
	full.Only(t)
	f := newCluster(t)
	id := f.nodeID(1)
	port, count := startForwarder(t, f.workers[0])
	c := f.Session("app")
	ask := func(step string, rises bool) {
		t.Helper()
		before, c := count.Load(), f.Session("app")
		defer func() { _ = c.Close(t.Context()) }()
		if n := get[int](t, c, "SELECT count(*)::int FROM t"); n != 100 {
			t.Errorf("%s: %d rows, want 100", step, n)
		}
		if got := count.Load() > before; got != rises {
			t.Errorf("%s: a connection through the pool: %t, want %t", step, got, rises)
		}
	}
	ask("direct", false)
	f.exec(fmt.Sprintf("INSERT INTO pg_dist_poolinfo VALUES (%d, 'port=%d')", id, port))
	ask("pool", true)
	f.exec("DELETE FROM pg_dist_poolinfo")
	ask("direct again", false)
	f.exec(fmt.Sprintf("INSERT INTO pg_dist_poolinfo VALUES (%d, 'host=%s port=1')", id, f.workers[0].IP))
	_, err := f.Session("app").Exec(t.Context(), "SELECT count(*) FROM t")
	require.Error(t, err, "a query succeeded although the pooler is unreachable")
	checkRefused(t, c, "poolinfo_valid", "INSERT INTO pg_dist_poolinfo VALUES (77, 'user=x')")
}
