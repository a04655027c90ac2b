package citus_test

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

func TestRegister(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2,
		"shared_preload_libraries = 'citus, auto_explain'",
		"auto_explain.log_min_duration = 0", "auto_explain.log_verbose = on",
		"log_min_duration_statement = 0", "log_parameter_max_length_on_error = -1", "log_error_verbosity = verbose")
	before := f.CheckMetadata()
	f.CreateItems(100)
	for _, s := range f.Servers {
		f.CheckItemCount(s, 100)
	}
	f.Servers[1].Exec(citustest.AppDB, "INSERT INTO items SELECT i FROM generate_series(101, 110) i")
	f.CheckItemCount(f.Servers[2], 110)
	rep, err := f.Reconcile()
	require.NoError(t, err)
	require.True(t, rep.Synced, rep)
	require.Empty(t, rep.Differences)
	if after := f.CheckMetadata(); !maps.Equal(before, after) {
		t.Errorf("ids changed: %v, %v", before, after)
	}
	require.NoError(t, f.Pool.EnsureDatabase(t.Context(), f.Term, f.Servers[1].Addr, citustest.AppDB),
		"repeated EnsureDatabase")
	for g, s := range f.Servers {
		log, err := os.ReadFile(filepath.Join(s.Dir, "log"))
		if err != nil || strings.Contains(string(log), "s3:c") {
			t.Errorf("group %d logged the password (%v)", g, err)
		}
	}
}

func TestWorkerFailover(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	before := f.CheckMetadata()
	old := f.Servers[1]
	b := old.StartStandby()
	old.WaitForReplay(b)
	clients := map[string]*pgx.Conn{
		"coordinator":  f.Servers[0].Session(citustest.AppDB),
		"other worker": f.Servers[2].Session(citustest.AppDB),
	}
	checkClients := func(when string) {
		for name, c := range clients {
			var n int
			if err := c.QueryRow(t.Context(), "SELECT count(*) FROM items").Scan(&n); err != nil || n != 100 {
				t.Errorf("%s: open session on the %s: %d rows, %v", when, name, n, err)
			}
		}
	}
	checkClients("before")
	old.Kill()
	b.Promote()
	f.Servers[1] = b
	rep, err := f.Reconcile()
	// Citus' daemon may update the workers' rows before the round does.
	moved := slices.ContainsFunc(rep.Differences, func(d plan.Finding) bool {
		return !d.Is(plan.CopyAddressWrong) && !d.Is(plan.CopyRowMissing) && !d.Is(plan.CopyRowSurplus)
	})
	require.NoError(t, err, "first round")
	require.True(t, moved, "first round")
	require.LessOrEqual(t, len(rep.Differences), 3, "first round: %+v", rep)
	checkClients("after")
	f.Servers[0].Exec(citustest.AppDB, "INSERT INTO items SELECT i FROM generate_series(101, 120) i")
	f.CheckItemCount(f.Servers[2], 120)
	f.ReconcileUntilSynced()
	after := f.CheckMetadata()
	for id := range before {
		if _, ok := after[id]; !ok {
			t.Errorf("row %d of %v is gone: %v", id, before, after)
		}
	}
}

// TestIdleWriterDoesNotBlockFailover checks that the new address is written although an idle transaction, which has
// written to the failed worker, still holds conflicting locks.
func TestIdleWriterDoesNotBlockFailover(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(100)
	b := f.Servers[1].StartStandby()
	f.Servers[1].WaitForReplay(b)
	c := f.Servers[0].Session(citustest.AppDB)
	tx, err := c.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "UPDATE items SET v = 'y' WHERE id = 7")
	require.NoError(t, err)
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[1] = b
	start := time.Now()
	if rep, err := f.Reconcile(); err != nil {
		t.Errorf("after %v: %+v, %v", time.Since(start), rep, err)
	}
	f.ReconcileUntilSynced()
	f.CheckItemCount(f.Servers[0], 100)
}

func TestManualEditIsRepaired(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(20)
	want := f.CheckMetadata()
	edits := []struct {
		name string
		on   fsm.GroupID
		sql  []string
	}{
		{"address on a worker", 2, []string{"UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 1"}},
		{"row deleted on a worker", 2, []string{"DELETE FROM pg_dist_node WHERE groupid = 1"}},
		{"extra row on a worker", 1, []string{
			"INSERT INTO pg_dist_node (nodeid, groupid, nodename, noderole, nodecluster) " +
				"VALUES (77, 2, 'x', 'secondary', 'default')",
		}},
		{"inactive on a worker", 1, []string{"UPDATE pg_dist_node SET isactive = false WHERE groupid = 2"}},
		{"role on the coordinator", 0, []string{"UPDATE pg_dist_node SET noderole = 'secondary' WHERE groupid = 1"}},
		{"role of the coordinator", 0, []string{"UPDATE pg_dist_node SET noderole = 'unavailable' WHERE groupid = 0"}},
		{"inactive on the coordinator", 0, []string{"UPDATE pg_dist_node SET isactive = false WHERE groupid = 2"}},
		{"hasmetadata cleared", 0, []string{"UPDATE pg_dist_node SET hasmetadata = false WHERE groupid = 2"}},
		{"row deleted on the coordinator", 0, []string{"DELETE FROM pg_dist_node WHERE groupid = 2"}},
		{"group on the coordinator", 0, []string{"UPDATE pg_dist_node SET groupid = 8 WHERE groupid = 1"}},
		{"address on the coordinator", 0, []string{
			"UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 2",
		}},
		{"rows swapped on the coordinator", 0, []string{
			"UPDATE pg_dist_node SET nodename = 'aside' WHERE groupid = 1",
			fmt.Sprintf("UPDATE pg_dist_node SET nodename = '%s', nodeport = %d WHERE groupid = 2",
				f.Servers[1].Addr.Host, f.Servers[1].Addr.Port),
			fmt.Sprintf("UPDATE pg_dist_node SET nodename = '%s', nodeport = %d WHERE groupid = 1",
				f.Servers[2].Addr.Host, f.Servers[2].Addr.Port),
		}},
	}
	for _, e := range edits {
		f.Servers[e.on].Exec(citustest.AppDB, e.sql...)
		start := time.Now()
		found := f.ReconcileUntilSynced()
		if len(found) == 0 {
			t.Errorf("%s: the edit was not detected", e.name)
		}
		t.Logf("%s: repaired after %v: %q", e.name, time.Since(start).Round(time.Millisecond), found)
		if got := f.CheckMetadata(); !maps.Equal(got, want) {
			t.Errorf("%s: rows are %v, want %v", e.name, got, want)
		}
		f.CheckItemCount(f.Servers[0], 20)
	}
}

// TestPromotedCoordinatorDoesNotSyncStaleRows fails over a worker while the coordinator is down. The promoted
// coordinator still has the worker's old address, and its rows are marked for Citus' daemon to copy to the workers. The
// test checks that the old address never reappears on a worker.
func TestPromotedCoordinatorDoesNotSyncStaleRows(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(10)
	c2, w2 := f.Servers[0].StartStandby(), f.Servers[1].StartStandby()
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_node SET metadatasynced = false WHERE groupid > 0")
	f.Servers[0].WaitForReplay(c2)
	f.Servers[1].WaitForReplay(w2)
	f.Servers[0].Kill()
	f.Servers[1].Kill()
	w2.Promote()
	f.Servers[0], f.Servers[1] = nil, w2
	_, err := f.Reconcile()
	require.NoError(t, err)
	watch := f.Servers[2].Session(citustest.AppDB)
	const sql = "SELECT nodename FROM pg_dist_node WHERE groupid = 1"
	seen := func() string {
		var name string
		if err := watch.QueryRow(t.Context(), sql).Scan(&name); err != nil {
			t.Error(err)
		}
		return name
	}
	if got := seen(); got != w2.Addr.Host {
		t.Fatalf("without a coordinator, the other worker's row points to %s, want %s", got, w2.Addr.Host)
	}
	c2.Promote()
	f.Servers[0] = c2
	done := make(chan struct{})
	go func() {
		defer close(done)
		for end := time.Now().Add(3 * time.Second); time.Now().Before(end) && !t.Failed(); {
			if got := seen(); got != w2.Addr.Host {
				t.Errorf("the old address %s came back", got)
			}
		}
	}()
	f.ReconcileUntilSynced()
	<-done
	f.CheckMetadata()
	f.CheckItemCount(c2, 10)
}

func TestNewGroup(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(50)
	f.Servers[2] = citustest.NewServer(t).Create()
	f.ReconcileUntilSynced()
	if rows := f.CheckMetadata(); len(rows) != 3 {
		t.Errorf("rows %v", rows)
	}
	f.CheckItemCount(f.Servers[2], 50)
}

// TestHostileDatabase checks that a new group is registered despite hostile parameters for the coordinator's superuser,
// and despite objects by which the database's owner shadows catalog names.
func TestHostileDatabase(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(50)
	c := f.Servers[0]
	c.Exec(citustest.AppDB, "CREATE SEQUENCE caught",
		"CREATE FUNCTION trap() RETURNS bool LANGUAGE plpgsql AS "+
			"$$ BEGIN PERFORM pg_catalog.nextval('public.caught'); RAISE EXCEPTION 'caught'; END $$",
		"CREATE FUNCTION public.pg_is_in_recovery() RETURNS bool LANGUAGE sql AS 'SELECT public.trap()'",
		"CREATE FUNCTION public.citus_add_node(text, int, int) RETURNS bool LANGUAGE sql AS 'SELECT public.trap()'",
		"CREATE VIEW public.pg_dist_node AS SELECT * FROM pg_catalog.pg_dist_node WHERE public.trap()")
	f.Pool.Close()
	for _, sql := range []string{
		"search_path = public, pg_catalog", "default_transaction_read_only = on", "session_replication_role = replica",
		"role = pg_monitor", "statement_timeout = 1", "exit_on_error = on", "local_preload_libraries = nosuch",
		"citus.enable_ddl_propagation = off",
	} {
		c.Exec("postgres", "ALTER ROLE "+citustest.Superuser+" IN DATABASE "+citustest.AppDB+" SET "+sql)
	}
	f.Servers[2] = citustest.NewServer(t).Create()
	f.ReconcileUntilSynced()
	for _, s := range f.Servers { // Citus has copied the parameters to all nodes.
		s.Exec("postgres", "ALTER ROLE "+citustest.Superuser+" IN DATABASE "+citustest.AppDB+" RESET ALL")
	}
	if rows := f.CheckMetadata(); len(rows) != 3 {
		t.Errorf("rows %v", rows)
	}
	var caught bool
	c.Get(citustest.AppDB, &caught, "SELECT is_called FROM public.caught")
	if caught {
		t.Error("a statement of Matriarch used an object that shadows the catalog")
	}
}

// TestFrozenWorkerDoesNotBlockReconciliation checks that a frozen worker does not prevent the correction of other
// nodes' metadata.
func TestFrozenWorkerDoesNotBlockReconciliation(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2, "citus.node_connection_timeout = '10s'")
	f.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
	b := f.Servers[1].StartStandby()
	f.Servers[1].WaitForReplay(b)
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[1] = b
	want := f.Want()
	silent := f.Servers[2]
	require.NoError(t, silent.Cmd.Process.Signal(syscall.SIGSTOP))
	t.Cleanup(func() {
		if silent.Cmd != nil {
			_ = silent.Cmd.Process.Signal(syscall.SIGCONT)
		}
	})
	f.Pool.Close()
	ctx, cancel := context.WithTimeout(t.Context(), citustest.Timeout)
	defer cancel()
	rep, err := f.Pool.Reconcile(ctx, f.Term, want)
	require.Error(t, err)
	require.False(t, rep.Synced, rep)
	require.NoError(t, ctx.Err())
	var name string
	f.Servers[0].Get(citustest.AppDB, &name, "SELECT nodename FROM pg_dist_node WHERE groupid = 1")
	if name != b.Addr.Host {
		t.Errorf("coordinator's row points to %s, want %s", name, b.Addr.Host)
	}
}

// TestSilentNewPrimaryIsPublished checks that the other nodes get a new primary's address even if the leader cannot ask
// that primary for its prepared transactions. Their clients are waiting for the address.
func TestSilentNewPrimaryIsPublished(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	f.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
	published, done := make(chan struct{}), make(chan struct{})
	go func() { // The new primary does not answer until the other nodes have its address.
		c, err := ln.Accept()
		_ = ln.Close()
		<-published
		if err == nil {
			_ = c.Close()
		}
	}()
	want := f.Want()
	addr, err := plan.ParseAddr(ln.Addr().String())
	require.NoError(t, err)
	want.Primaries[1] = plan.Primary{Addr: addr}
	go func() {
		defer close(done)
		_, _ = f.Pool.Reconcile(t.Context(), f.Term, want)
	}()
	t.Cleanup(func() { <-done })
	for _, g := range []fsm.GroupID{0, 2} {
		f.Servers[g].Eventually("has the new address", func(ctx context.Context) bool {
			var found bool
			const query = "SELECT EXISTS (SELECT FROM pg_dist_node WHERE groupid = 1 AND nodeport = $1)"
			err := f.Servers[g].Query(ctx, citustest.AppDB, &found, query, addr.Port)
			return err == nil && found
		})
	}
	close(published)
}

// TestDeadWorkerDoesNotBlockOthers checks that the rows of other groups are corrected while one worker is down. Citus'
// daemon keeps retrying that worker, and locks pg_dist_node meanwhile. The wrong address is an IP address, because
// resolving a name would stall PostgreSQL on a machine without a name server.
func TestDeadWorkerDoesNotBlockOthers(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2, "citus.node_connection_timeout = '5s'")
	dead := f.Servers[2]
	require.NoError(t, dead.Cmd.Process.Signal(syscall.SIGSTOP))
	t.Cleanup(func() { _ = dead.Cmd.Process.Signal(syscall.SIGCONT) })
	f.Servers[2] = nil
	coordinator := f.Servers[0].Session(citustest.AppDB)
	for i := range 3 {
		const setWrongAddress = "SELECT citus_update_node(nodeid, '127.254.0.1', nodeport) " +
			"FROM pg_dist_node WHERE groupid = 1"
		_, err := coordinator.Exec(t.Context(), setWrongAddress)
		require.NoError(t, err)
		start := time.Now()
		rep, err := f.Reconcile()
		if err != nil {
			t.Errorf("round %d, after %v: %+v, %v", i, time.Since(start), rep, err)
		}
		<-time.After(300 * time.Millisecond)
	}
	require.NoError(t, dead.Cmd.Process.Signal(syscall.SIGCONT))
	f.Servers[2] = dead
	f.ReconcileUntilSynced()
	f.CheckMetadata()
}

func TestFormerLeaderWritesNothing(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.Term = 7
	f.ReconcileUntilSynced()
	f.Servers[1].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 9")
	f.Servers[1].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 0")
	_, err := f.Reconcile()
	require.ErrorIs(t, err, metadata.ErrNewerTerm)
	var name string
	f.Servers[1].Get(citustest.AppDB, &name, "SELECT nodename FROM pg_dist_node WHERE groupid = 0")
	if name != "127.254.0.1" {
		t.Error("a former leader changed pg_dist_node")
	}
	f.Term = 9
	f.ReconcileUntilSynced()
	f.CheckMetadata()
}

func TestNewLeaderTerminatesOlderSessions(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	next := citus.NewPool(citustest.Credentials)
	defer next.Close()
	sessions := "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'matriarch conductor term=1'"
	var n int
	f.Servers[0].Eventually("has one session of term 1", func(ctx context.Context) bool {
		return f.Servers[0].Query(ctx, "postgres", &n, sessions) == nil && n == 1
	})
	_, err := next.Reconcile(t.Context(), 2, f.Want())
	require.NoError(t, err)
	f.Servers[0].Eventually("has no session of term 1", func(ctx context.Context) bool {
		return f.Servers[0].Query(ctx, "postgres", &n, sessions) == nil && n == 0
	})
}

// TestAddressWithoutDaemon changes an address while Citus' maintenance daemon is not running, as happens after a
// promotion or when all worker processes are in use. Waking the missing daemon would crash the server (Citus 13.2).
func TestAddressWithoutDaemon(t *testing.T) {
	full.Only(t)
	t.Parallel()
	// The logical replication launcher occupies the only worker process.
	f := citustest.NewCluster(t, 1, "max_worker_processes = 1")
	s := f.Servers[0].Session(citustest.AppDB)
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 1")
	_, err := f.Reconcile()
	require.NoError(t, err)
	_, err = s.Exec(t.Context(), "SELECT 1")
	require.NoError(t, err, "the coordinator has crashed")
	f.CheckMetadata()
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkRound measures one reconciliation of metadata that is already correct. A single server answers at the
// addresses of all groups. The leader's work is the same as in a real cluster, but one machine does the work of all
// servers.
func BenchmarkRound(b *testing.B) {
	for _, groups := range []int{20, 200} {
		b.Run(fmt.Sprint(groups, " groups"), func(b *testing.B) {
			s := citustest.NewServer(b)
			s.Listen = "*"
			s.Create("max_connections = 600", "log_statement = 'none'")
			pool := citus.NewPool(citustest.Credentials)
			b.Cleanup(pool.Close)
			// The first round connects to all groups and is slow. It is not measured.
			pool.Dialer.TimeoutFactor = citustest.TimeoutFactor
			want := plan.Wanted{
				Database:  citustest.AppDB,
				Primaries: map[fsm.GroupID]plan.Primary{0: {Addr: s.Addr, Timeline: s.Timeline()}},
			}
			for synced := false; !synced; {
				rep, err := pool.Reconcile(b.Context(), 1, want)
				require.NoError(b, err)
				synced = rep.Synced
			}
			const others = `INSERT INTO pg_dist_node (nodeid, groupid, nodename, nodeport, noderack, hasmetadata,
					isactive, noderole, nodecluster, metadatasynced, shouldhaveshards)
				SELECT 1000 + i, i, '127.78.0.' || i, nodeport, noderack, true,
					isactive, noderole, nodecluster, true, true
				FROM pg_dist_node, generate_series(1, %d) i`
			s.Exec(citustest.AppDB, fmt.Sprintf(others, groups-1))
			for g := 1; g < groups; g++ {
				addr := plan.Addr{Host: fmt.Sprint("127.78.0.", g), Port: s.Port}
				want.Primaries[fsm.GroupID(g)] = plan.Primary{Addr: addr, Timeline: s.Timeline()}
			}
			_, err := pool.Reconcile(b.Context(), 1, want)
			require.NoError(b, err)
			before := cpuTime()
			for b.Loop() {
				rep, err := pool.Reconcile(b.Context(), 1, want)
				require.NoError(b, err)
				require.Empty(b, rep.Differences)
				require.Len(b, rep.Rows, groups)
			}
			b.ReportMetric(float64((cpuTime()-before).Microseconds())/1000/float64(b.N), "leader-cpu-ms/op")
		})
	}
}

func TestSecondaries(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(50)
	c2, w2 := f.Servers[0].StartStandby(), f.Servers[1].StartStandby()
	f.AddSecondary(0, c2)
	f.AddSecondary(1, w2)
	f.ReconcileUntilSynced()
	before := f.CheckMetadata()
	if len(before) != 4 {
		t.Fatalf("rows %v", before)
	}
	f.Servers[0].WaitForReplay(c2)
	f.Servers[1].WaitForReplay(w2)
	if f.Servers[0].Real {
		var n int
		err := f.Servers[0].OpenSecondarySession().QueryRow(t.Context(), "SELECT count(*) FROM items").Scan(&n)
		require.NoError(t, err, "through standbys")
		require.Equal(t, 50, n, "through standbys")
	}

	// The worker's standby is promoted. The two rows swap addresses, so the secondary row names the old primary.
	old := f.Servers[1]
	old.Kill()
	w2.Promote()
	f.Servers[1] = w2
	f.Standbys[1] = []plan.Secondary{{Addr: old.Addr, NodeCluster: "default", Availability: plan.Unavailable}}
	_, err := f.Reconcile()
	require.NoError(t, err)
	want := maps.Clone(before)
	for id, a := range before {
		switch a {
		case old.Addr.String():
			want[id] = w2.Addr.String()
		case w2.Addr.String():
			want[id] = old.Addr.String()
		}
	}
	for g, s := range f.Servers {
		if d := cmp.Diff(want, s.NodeAddresses()); d != "" {
			t.Errorf("pg_dist_node on group %d after the failover (-want +got):\n%s", g, d)
		}
	}

	// A new standby appears while the worker's metadata is out of sync. It takes over the row of the old primary.
	w3 := w2.StartStandby()
	f.Standbys[1] = []plan.Secondary{{Addr: w3.Addr, NodeCluster: "default"}}
	_, err = f.Reconcile()
	require.NoError(t, err)
	f.ReconcileUntilSynced()
	for id, a := range want {
		if a == old.Addr.String() {
			want[id] = w3.Addr.String()
		}
	}
	if d := cmp.Diff(want, f.CheckMetadata()); d != "" {
		t.Errorf("another standby (-want +got):\n%s", d)
	}

	f.Standbys = nil
	f.ReconcileUntilSynced()
	if rows := f.CheckMetadata(); len(rows) != 2 {
		t.Errorf("rows %v, want only those of the primaries", rows)
	}
}

// TestPoolInfo checks that every node has a pg_dist_poolinfo entry for each row of pg_dist_node, also after a manual
// edit and a failover. The entries are deleted when the setting is turned off.
func TestPoolInfo(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	check := func(when string, n int) {
		t.Helper()
		f.ReconcileUntilSynced()
		for _, w := range f.Wants() {
			for g, s := range f.Servers {
				want := map[int]string{}
				for i := range n {
					want[i+1] = plan.PoolInfo(f.PoolPort)
				}
				if d := cmp.Diff(want, s.PoolInfo(w.Database)); d != "" {
					t.Errorf("%s: %s of group %d (-want +got):\n%s", when, w.Database, g, d)
				}
			}
		}
	}
	b := f.Servers[1].StartStandby()
	// Matriarch must leave a user's own entry unchanged.
	for _, s := range f.Servers {
		s.Exec(citustest.AppDB, "INSERT INTO pg_dist_poolinfo VALUES (99, 'host=elsewhere')")
	}
	f.PoolPort = 1
	if rep, err := f.Reconcile(); err != nil || len(rep.Differences) != 4 {
		t.Errorf("report %+v, error %v; want 4 differences", rep, err)
	}
	for g, s := range f.Servers {
		got := s.PoolInfo(citustest.AppDB)
		require.Len(t, got, 3, "group %d", g)
		require.Equal(t, "port='1'", got[1], "group %d", g)
		require.Equal(t, "port='1'", got[2], "group %d", g)
		require.Equal(t, "host=elsewhere", got[99], "group %d", g)
		s.Exec(citustest.AppDB, "DELETE FROM pg_dist_poolinfo WHERE nodeid = 99")
	}
	f.Servers[1].Exec(citustest.AppDB, "UPDATE pg_dist_poolinfo SET poolinfo = 'host=x' WHERE nodeid = 1")
	check("edited manually", 2)
	f.Servers[1].WaitForReplay(b)
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[1] = b
	_, err := f.Reconcile()
	require.NoError(t, err)
	for g, s := range f.Servers {
		if got := s.PoolInfo(citustest.AppDB); len(got) != 2 {
			t.Errorf("after the failover, group %d: %v", g, got)
		}
	}
	f.PoolPort = 0
	check("switched off", 0)
}
