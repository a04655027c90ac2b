package pause_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgserver"
)

func checkAllBlocked(t *testing.T, ws []citustest.Waiter) {
	t.Helper()
	<-time.After(300 * time.Millisecond)
	for _, w := range ws {
		select {
		case err := <-w.Done:
			t.Errorf("%s did not wait: %v", w.Name, err)
			w.Done <- err
		default:
		}
	}
}

func checkAllSucceed(t *testing.T, ws []citustest.Waiter) {
	t.Helper()
	late := time.After(citustest.Timeout)
	for _, w := range ws {
		select {
		case err := <-w.Done:
			if err != nil {
				t.Errorf("%s: %v", w.Name, err)
			}
		case <-late:
			t.Fatalf("%s still waits after %v", w.Name, citustest.Timeout)
		}
	}
}

func TestPauseOfWorkerSwitchover(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	send := f.OpenClients(citustest.AppDB, 0, 2)
	b := f.LeaveUnfinishedCommit(1)
	h := f.PreparePause(1, pause.Options{})
	require.NoError(t, h.Warm(t.Context(), b.Addr))
	require.NoError(t, h.Hold(t.Context()))
	require.NoError(t, h.Stage(f.WantsWith(), b.Addr))
	ws := send(1000)
	checkAllBlocked(t, ws)
	_, err := f.Pool.Reconcile(t.Context(), f.Term, plan.Wanted{Database: citustest.AppDB})
	require.ErrorIs(t, err, citus.ErrPaused, "a round during the pause")
	f.ChangePrimary(1, b)
	tm, err := h.Resume(t.Context(), f.WantsWith())
	require.NoError(t, err)
	t.Logf("real Citus %v: %+v", b.Real, tm)
	rows, _ := b.CountRowsAndPrepared()
	require.Equal(t, 2, rows, "the new primary has committed its inherited transaction")
	checkAllSucceed(t, ws)
	f.CheckNoPauseLocks("after Resume")
	f.CheckItemCount(f.Servers[0], 180-40) // Two of the four clients wrote 20 rows each.
	_, err = h.Resume(t.Context(), f.WantsWith())
	require.ErrorIs(t, err, pause.ErrNotHeld, "a second Resume")
	f.ReconcileUntilSynced()
	f.CheckMetadata()
}

// TestPauseOfCoordinatorSwitchover checks that the workers' clients continue while a coordinator without shards is
// down. Only writes to reference tables wait.
func TestPauseOfCoordinatorSwitchover(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	f.Servers[0].Exec(citustest.AppDB, "CREATE TABLE towns (id int PRIMARY KEY)",
		"SELECT create_reference_table('towns')")
	send := f.OpenClients(citustest.AppDB, 1, 2)
	c := f.Servers[1].Session(citustest.AppDB)
	_, err := c.Exec(t.Context(), "INSERT INTO towns VALUES (1)")
	require.NoError(t, err)
	b := f.Servers[0].StartStandby()
	f.Servers[0].WaitForReplay(b)
	h := f.PreparePause(0, pause.Options{})
	require.NoError(t, h.Warm(t.Context(), b.Addr))
	require.NoError(t, h.Hold(t.Context()))
	require.NoError(t, h.Stage(f.WantsWith(), b.Addr))
	town := citustest.Waiter{Name: "write to a reference table", Done: make(chan error, 1)}
	go func() {
		_, err := c.Exec(t.Context(), "INSERT INTO towns VALUES (2)")
		town.Done <- err
	}()
	checkAllSucceed(t, send(1000))
	f.Servers[0].Stop(syscall.SIGINT)
	checkAllSucceed(t, send(2000))
	checkAllBlocked(t, []citustest.Waiter{town})
	b.Promote()
	f.Servers[0] = b
	tm, err := h.Resume(t.Context(), f.WantsWith())
	require.NoError(t, err)
	t.Logf("real Citus %v: %+v", b.Real, tm)
	checkAllSucceed(t, []citustest.Waiter{town})
	f.CheckMetadata()
	f.CheckNoPauseLocks("after Resume")
	f.ReconcileUntilSynced()
	f.CheckItemCount(b, 180)

	b.Exec(citustest.AppDB,
		fmt.Sprintf("SELECT citus_set_node_property('%s', %d, 'shouldhaveshards', true)", b.Addr.Host, b.Addr.Port),
		"CREATE TABLE more (id int PRIMARY KEY)",
		"SELECT create_distributed_table('more', 'id', colocate_with => 'none', shard_count => 6)")
	if h := f.PreparePause(0, pause.Options{}); h.Mode() != pause.ModeFull {
		t.Errorf("mode %s for a coordinator with shards", h.Mode())
	}
}

// TestPauseSwapsRows checks that the two rows swap addresses if the new primary was registered as a secondary.
func TestPauseSwapsRows(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	old, b := f.Servers[1], f.Servers[1].StartStandby()
	old.WaitForReplay(b)
	before := f.CheckMetadata()
	f.Servers[0].Exec(citustest.AppDB,
		fmt.Sprintf("SELECT citus_add_node('%s', %d, 1, 'secondary')", b.Addr.Host, b.Addr.Port))
	h := f.PauseClients(1, pause.Options{})
	require.NoError(t, h.Stage(f.WantsWith(), b.Addr))
	f.ChangePrimary(1, b)
	_, err := h.Resume(t.Context(), f.WantsWith())
	require.NoError(t, err)
	for g, s := range f.Servers {
		rows := s.NodeAddresses()
		for id, at := range before {
			want := at
			if at == old.Addr.String() {
				want = b.Addr.String()
			}
			if rows[id] != want {
				t.Errorf("pg_dist_node on group %d: row %d at %s, want %s", g, id, rows[id], want)
			}
			delete(rows, id)
		}
		for id, at := range rows {
			if at != old.Addr.String() {
				t.Errorf("pg_dist_node on group %d: secondary row %d at %s, want %s", g, id, at, old.Addr)
			}
		}
	}
}

func TestPauseOfTwoDatabases(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	const second = "app2"
	f.CreateItems(100)
	for deadline, synced := time.Now().Add(citustest.Timeout), false; !synced; {
		rep, err := f.Pool.Reconcile(t.Context(), f.Term, f.WantsWith(second)[1])
		synced = rep.Synced
		if !synced && time.Now().After(deadline) {
			t.Fatal(rep, err)
		}
	}
	f.Servers[0].Exec(second, "CREATE TABLE items (id int PRIMARY KEY, v text)",
		"SELECT create_distributed_table('items', 'id', shard_count => 4)")
	send, send2 := f.OpenClients(citustest.AppDB, 0), f.OpenClients(second, 0)
	b := f.Servers[1].StartStandby()
	f.Servers[1].WaitForReplay(b)
	h := f.PreparePause(1, pause.Options{}, second, "not_made_yet")
	require.NoError(t, h.Warm(t.Context(), b.Addr))
	require.NoError(t, h.Hold(t.Context()))
	ws := slices.Concat(send(1000), send2(1000))
	checkAllBlocked(t, ws)
	f.ChangePrimary(1, b)
	_, err := h.Resume(t.Context(), f.WantsWith(second))
	require.NoError(t, err)
	checkAllSucceed(t, ws)
	for _, db := range []string{citustest.AppDB, second} {
		for g, s := range f.Servers {
			var name string
			s.Get(db, &name, "SELECT nodename FROM pg_dist_node WHERE groupid = 1")
			if name != b.Addr.Host {
				t.Errorf("database %s of group %d: %s", db, g, name)
			}
		}
	}
}

// TestPauseFailureScenarios runs the scenarios in which a pause is blocked or fails, all on one cluster.
func TestPauseFailureScenarios(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	for _, c := range []struct {
		name string
		run  func(*testing.T, *citustest.Cluster)
	}{
		{"blocked by an old transaction", testBlockedByOldTransaction},
		{"blocked by a young transaction", testBlockedByYoungTransaction},
		{"a slow transaction within the grace", testGrace},
		{"blocked by a prepared transaction", testBlockedByPrepared},
		{"blocked by a read-only session of Matriarch", testBlockedByOwnSession},
		{"during recovery of prepared transactions", testPauseCancelsRecovery},
		{"check with locked worker metadata", testCheckNamesLockHolder},
		{"force", testForce},
		{"frozen leader", testFrozenLeader},
		{"broken session", testBrokenSession},
		{"former leader", testFormerLeader},
		{"cancelled in every phase", testCancel},
		{"group mode", testGroupMode},
		{"check refusals", testCheckRefusals},
	} {
		t.Run(c.name, func(t *testing.T) {
			sub := *f
			sub.T = t
			for g, s := range f.Servers {
				outer := s.T
				f.Servers[g].T = t
				defer func() { s.T = outer }()
			}
			c.run(t, &sub)
			sub.CheckNoPauseLocks("at the end")
		})
	}
}

func testBlockedByOldTransaction(t *testing.T, f *citustest.Cluster) {
	c, pid := f.OpenIdleTransaction(2)
	<-time.After(150 * time.Millisecond)
	stop, before := f.StartReads(), f.CountLockRequests()
	b := f.CheckPauseBlocked(pause.Options{LockTimeout: 1500 * time.Millisecond}, pid)
	t.Log(b)
	stop()
	if n := f.CountLockRequests() - before; n > 0 {
		t.Errorf("%d locks were requested, although no attempt could succeed", n)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
}

func testBlockedByYoungTransaction(t *testing.T, f *citustest.Cluster) {
	h := f.PreparePause(1, pause.Options{LockTimeout: 1500 * time.Millisecond})
	stop, before := f.StartReads(), f.CountLockRequests()
	c, pid := f.OpenIdleTransaction(0)
	_, err := c.Exec(t.Context(), "COMMIT; BEGIN; SELECT count(*) FROM items")
	require.NoError(t, err)
	err = h.Hold(t.Context())
	var b *pause.Blocked
	if !errors.As(err, &b) || !slices.ContainsFunc(b.Blockers, func(x metadata.Blocker) bool { return x.Pid == pid }) {
		t.Errorf("%v, want Blocked by %d", err, pid)
	}
	stop()
	if n := f.CountLockRequests() - before; n > len(f.Servers) {
		t.Errorf("%d locks were requested, want one attempt of 400 ms", n)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
}

// testGrace ends a transaction only after a lock request has waited for longer than an attempt without a grace.
func testGrace(t *testing.T, f *citustest.Cluster) {
	const commitLate = `DO $$ BEGIN
		WHILE NOT EXISTS (SELECT FROM pg_locks WHERE waitstart < clock_timestamp() - interval '600 ms') LOOP
			PERFORM pg_sleep(0.02);
		END LOOP; END $$; COMMIT`
	c, _ := f.OpenIdleTransaction(2)
	// A younger transaction is never a blocker.
	_, err := c.Exec(t.Context(), "SELECT pg_sleep(0.15)")
	require.NoError(t, err)
	committed := make(chan error, 1)
	go func() {
		_, err := c.Exec(t.Context(), commitLate)
		committed <- err
	}()
	f.PauseClients(1, pause.Options{Grace: time.Minute}).Cancel()
	if err := <-committed; err != nil {
		t.Error(err)
	}
}

func testForce(t *testing.T, f *citustest.Cluster) {
	c, pid := f.OpenIdleTransaction(2)
	<-time.After(150 * time.Millisecond)
	h := f.PauseClients(1, pause.Options{LockTimeout: 300 * time.Millisecond, Force: true})
	ended := h.Ended()
	if len(ended) == 0 || slices.ContainsFunc(ended, func(x metadata.Blocker) bool { return x.Pid != pid }) {
		t.Errorf("terminated %v, want pid %d", ended, pid)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("the blocking session was not terminated")
	}
	h.Cancel()
}

// testFrozenLeader checks that the servers release the paused clients when a frozen leader stops pinging its sessions.
func testFrozenLeader(t *testing.T, f *citustest.Cluster) {
	send := f.OpenClients(citustest.AppDB, 0, 2)
	g := *f
	g.Pool = citus.NewPool(citustest.Credentials) // This pool has the production timeouts.
	defer g.Pool.Close()
	var h *pause.Pause
	for attempt, held := 1, false; !held; attempt++ {
		if attempt > 3 {
			t.Fatal("the pause was lost three times although its sessions were pinged")
		}
		h = g.PauseClients(1, pause.Options{})
		select {
		case <-h.Lost(): // The test machine stalled.
			t.Log("the pause was lost prematurely; retrying")
			h.Cancel()
		case <-time.After(3 * time.Second):
			held = true
		}
	}
	ws := send(2000)
	checkAllBlocked(t, ws)
	h.Mutex().Lock()
	for group, tx := range h.Transactions() { // Other sessions of Matriarch would time out after 5 s.
		var limit string
		err := tx.QueryRow(t.Context(), "SHOW idle_in_transaction_session_timeout").Scan(&limit)
		if err != nil || limit != "2s" {
			t.Errorf("group %d has an idle timeout of %q, want 2s: %v", group, limit, err)
		}
	}
	checkAllSucceed(t, ws)
	h.Mutex().Unlock()
	select {
	case <-h.Lost():
	case <-time.After(citustest.Timeout):
		t.Error("the Lost channel was not closed")
	}
	if _, err := h.Resume(t.Context(), f.WantsWith()); !errors.Is(err, pause.ErrNotHeld) {
		t.Errorf("Resume: %v, want ErrNotHeld", err)
	}
}

func testBrokenSession(t *testing.T, f *citustest.Cluster) {
	send := f.OpenClients(citustest.AppDB, 0)
	h := f.PauseClients(1, pause.Options{})
	ws := send(3000)
	f.Servers[2].Exec("postgres",
		"SELECT pg_terminate_backend(pid) FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND locktype = 'relation'")
	checkAllSucceed(t, ws)
	select {
	case <-h.Lost():
	case <-time.After(citustest.Timeout):
		t.Error("the Lost channel was not closed")
	}
}

func testFormerLeader(t *testing.T, f *citustest.Cluster) {
	h := f.PauseClients(1, pause.Options{})
	next := citus.NewPool(citustest.Credentials)
	defer next.Close()
	f.Term++
	h2, err := pause.Prepare(t.Context(), next, f.Term, f.WantsWith(), 1, pause.Options{})
	require.NoError(t, err)
	select {
	case <-h.Lost():
	case <-time.After(citustest.Timeout):
		t.Error("the sessions of the lower term were not terminated")
	}
	require.NoError(t, h2.Hold(t.Context()))
	_, err = h2.Resume(t.Context(), f.WantsWith())
	require.NoError(t, err)
	f.Term--
	if err := f.PreparePause(1, pause.Options{}).Hold(t.Context()); !errors.Is(err, metadata.ErrNewerTerm) {
		t.Errorf("%v, want ErrNewerTerm", err)
	}
	f.Servers[0].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 1")
	f.Servers[2].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 1")
	f.Servers[1].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 1")
}

func testCancel(t *testing.T, f *citustest.Cluster) {
	const lockTimeout = 5 * time.Minute
	cancel := func(h *pause.Pause, when string) {
		t.Helper()
		start := time.Now()
		h.Cancel()
		h.Cancel()
		if took := time.Since(start); took > lockTimeout/2 {
			t.Errorf("%s: took %v: it waited for the lock", when, took)
		}
		f.CheckNoPauseLocks(when)
		if f.Pool.Gate.IsPaused() {
			t.Errorf("%s: reconciliation is still paused", when)
		}
	}
	cancel(f.PreparePause(1, pause.Options{}), "prepared")
	cancel(f.PauseClients(1, pause.Options{}), "held")
	for _, delay := range []time.Duration{0, 5 * time.Millisecond, 100 * time.Millisecond} {
		c, _ := f.OpenIdleTransaction(0)
		h := f.PreparePause(1, pause.Options{LockTimeout: lockTimeout})
		_, err := c.Exec(t.Context(), "COMMIT; BEGIN; SELECT count(*) FROM items")
		require.NoError(t, err)
		failed := make(chan error)
		go func() { failed <- h.Hold(t.Context()) }()
		<-time.After(delay)
		cancel(h, fmt.Sprintf("%v into Hold", delay))
		if err := <-failed; err == nil {
			t.Error("Hold did not fail")
		}
		if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
			t.Error(err)
		}
	}
	ctx, stop := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer stop()
	c, _ := f.OpenIdleTransaction(0)
	<-time.After(150 * time.Millisecond)
	var b *pause.Blocked
	err := f.PreparePause(1, pause.Options{}).Hold(ctx)
	if !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, &b) {
		t.Errorf("%v, want the deadline error and the blockers", err)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
}

func testGroupMode(t *testing.T, f *citustest.Cluster) {
	var can bool
	f.Servers[0].Get(citustest.AppDB, &can, "SELECT to_regproc('citus_pause_node_within_txn') IS NOT NULL")
	if !can {
		_, err := pause.Prepare(t.Context(), f.Pool, f.Term, f.WantsWith(), 1, pause.Options{Mode: pause.ModeGroup})
		if err == nil {
			t.Error("Prepare succeeded without citus_pause_node_within_txn")
		}
		t.Skip("needs Citus 12.1 or the stand-in: no citus_pause_node_within_txn here")
	}
	send := f.OpenClients(citustest.AppDB, 0, 2)
	h := f.PauseClients(1, pause.Options{Mode: pause.ModeGroup})
	ws := send(4000)
	var writes, reads []citustest.Waiter
	for i, w := range ws {
		if i%2 == 0 {
			writes = append(writes, w)
		} else {
			reads = append(reads, w)
		}
	}
	checkAllSucceed(t, reads) // before Resume
	checkAllBlocked(t, writes)
	if _, err := h.Resume(t.Context(), f.WantsWith()); err != nil {
		t.Error(err)
	}
	checkAllSucceed(t, writes)
}

func testCheckRefusals(t *testing.T, f *citustest.Cluster) {
	check := func(want ...pause.RefusalKind) {
		t.Helper()
		got, err := pause.Check(t.Context(), f.Pool, f.Term, f.WantsWith(), 1)
		var kinds []pause.RefusalKind
		for _, r := range got {
			kinds = append(kinds, r.Kind)
		}
		if err != nil || !slices.Equal(kinds, want) {
			t.Errorf("%v, %v; want %v", got, err, want)
		}
	}
	f.ReconcileUntilSynced()
	check()
	f.Servers[2].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 1")
	check(pause.RefusalRows)
	f.ReconcileUntilSynced()
	h := f.PauseClients(1, pause.Options{})
	if _, err := pause.Check(t.Context(), f.Pool, f.Term, f.WantsWith(), 1); !errors.Is(err, citus.ErrPaused) {
		t.Errorf("%v, want ErrPaused", err)
	}
	h.Cancel()
	wants := f.WantsWith()
	f.Servers[2].Stop(syscall.SIGINT)
	got, err := pause.Check(t.Context(), f.Pool, f.Term, wants, 1)
	if err != nil || len(got) != 1 || got[0].Kind != pause.RefusalUnreachable || got[0].Group != 2 {
		t.Errorf("%v, %v; want group 2 unreachable", got, err)
	}
	if _, err := pause.Prepare(t.Context(), f.Pool, f.Term, wants, 1, pause.Options{}); err == nil {
		t.Error("Prepare succeeded although group 2 is down")
	}
	f.Servers[2].Start()
	f.ReconcileUntilSynced()
}

// TestPauseWithFrozenNode checks that Resume and Prepare fail within their own timeouts if a server is frozen.
func TestPauseWithFrozenNode(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2, "citus.node_connection_timeout = '10s'")
	f.CreateItems(10)
	b := f.Servers[1].StartStandby()
	f.Servers[1].WaitForReplay(b)
	send := f.OpenClients(citustest.AppDB, 2)
	f.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
	h := f.PauseClients(1, pause.Options{})
	ws := send(1000)
	checkAllBlocked(t, ws)
	f.ChangePrimary(1, b)
	wants := f.WantsWith()
	silent := f.Servers[0].Cmd.Process
	require.NoError(t, errors.Join(silent.Signal(syscall.SIGSTOP), signalBackends(f.Servers[0], syscall.SIGSTOP)))
	var once sync.Once
	wake := func() {
		once.Do(func() {
			_ = errors.Join(silent.Signal(syscall.SIGCONT), signalBackends(f.Servers[0], syscall.SIGCONT))
		})
	}
	t.Cleanup(wake)
	ctx, cancel := context.WithTimeout(t.Context(), citustest.Timeout)
	defer cancel()
	if _, err := h.Resume(ctx, wants); err == nil || ctx.Err() != nil {
		t.Errorf("%v, want Resume to fail within its own timeout", err)
	}
	checkAllSucceed(t, ws)
	ctx, cancel = context.WithTimeout(t.Context(), citustest.Timeout)
	defer cancel()
	if _, err := pause.Prepare(ctx, f.Pool, f.Term, wants, 1, pause.Options{}); err == nil || ctx.Err() != nil {
		t.Errorf("%v, want Prepare to fail within its own timeout", err)
	}
	wake()
	f.ReconcileUntilSynced()
	f.CheckMetadata()
}

// signalBackends sends a signal to every child process of a server's postmaster. It finds them all first, because a
// Pause ends if one of its pings meets a frozen backend while the slow search continues.
func signalBackends(s *citustest.Server, sig syscall.Signal) error {
	var backends []int
	dirs, err := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		stat, _ := os.ReadFile(filepath.Join(dir, "stat"))
		_, rest, _ := strings.Cut(string(stat), ") ")
		if field := strings.Fields(rest); len(field) > 1 && field[1] == strconv.Itoa(s.Cmd.Process.Pid) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			backends = append(backends, pid)
		}
	}
	for _, pid := range backends {
		if killErr := syscall.Kill(pid, sig); !errors.Is(killErr, syscall.ESRCH) {
			err = errors.Join(err, killErr)
		}
	}
	return err
}

// loadClient is a client that repeats one operation and records the results.
type loadClient struct {
	name  string
	via   fsm.GroupID
	every time.Duration
	work  func(ctx context.Context, c *pgx.Conn, id int64) error

	done    int
	errs    []error
	slowest time.Duration
}

func statement(sql string) func(context.Context, *pgx.Conn, int64) error {
	return func(ctx context.Context, c *pgx.Conn, id int64) error {
		var args []any
		if strings.Contains(sql, "$1") {
			args = append(args, id)
		}
		_, err := c.Exec(ctx, sql, args...)
		return err
	}
}

// writeSeveralShards runs a transaction of about 20 ms that writes to several shards, usually on both workers.
func writeSeveralShards(ctx context.Context, c *pgx.Conn, id int64) error {
	return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO facts VALUES ($1)", id); err != nil {
			return err
		}
		<-time.After(20 * time.Millisecond)
		_, err := tx.Exec(ctx, "INSERT INTO facts VALUES ($1), ($1 + 500000000), ($1 + 600000000)", id+100_000_000)
		return err
	})
}

func copyIn(ctx context.Context, c *pgx.Conn, id int64) error {
	rows := [][]any{{id}, {id + 100_000_000}, {id + 200_000_000}}
	_, err := c.CopyFrom(ctx, pgx.Identifier{"facts"}, []string{"id"}, pgx.CopyFromRows(rows))
	return err
}

func newLoadClients() []*loadClient {
	const ms = time.Millisecond
	insert := statement("INSERT INTO facts VALUES ($1)")
	selectOne := statement("SELECT * FROM facts WHERE id = $1 % 1000")
	selectAll := statement("SELECT count(*) FROM facts WHERE id < 1000")
	updateReference := statement("UPDATE kinds SET n = n + 1 WHERE id = 1")
	return []*loadClient{
		{name: "insert via coordinator", via: 0, every: 10 * ms, work: insert},
		{name: "insert via worker", via: 2, every: 10 * ms, work: insert},
		{name: "select one via coordinator", via: 0, every: 10 * ms, work: selectOne},
		{name: "select one via worker", via: 2, every: 10 * ms, work: selectOne},
		{name: "select all shards via coordinator", via: 0, every: 20 * ms, work: selectAll},
		{name: "two-shard transaction, 20 ms", via: 0, every: 10 * ms, work: writeSeveralShards},
		{name: "copy via coordinator", via: 0, every: 20 * ms, work: copyIn},
		{name: "reference write via worker", via: 2, every: 20 * ms, work: updateReference},
	}
}

func (k *loadClient) run(ctx context.Context, c *pgx.Conn, ids *atomic.Int64) {
	for ctx.Err() == nil {
		start := time.Now()
		err := k.work(context.WithoutCancel(ctx), c, ids.Add(1))
		k.slowest = max(k.slowest, time.Since(start))
		k.done++
		if err != nil {
			k.errs = append(k.errs, err)
		}
		poll.Sleep(ctx, k.every)
	}
}

// TestSwitchoverCausesNoClientErrors checks that no client gets an error during five switchovers of a worker.
func TestSwitchoverCausesNoClientErrors(t *testing.T) {
	h, err := pgserver.ThisHost()
	if err != nil || !h.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in has no two-phase commit")
	}
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.Servers[0].Exec(citustest.AppDB, "CREATE TABLE facts (id bigint)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 8)",
		"INSERT INTO facts SELECT generate_series(0, 999)", "CREATE TABLE kinds (id int PRIMARY KEY, n int)",
		"SELECT create_reference_table('kinds')", "INSERT INTO kinds VALUES (1, 0)")
	standby := f.Servers[1].StartStandby()
	f.ReconcileUntilSynced()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	clients := newLoadClients()
	ids := &atomic.Int64{}
	ids.Store(10_000)
	var wg sync.WaitGroup
	for _, k := range clients {
		c := f.Servers[k.via].Session(citustest.AppDB)
		wg.Go(func() { k.run(ctx, c, ids) })
	}
	var lock, held []time.Duration
	for i := range 5 {
		old := f.Servers[1]
		poll.Sleep(ctx, 500*time.Millisecond)
		tm, server := f.SwitchOver(1, standby)
		t.Logf("switchover %d: lock %.1f ms, stop and promotion %.1f ms, rows %.1f ms, write %.1f ms, held %.1f ms",
			i+1, millis(tm.Lock), millis(server), millis(tm.Rows), millis(tm.Write), millis(tm.Held))
		lock, held = append(lock, tm.Lock), append(held, tm.Held)
		f.DropCachedConnections(i)
		old.Follow(standby)
		standby = old
		f.ReconcileUntilSynced()
	}
	poll.Sleep(ctx, 500*time.Millisecond)
	stop()
	wg.Wait()
	for _, k := range clients {
		t.Logf("%-34s %5d done, %d errors, slowest %.0f ms", k.name, k.done, len(k.errs), millis(k.slowest))
		for _, err := range k.errs[:min(3, len(k.errs))] {
			t.Errorf("%s: %v", k.name, err)
		}
	}
	slices.Sort(lock)
	slices.Sort(held)
	t.Logf("median lock %.1f ms, held %.1f ms", millis(lock[2]), millis(held[2]))
	want := 1000 + clients[0].done + clients[1].done + 4*clients[5].done + 3*clients[6].done
	var have, updates int
	f.Servers[0].Get(citustest.AppDB, &have, "SELECT count(*) FROM facts")
	f.Servers[0].Get(citustest.AppDB, &updates, "SELECT n FROM kinds")
	if have != want || updates != clients[7].done {
		t.Errorf("%d rows and %d updates, acknowledged %d and %d", have, updates, want, clients[7].done)
	}
}

// TestSessionsKeepDeadConnections shows that a session keeps its cached connection to a server that was stopped. When
// that server is the primary again, COPY fails once on the broken connection, unless the backends were made to drop
// their cached connections.
func TestSessionsKeepDeadConnections(t *testing.T) {
	h, err := pgserver.ThisHost()
	if err != nil || !h.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): " +
			"the stand-in connects through postgres_fdw, which reopens a broken connection")
	}
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.Servers[0].Exec(citustest.AppDB, "CREATE TABLE facts (id bigint)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 8)")
	standby := f.Servers[1].StartStandby()
	ctx, c := t.Context(), f.Servers[0].Session(citustest.AppDB)
	require.NoError(t, copyIn(ctx, c, 1))
	for i := range 4 {
		old := f.Servers[1]
		f.SwitchOver(1, standby)
		if i >= 2 {
			f.DropCachedConnections(i)
		}
		old.Follow(standby)
		standby = old
		f.ReconcileUntilSynced()
		if err := copyIn(ctx, c, int64(i)); (err != nil) != (i == 1) {
			t.Errorf("after switchover %d: %v", i+1, err)
		}
	}
}

func millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
