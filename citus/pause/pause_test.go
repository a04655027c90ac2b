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

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/poll"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/pgserver"
	"matriarch/test/harness/soak"
)

func allWait(t *testing.T, ws []citustest.Waiter) {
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

func allPass(t *testing.T, ws []citustest.Waiter) {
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
	f := citustest.NewCluster(t, 2)
	f.Items(100)
	send := f.Waiters(citustest.AppDB, 0, 2)
	b := f.Servers[1].Standby()
	f.Servers[1].CaughtUp(b)
	h := f.Prepare(1, pause.Options{})
	if err := h.Warm(t.Context(), b.Addr); err != nil {
		t.Fatal(err)
	}
	if err := h.Hold(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := h.Stage(f.Wanting(), b.Addr); err != nil {
		t.Fatal(err)
	}
	ws := send(1000)
	allWait(t, ws)
	if _, err := f.Pool.Reconcile(t.Context(), f.Term, plan.Wanted{Database: citustest.AppDB}); !errors.Is(err, citus.ErrPaused) {
		t.Errorf("a round during the pause: %v, want ErrPaused", err)
	}
	f.Change(1, b)
	tm, err := h.Resume(t.Context(), f.Wanting())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("real Citus %v: %+v", b.Real, tm)
	allPass(t, ws)
	f.Free("after Resume")
	f.Count(f.Servers[0], 180-40) // two of four wrote
	if _, err := h.Resume(t.Context(), f.Wanting()); !errors.Is(err, pause.ErrNotHeld) {
		t.Errorf("a second Resume: %v, want ErrNotHeld", err)
	}
	f.Settle()
	f.Agreed()
}

// Without data of its own a coordinator can be away: clients of workers go on, but for those who write to its copies of reference tables.
func TestPauseOfCoordinatorSwitchover(t *testing.T) {
	f := citustest.NewCluster(t, 2)
	f.Items(100)
	f.Servers[0].Exec(citustest.AppDB, "CREATE TABLE towns (id int PRIMARY KEY)", "SELECT create_reference_table('towns')")
	send := f.Waiters(citustest.AppDB, 1, 2)
	c := f.Servers[1].Session(citustest.AppDB)
	if _, err := c.Exec(t.Context(), "INSERT INTO towns VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	b := f.Servers[0].Standby()
	f.Servers[0].CaughtUp(b)
	h := f.Prepare(0, pause.Options{})
	if err := h.Warm(t.Context(), b.Addr); err != nil {
		t.Fatal(err)
	}
	if err := h.Hold(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := h.Stage(f.Wanting(), b.Addr); err != nil {
		t.Fatal(err)
	}
	town := citustest.Waiter{Name: "write to a reference table", Done: make(chan error, 1)}
	go func() {
		_, err := c.Exec(t.Context(), "INSERT INTO towns VALUES (2)")
		town.Done <- err
	}()
	allPass(t, send(1000))
	f.Servers[0].Stop(syscall.SIGINT)
	allPass(t, send(2000))
	allWait(t, []citustest.Waiter{town})
	b.Promote()
	f.Servers[0] = b
	tm, err := h.Resume(t.Context(), f.Wanting())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("real Citus %v: %+v", b.Real, tm)
	allPass(t, []citustest.Waiter{town})
	f.Agreed()
	f.Free("after Resume")
	f.Settle()
	f.Count(b, 180)

	b.Exec(citustest.AppDB, fmt.Sprintf("SELECT citus_set_node_property('%s', %d, 'shouldhaveshards', true)", b.Addr.Host, b.Addr.Port),
		"CREATE TABLE more (id int PRIMARY KEY)", "SELECT create_distributed_table('more', 'id', colocate_with => 'none', shard_count => 6)")
	if h := f.Prepare(0, pause.Options{}); h.Mode() != pause.ModeFull {
		t.Errorf("mode %s for a coordinator with shards", h.Mode())
	}
}

// The new primary had a row of its own, as a secondary: the two rows change places.
func TestPauseSwapsRows(t *testing.T) {
	soak.Only(t)
	f := citustest.NewCluster(t, 2)
	f.Items(100)
	old, b := f.Servers[1], f.Servers[1].Standby()
	old.CaughtUp(b)
	before := f.Agreed()
	f.Servers[0].Exec(citustest.AppDB, fmt.Sprintf("SELECT citus_add_node('%s', %d, 1, 'secondary')", b.Addr.Host, b.Addr.Port))
	h := f.Hold(1, pause.Options{})
	if err := h.Stage(f.Wanting(), b.Addr); err != nil {
		t.Fatal(err)
	}
	f.Change(1, b)
	if _, err := h.Resume(t.Context(), f.Wanting()); err != nil {
		t.Fatal(err)
	}
	for g, s := range f.Servers {
		rows := s.Rows()
		for id, at := range before {
			want := at
			if at == old.Addr.String() {
				want = b.Addr.String()
			}
			if rows[id] != want {
				t.Errorf("copy of group %d: row %d at %s, want %s", g, id, rows[id], want)
			}
			delete(rows, id)
		}
		for id, at := range rows {
			if at != old.Addr.String() {
				t.Errorf("copy of group %d: secondary row %d at %s, want %s", g, id, at, old.Addr)
			}
		}
	}
}

func TestPauseOfTwoDatabases(t *testing.T) {
	soak.Only(t)
	f := citustest.NewCluster(t, 1)
	const second = "app2"
	f.Items(100)
	for deadline, synced := time.Now().Add(citustest.Timeout), false; !synced; {
		rep, err := f.Pool.Reconcile(t.Context(), f.Term, f.Wanting(second)[1])
		if synced = rep.Synced; !synced && time.Now().After(deadline) {
			t.Fatal(rep, err)
		}
	}
	f.Servers[0].Exec(second, "CREATE TABLE items (id int PRIMARY KEY, v text)", "SELECT create_distributed_table('items', 'id', shard_count => 4)")
	send, send2 := f.Waiters(citustest.AppDB, 0), f.Waiters(second, 0)
	b := f.Servers[1].Standby()
	f.Servers[1].CaughtUp(b)
	h := f.Prepare(1, pause.Options{}, second, "not_made_yet")
	if err := h.Warm(t.Context(), b.Addr); err != nil {
		t.Fatal(err)
	}
	if err := h.Hold(t.Context()); err != nil {
		t.Fatal(err)
	}
	ws := slices.Concat(send(1000), send2(1000))
	allWait(t, ws)
	f.Change(1, b)
	if _, err := h.Resume(t.Context(), f.Wanting(second)); err != nil {
		t.Fatal(err)
	}
	allPass(t, ws)
	for _, db := range []string{citustest.AppDB, second} {
		for g, s := range f.Servers {
			var name string
			if s.Get(db, &name, "SELECT nodename FROM pg_dist_node WHERE groupid = 1"); name != b.Addr.Host {
				t.Errorf("database %s of group %d: %s", db, g, name)
			}
		}
	}
}

// What can go wrong with a pause, on one cluster.
func TestPauseIn(t *testing.T) {
	soak.Only(t)
	f := citustest.NewCluster(t, 2)
	f.Items(100)
	for _, c := range []struct {
		name string
		run  func(*testing.T, *citustest.Cluster)
	}{
		{"the way of an older transaction", pauseBlocked},
		{"the way of a young transaction", pauseBlockedByYoung},
		{"the way of a prepared transaction", pausePrepared},
		{"the way of a look of ours", pauseOurs},
		{"the middle of a recovery", pauseEndsRecovery},
		{"doubt about a locked copy", pauseCheckLocked},
		{"force", pauseForce},
		{"a vanished leader's hand", pauseDeadMan},
		{"a broken session", pauseLost},
		{"a lower term", pauseDeposed},
		{"every phase cancelled", pauseCancel},
		{"group mode", pauseGroup},
		{"doubt", pauseCheck},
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
			sub.Free("at the end")
		})
	}
}

func pauseBlocked(t *testing.T, f *citustest.Cluster) {
	c, pid := f.Idler(2)
	<-time.After(150 * time.Millisecond)
	stop, before := f.Traffic(), f.Attempts()
	b := f.Refused(pause.Options{LockTimeout: 1500 * time.Millisecond}, pid)
	t.Log(b)
	stop()
	if n := f.Attempts() - before; n > 0 {
		t.Errorf("%d locks were asked for, though no attempt could succeed", n)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
}

func pauseBlockedByYoung(t *testing.T, f *citustest.Cluster) {
	h := f.Prepare(1, pause.Options{LockTimeout: 1500 * time.Millisecond})
	stop, before := f.Traffic(), f.Attempts()
	c, pid := f.Idler(0)
	if _, err := c.Exec(t.Context(), "COMMIT; BEGIN; SELECT count(*) FROM items"); err != nil {
		t.Fatal(err)
	}
	err := h.Hold(t.Context())
	var b *pause.Blocked
	if !errors.As(err, &b) || !slices.ContainsFunc(b.Blockers, func(x metadata.Blocker) bool { return x.Pid == pid }) {
		t.Errorf("%v, want Blocked by %d", err, pid)
	}
	stop()
	if n := f.Attempts() - before; n > len(f.Servers) {
		t.Errorf("%d locks were asked for: want one attempt of 400 ms", n)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
}

func pauseForce(t *testing.T, f *citustest.Cluster) {
	c, pid := f.Idler(2)
	<-time.After(150 * time.Millisecond)
	h := f.Hold(1, pause.Options{LockTimeout: 300 * time.Millisecond, Force: true})
	if ended := h.Ended(); len(ended) == 0 || slices.ContainsFunc(ended, func(x metadata.Blocker) bool { return x.Pid != pid }) {
		t.Errorf("ended %v, want pid %d", ended, pid)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("the session in the way lives")
	}
	h.Cancel()
}

// A leader that stands still pings no more: the servers let its clients go.
func pauseDeadMan(t *testing.T, f *citustest.Cluster) {
	send := f.Waiters(citustest.AppDB, 0, 2)
	g := *f
	g.Pool = citus.NewPool(citustest.Credentials) // with the limits of the product
	defer g.Pool.Close()
	var h *pause.Pause
	for held := false; !held; {
		h = g.Hold(1, pause.Options{})
		select {
		case <-h.Lost(): // this machine stood still
			t.Log("lost before its time")
			h.Cancel()
		case <-time.After(3 * time.Second):
			held = true
		}
	}
	ws := send(2000)
	allWait(t, ws)
	h.Mutex().Lock()
	for group, tx := range h.Transactions() { // any session of ours would end after 5 s
		var limit string
		if err := tx.QueryRow(t.Context(), "SHOW idle_in_transaction_session_timeout").Scan(&limit); err != nil || limit != "2s" {
			t.Errorf("group %d lets a silent leader hold clients for %q: %v", group, limit, err)
		}
	}
	allPass(t, ws)
	h.Mutex().Unlock()
	select {
	case <-h.Lost():
	case <-time.After(citustest.Timeout):
		t.Error("not told")
	}
	if _, err := h.Resume(t.Context(), f.Wanting()); !errors.Is(err, pause.ErrNotHeld) {
		t.Errorf("Resume: %v, want ErrNotHeld", err)
	}
}

func pauseLost(t *testing.T, f *citustest.Cluster) {
	send := f.Waiters(citustest.AppDB, 0)
	h := f.Hold(1, pause.Options{})
	ws := send(3000)
	f.Servers[2].Exec("postgres", "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND locktype = 'relation'")
	allPass(t, ws)
	select {
	case <-h.Lost():
	case <-time.After(citustest.Timeout):
		t.Error("not told")
	}
}

func pauseDeposed(t *testing.T, f *citustest.Cluster) {
	h := f.Hold(1, pause.Options{})
	next := citus.NewPool(citustest.Credentials)
	defer next.Close()
	f.Term++
	h2, err := pause.Prepare(t.Context(), next, f.Term, f.Wanting(), 1, pause.Options{})
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-h.Lost():
	case <-time.After(citustest.Timeout):
		t.Error("sessions of a lower term hold on")
	}
	if err := h2.Hold(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := h2.Resume(t.Context(), f.Wanting()); err != nil {
		t.Fatal(err)
	}
	f.Term--
	if err := f.Prepare(1, pause.Options{}).Hold(t.Context()); !errors.Is(err, metadata.ErrNewerTerm) {
		t.Errorf("%v, want ErrDeposed", err)
	}
	f.Servers[0].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 1")
	f.Servers[2].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 1")
	f.Servers[1].Exec(citustest.AppDB, "UPDATE matriarch.conductor SET term = 1")
}

func pauseCancel(t *testing.T, f *citustest.Cluster) {
	const lockTimeout = 5 * time.Minute
	cancel := func(h *pause.Pause, when string) {
		t.Helper()
		start := time.Now()
		h.Cancel()
		h.Cancel()
		if took := time.Since(start); took > lockTimeout/2 {
			t.Errorf("%s: took %v: it waited for the lock", when, took)
		}
		f.Free(when)
		if f.Pool.Gate.IsPaused() {
			t.Errorf("%s: rounds are held off still", when)
		}
	}
	cancel(f.Prepare(1, pause.Options{}), "prepared")
	cancel(f.Hold(1, pause.Options{}), "held")
	for _, delay := range []time.Duration{0, 5 * time.Millisecond, 100 * time.Millisecond} {
		c, _ := f.Idler(0)
		h := f.Prepare(1, pause.Options{LockTimeout: lockTimeout})
		if _, err := c.Exec(t.Context(), "COMMIT; BEGIN; SELECT count(*) FROM items"); err != nil {
			t.Fatal(err)
		}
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
	c, _ := f.Idler(0)
	<-time.After(150 * time.Millisecond)
	var b *pause.Blocked
	if err := f.Prepare(1, pause.Options{}).Hold(ctx); !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, &b) {
		t.Errorf("%v, want the deadline and who was in the way", err)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
}

func pauseGroup(t *testing.T, f *citustest.Cluster) {
	var can bool
	f.Servers[0].Get(citustest.AppDB, &can, "SELECT to_regproc('citus_pause_node_within_txn') IS NOT NULL")
	if !can {
		if _, err := pause.Prepare(t.Context(), f.Pool, f.Term, f.Wanting(), 1, pause.Options{Mode: pause.ModeGroup}); err == nil {
			t.Error("prepared without the function")
		}
		t.Skip("needs Citus 12.1 or the stand-in: no citus_pause_node_within_txn here")
	}
	send := f.Waiters(citustest.AppDB, 0, 2)
	h := f.Hold(1, pause.Options{Mode: pause.ModeGroup})
	ws := send(4000)
	var writes, reads []citustest.Waiter
	for i, w := range ws {
		if i%2 == 0 {
			writes = append(writes, w)
		} else {
			reads = append(reads, w)
		}
	}
	allPass(t, reads) // before Resume
	allWait(t, writes)
	if _, err := h.Resume(t.Context(), f.Wanting()); err != nil {
		t.Error(err)
	}
	allPass(t, writes)
}

func pauseCheck(t *testing.T, f *citustest.Cluster) {
	check := func(want ...pause.RefusalKind) {
		t.Helper()
		got, err := pause.Check(t.Context(), f.Pool, f.Term, f.Wanting(), 1)
		var kinds []pause.RefusalKind
		for _, r := range got {
			kinds = append(kinds, r.Kind)
		}
		if err != nil || !slices.Equal(kinds, want) {
			t.Errorf("%v, %v; want %v", got, err, want)
		}
	}
	f.Settle()
	check()
	f.Servers[2].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 1")
	check(pause.RefusalRows)
	f.Settle()
	h := f.Hold(1, pause.Options{})
	if _, err := pause.Check(t.Context(), f.Pool, f.Term, f.Wanting(), 1); !errors.Is(err, citus.ErrPaused) {
		t.Errorf("%v, want ErrPaused", err)
	}
	h.Cancel()
	wants := f.Wanting()
	f.Servers[2].Stop(syscall.SIGINT)
	got, err := pause.Check(t.Context(), f.Pool, f.Term, wants, 1)
	if err != nil || len(got) != 1 || got[0].Kind != pause.RefusalUnreachable || got[0].Group != 2 {
		t.Errorf("%v, %v; want group 2 unreachable", got, err)
	}
	if _, err := pause.Prepare(t.Context(), f.Pool, f.Term, wants, 1, pause.Options{}); err == nil {
		t.Error("prepared without group 2")
	}
	f.Servers[2].Start()
	f.Settle()
}

// A server that is there and says nothing costs Prepare its time-out, not more, and Resume no more than its own.
func TestPauseWithSilentNode(t *testing.T) {
	soak.Only(t)
	f := citustest.NewCluster(t, 2, "citus.node_connection_timeout = '10s'")
	f.Items(10)
	b := f.Servers[1].Standby()
	f.Servers[1].CaughtUp(b)
	send := f.Waiters(citustest.AppDB, 2)
	f.Pool.Dialer.TimeoutFactor = citustest.ShortTimeoutFactor
	h := f.Hold(1, pause.Options{})
	ws := send(1000)
	allWait(t, ws)
	f.Change(1, b)
	wants := f.Wanting()
	silent := f.Servers[0].Cmd.Process
	if err := errors.Join(silent.Signal(syscall.SIGSTOP), stopBackends(f.Servers[0], syscall.SIGSTOP)); err != nil {
		t.Fatal(err)
	}
	var once sync.Once
	wake := func() {
		once.Do(func() { _ = errors.Join(silent.Signal(syscall.SIGCONT), stopBackends(f.Servers[0], syscall.SIGCONT)) })
	}
	t.Cleanup(wake)
	ctx, cancel := context.WithTimeout(t.Context(), citustest.Timeout)
	defer cancel()
	if _, err := h.Resume(ctx, wants); err == nil || ctx.Err() != nil {
		t.Errorf("%v, want the silent coordinator named, within limits of its own", err)
	}
	allPass(t, ws)
	ctx, cancel = context.WithTimeout(t.Context(), citustest.Timeout)
	defer cancel()
	if _, err := pause.Prepare(ctx, f.Pool, f.Term, wants, 1, pause.Options{}); err == nil || ctx.Err() != nil {
		t.Errorf("%v, want an error within limits of its own", err)
	}
	wake()
	f.Settle()
	f.Agreed()
}

// stopBackends sends a signal to every process of a server but the first.
func stopBackends(s *citustest.Server, sig syscall.Signal) error {
	dirs, err := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		stat, _ := os.ReadFile(filepath.Join(dir, "stat"))
		_, rest, _ := strings.Cut(string(stat), ") ")
		if field := strings.Fields(rest); len(field) > 1 && field[1] == strconv.Itoa(s.Cmd.Process.Pid) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			err = errors.Join(err, syscall.Kill(pid, sig))
		}
	}
	return err
}

// kind is a client that repeats one piece of work.
type kind struct {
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

// twoShards is a transaction of some 20 ms over several shards, most often on both workers.
func twoShards(ctx context.Context, c *pgx.Conn, id int64) error {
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
	_, err := c.CopyFrom(ctx, pgx.Identifier{"facts"}, []string{"id"}, pgx.CopyFromRows([][]any{{id}, {id + 100_000_000}, {id + 200_000_000}}))
	return err
}

func kinds() []*kind {
	const ms = time.Millisecond
	return []*kind{
		{name: "insert via coordinator", via: 0, every: 10 * ms, work: statement("INSERT INTO facts VALUES ($1)")},
		{name: "insert via worker", via: 2, every: 10 * ms, work: statement("INSERT INTO facts VALUES ($1)")},
		{name: "select one via coordinator", via: 0, every: 10 * ms, work: statement("SELECT * FROM facts WHERE id = $1 % 1000")},
		{name: "select one via worker", via: 2, every: 10 * ms, work: statement("SELECT * FROM facts WHERE id = $1 % 1000")},
		{name: "select all shards via coordinator", via: 0, every: 20 * ms, work: statement("SELECT count(*) FROM facts WHERE id < 1000")},
		{name: "two-shard transaction, 20 ms", via: 0, every: 10 * ms, work: twoShards},
		{name: "copy via coordinator", via: 0, every: 20 * ms, work: copyIn},
		{name: "reference write via worker", via: 2, every: 20 * ms, work: statement("UPDATE kinds SET n = n + 1 WHERE id = 1")},
	}
}

func (k *kind) run(ctx context.Context, c *pgx.Conn, ids *atomic.Int64) {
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

// The point of it all: no client sees an error while a worker's primary changes, five times over.
func TestSwitchoverCostsNoClientAnError(t *testing.T) {
	h, err := pgserver.ThisHost()
	if err != nil || !h.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in has no two-phase commit")
	}
	f := citustest.NewCluster(t, 2)
	f.Servers[0].Exec(citustest.AppDB, "CREATE TABLE facts (id bigint)", "SELECT create_distributed_table('facts', 'id', shard_count => 8)",
		"INSERT INTO facts SELECT generate_series(0, 999)", "CREATE TABLE kinds (id int PRIMARY KEY, n int)",
		"SELECT create_reference_table('kinds')", "INSERT INTO kinds VALUES (1, 0)")
	standby := f.Servers[1].Standby()
	f.Settle()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	clients := kinds()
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
		t.Logf("switchover %d: lock %.1f ms, stop and promotion %.1f ms, rows %.1f ms, write %.1f ms, held %.1f ms", i+1, millis(tm.Lock),
			millis(server), millis(tm.Rows), millis(tm.Write), millis(tm.Held))
		lock, held = append(lock, tm.Lock), append(held, tm.Held)
		f.Forget(i)
		old.Follow(standby)
		standby = old
		f.Settle()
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

// A session keeps its connection to a server that was stopped. When that one is primary again, at the same address, COPY fails
// on it, once in every session, unless the backends were told to forget.
func TestSessionsKeepDeadConnections(t *testing.T) {
	h, err := pgserver.ThisHost()
	if err != nil || !h.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in connects through postgres_fdw, which tries a broken connection again")
	}
	f := citustest.NewCluster(t, 1)
	f.Servers[0].Exec(citustest.AppDB, "CREATE TABLE facts (id bigint)", "SELECT create_distributed_table('facts', 'id', shard_count => 8)")
	standby := f.Servers[1].Standby()
	ctx, c := t.Context(), f.Servers[0].Session(citustest.AppDB)
	if err := copyIn(ctx, c, 1); err != nil {
		t.Fatal(err)
	}
	for i := range 4 {
		old := f.Servers[1]
		f.SwitchOver(1, standby)
		if i >= 2 {
			f.Forget(i)
		}
		old.Follow(standby)
		standby = old
		f.Settle()
		if err := copyIn(ctx, c, int64(i)); (err != nil) != (i == 1) {
			t.Errorf("after switchover %d: %v", i+1, err)
		}
	}
}

func millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
