package citustest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/pgsql"
	"matriarch/internal/poll"
	"matriarch/internal/view/citusview"
	"matriarch/pgmanager/pgconf"
)

// Cluster is a cluster under one leader.
type Cluster struct {
	T       *testing.T
	Pool    *citus.Pool
	Term    uint64
	Servers map[fsm.GroupID]*Server

	Standbys map[fsm.GroupID][]plan.Secondary // nil: none is registered
	PoolPort int
	Gone     []fsm.GroupID
	Extra    []string // further databases
}

// TimeoutFactor is for machines that stand still at times, ShortTimeoutFactor for tests that wait for a server that is silent on purpose.
const TimeoutFactor, ShortTimeoutFactor = 15, 5

// Timeout is the limit for what takes a second or two on an idle machine.
const Timeout = 2 * time.Minute

// NewCluster starts a coordinator and workers and has them registered.
func NewCluster(t *testing.T, workers int, settings ...string) *Cluster {
	t.Helper()
	f := &Cluster{T: t, Term: 1, Servers: map[fsm.GroupID]*Server{}, Pool: citus.NewPool(Credentials)}
	t.Cleanup(func() { f.Pool.Close() })
	f.Pool.Dialer.TimeoutFactor = TimeoutFactor
	for g := range workers + 1 {
		f.Servers[fsm.GroupID(g)] = NewServer(t)
	}
	var wg sync.WaitGroup
	for _, s := range f.Servers {
		wg.Go(func() { s.Create(settings...) })
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
	f.Settle()
	return f
}

func (f *Cluster) Want() plan.Wanted {
	w := plan.Wanted{Database: AppDB, Primaries: map[fsm.GroupID]plan.Primary{}, Secondaries: f.Standbys, PoolPort: f.PoolPort, Retired: f.Gone}
	for g, s := range f.Servers {
		w.Primaries[g] = plan.Primary{}
		if s != nil {
			w.Primaries[g] = plan.Primary{Addr: s.Addr, Timeline: s.Timeline()}
		}
	}
	return w
}

// Wants is what is wanted of every database.
func (f *Cluster) Wants() []plan.Wanted {
	w := f.Want()
	out := []plan.Wanted{w}
	for _, db := range f.Extra {
		w.Database = db
		out = append(out, w)
	}
	return out
}

// Round looks at every database once; again where Citus' own daemon wrote a row between the look and the write.
func (f *Cluster) Round() (citus.Report, error) {
	f.T.Helper()
	for {
		if all, err := f.oneRound(); !errors.Is(err, metadata.ErrRowChanged) {
			return all, err
		}
	}
}

func (f *Cluster) oneRound() (citus.Report, error) {
	f.T.Helper()
	ctx, cancel := context.WithTimeout(f.T.Context(), Timeout)
	defer cancel()
	all := citus.Report{Synced: true}
	var errs []error
	for _, w := range f.Wants() {
		rep, err := f.Pool.Reconcile(ctx, f.Term, w)
		errs = append(errs, err)
		all.Synced = all.Synced && rep.Synced
		all.Differences = append(all.Differences, rep.Differences...)
		all.Problems = append(all.Problems, rep.Problems...)
	}
	return all, errors.Join(errs...)
}

// Settle repeats rounds until nothing is left to do and returns what was found on the way.
func (f *Cluster) Settle() []string {
	f.T.Helper()
	var found []string
	var last citus.Report
	var err error
	for deadline := time.Now().Add(Timeout); time.Now().Before(deadline); {
		last, err = f.Round()
		found = append(found, citusview.DescribeEach(last.Differences)...)
		if last.Synced {
			return found
		}
		<-time.After(50 * time.Millisecond)
	}
	f.T.Fatalf("not in order after %s: %+v, %v", Timeout, last, err)
	return nil
}

// Agreed checks that every copy has one row for each group, at its primary.
func (f *Cluster) Agreed() map[int]string {
	f.T.Helper()
	want := map[string]bool{}
	for _, s := range f.Servers {
		want[s.Addr.String()] = true
	}
	for _, list := range f.Standbys {
		for _, s := range list {
			if s.Availability == plan.Serving {
				want[s.Addr.String()] = true
			}
		}
	}
	var first map[int]string
	for g, s := range f.Servers {
		rows := s.Rows()
		for _, a := range rows {
			if !want[a] {
				f.T.Errorf("copy of group %d names %s", g, a)
			}
		}
		if first == nil {
			first = rows
		}
		if len(rows) != len(want) || !maps.Equal(rows, first) {
			f.T.Errorf("copy of group %d is %v, another is %v", g, rows, first)
		}
	}
	return first
}

// Waiter is a client with one statement.
type Waiter struct {
	Name string
	Done chan error
}

// Prepared leaves a prepared transaction behind that has run a statement. The session is given back: a new one may have to wait for its locks.
func (f *Cluster) Prepared(g fsm.GroupID, gid, sql string) *pgx.Conn {
	f.T.Helper()
	c := f.Servers[g].Session(AppDB)
	for _, s := range []string{"BEGIN", sql, "PREPARE TRANSACTION '" + gid + "'"} {
		if _, err := c.Exec(f.T.Context(), s); err != nil {
			f.T.Fatalf("%s: %v", s, err)
		}
	}
	return c
}

func (f *Cluster) Ended(c *pgx.Conn, gid string) {
	f.T.Helper()
	if _, err := c.Exec(f.T.Context(), "ROLLBACK PREPARED '"+gid+"'"); err != nil {
		f.T.Error(err)
	}
}

func (f *Cluster) ShardsOf(g fsm.GroupID) (n int) {
	f.T.Helper()
	f.Servers[0].Get(AppDB, &n, "SELECT count(*) FROM pg_dist_placement p JOIN pg_dist_shard USING (shardid) JOIN pg_dist_partition USING (logicalrelid) WHERE p.groupid = $1 AND partmethod <> 'n'", int(g))
	return n
}

// Finished waits for a job and says what its progress showed on the way.
func (f *Cluster) Finished(job int64, within time.Duration) (seen []string) {
	f.T.Helper()
	var last citus.Progress
	for end := time.Now().Add(within); time.Now().Before(end); {
		f.Keep()
		p, err := f.Pool.Admin.Progress(f.T.Context(), f.Want())
		if err != nil {
			f.T.Log(err)
			<-time.After(200 * time.Millisecond)
			continue
		}
		last = p
		for _, m := range p.Moves {
			if s := m.State + " " + m.Detail; !slices.Contains(seen, s) {
				seen = append(seen, s)
			}
		}
		if p.Job == nil || p.Job.ID != job {
			f.T.Fatalf("job %d is not the newest: %+v", job, p.Job)
		}
		if !p.Job.Active() {
			if p.Job.State != "finished" {
				f.T.Fatalf("job ended as %+v", *p.Job)
			}
			return seen
		}
		<-time.After(100 * time.Millisecond)
	}
	f.T.Fatalf("job %d not done in %v: %+v %+v", job, within, last.Job, last.Moves)
	return nil
}

// Keep is a round that may fail.
func (f *Cluster) Keep() { _, _ = f.Round() }

// Moved waits until some shards have arrived at group 2.
func (f *Cluster) Moved(n int) {
	f.T.Helper()
	f.Servers[0].Eventually(fmt.Sprintf("has moved %d shards", n), func(ctx context.Context) bool {
		var got int
		f.Keep()
		err := f.Servers[0].Query(ctx, AppDB, &got, "SELECT count(*) FROM pg_dist_placement WHERE groupid = 2")
		return err == nil && got >= n
	})
}

func (f *Cluster) Wanting(databases ...string) []plan.Wanted {
	f.T.Helper()
	var out []plan.Wanted
	for _, db := range append([]string{AppDB}, databases...) {
		w := f.Want()
		w.Database = db
		out = append(out, w)
	}
	return out
}

func (f *Cluster) Prepare(group fsm.GroupID, opts pause.Options, databases ...string) *pause.Pause {
	f.T.Helper()
	h, err := pause.Prepare(f.T.Context(), f.Pool, f.Term, f.Wanting(databases...), group, opts)
	if err != nil {
		f.T.Fatal(err)
	}
	f.T.Cleanup(h.Cancel)
	return h
}

func (f *Cluster) Hold(group fsm.GroupID, opts pause.Options, databases ...string) *pause.Pause {
	f.T.Helper()
	h := f.Prepare(group, opts, databases...)
	if err := h.Hold(f.T.Context()); err != nil {
		f.T.Fatal(err)
	}
	return h
}

// Free checks that nobody holds or waits for a strong lock on the rows of any living server.
func (f *Cluster) Free(when string) {
	f.T.Helper()
	const sql = `SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE application_name LIKE 'matriarch conductor%'
		AND (relation = 'pg_dist_node'::regclass AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
			AND mode = 'AccessExclusiveLock' OR locktype = 'advisory')`
	for g, s := range f.Servers {
		for end := time.Now().Add(Timeout); ; <-time.After(20 * time.Millisecond) { // a rollback may end a little later
			var n int
			if s.Get(AppDB, &n, sql); n == 0 {
				break
			}
			if time.Now().After(end) {
				f.T.Errorf("%s: %d locks on group %d", when, n, g)
				break
			}
		}
	}
}

// Waiters sends statements over sessions that are open and have seen the table.
func (f *Cluster) Waiters(database string, on ...fsm.GroupID) func(n int) []Waiter {
	f.T.Helper()
	type client struct {
		c *pgx.Conn
		g fsm.GroupID
		w bool
	}
	var clients []client
	for _, g := range on {
		for _, w := range []bool{true, false} {
			c := f.Servers[g].Session(database)
			var n int
			if err := c.QueryRow(f.T.Context(), "SELECT count(*) FROM items").Scan(&n); err != nil {
				f.T.Fatal(err)
			}
			clients = append(clients, client{c, g, w})
		}
	}
	return func(id int) []Waiter {
		var out []Waiter
		for i, c := range clients {
			w := Waiter{Name: fmt.Sprintf("%s: write %v through group %d", database, c.w, c.g), Done: make(chan error, 1)}
			go func() {
				sql := "SELECT count(*) FROM items"
				if c.w {
					sql = fmt.Sprintf("INSERT INTO items SELECT i FROM generate_series(%d, %d) i", id+i*20, id+i*20+19)
				}
				_, err := c.c.Exec(f.T.Context(), sql)
				w.Done <- err
			}()
			out = append(out, w)
		}
		return out
	}
}

// Change stops a group's primary and promotes its standby.
func (f *Cluster) Change(g fsm.GroupID, to *Server) {
	f.T.Helper()
	old := f.Servers[g]
	old.Stop(syscall.SIGINT)
	to.Promote()
	f.Servers[g] = to
}

// Idler leaves a transaction open that has read the table.
func (f *Cluster) Idler(g fsm.GroupID) (*pgx.Conn, int) {
	f.T.Helper()
	c := f.Servers[g].Session(AppDB)
	for _, sql := range []string{"BEGIN", "SELECT count(*) FROM items"} {
		if _, err := c.Exec(f.T.Context(), sql); err != nil {
			f.T.Fatal(err)
		}
	}
	return c, int(c.PgConn().PID())
}

// Traffic reads all the time until the function it returns is called. A read gives up waiting for a lock after 300 ms.
func (f *Cluster) Traffic() (end func()) {
	c := f.Servers[0].Session(AppDB)
	if _, err := c.Exec(f.T.Context(), "SET lock_timeout = '300ms'"); err != nil {
		f.T.Fatal(err)
	}
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for all, waited := 1, 0; ; all++ {
			_, err := c.Exec(f.T.Context(), "SELECT v FROM items WHERE id = 7")
			if code := pgsql.State(err); code == "55P03" || code == "40P01" { // lock timeout or deadlock
				waited++
			} else if err != nil {
				f.T.Error(err)
			}
			select {
			case <-stop:
				f.T.Logf("%d reads, %d gave up", all, waited)
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	}()
	return func() {
		close(stop)
		<-done
	}
}

// Attempts counts the statements that asked any server for the lock of a pause. Clients wait behind each of them.
func (f *Cluster) Attempts() (n int) {
	f.T.Helper()
	for _, s := range f.Servers {
		log, err := os.ReadFile(filepath.Join(s.Dir, "log"))
		if err != nil {
			f.T.Fatal(err)
		}
		n += strings.Count(string(log), ": LOCK TABLE pg_catalog.pg_dist_node IN ACCESS EXCLUSIVE MODE")
	}
	return n
}

func (f *Cluster) Refused(opts pause.Options, pid int) *pause.Blocked {
	f.T.Helper()
	h := f.Prepare(1, opts)
	ctx, cancel := context.WithTimeout(f.T.Context(), Timeout)
	defer cancel()
	err := h.Hold(ctx)
	var b *pause.Blocked
	if !errors.As(err, &b) || ctx.Err() != nil {
		f.T.Fatalf("%v, want Blocked within its own limit", err)
	}
	if !slices.ContainsFunc(b.Blockers, func(b metadata.Blocker) bool { return b.Pid == pid && b.State == "idle in transaction" && b.Age > 0 }) {
		f.T.Errorf("pid %d not named in %v", pid, b)
	}
	return b
}

// SwitchOver does what an agent does, as fast as it goes: stop by signal, promote over an open session, look every millisecond.
func (f *Cluster) SwitchOver(g fsm.GroupID, to *Server) (pause.Timings, time.Duration) {
	f.T.Helper()
	ctx := f.T.Context()
	old := f.Servers[g]
	old.CaughtUp(to)
	old.Exec("postgres", "CHECKPOINT")
	to.Exec("postgres", "CHECKPOINT")
	control := to.Session("postgres")
	h := f.Prepare(g, pause.Options{})
	if err := h.Warm(ctx, to.Addr); err != nil {
		f.T.Fatal(err)
	}
	if err := h.Hold(ctx); err != nil {
		f.T.Fatal(err)
	}
	if err := h.Stage(f.Wanting(), to.Addr); err != nil {
		f.T.Fatal(err)
	}
	start := time.Now()
	old.Stop(syscall.SIGINT)
	if _, err := control.Exec(ctx, "SELECT pg_promote(false)"); err != nil {
		f.T.Fatal(err)
	}
	for in := true; in; poll.Sleep(ctx, time.Millisecond) {
		if err := control.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&in); err != nil {
			f.T.Fatal(err)
		}
	}
	took := time.Since(start)
	f.Servers[g] = to
	want := f.Want()
	p := want.Primaries[g]
	p.Timeline = 0 // not asked for while clients wait
	want.Primaries[g] = p
	tm, err := h.Resume(ctx, []plan.Wanted{want})
	if err != nil {
		f.T.Fatal(err)
	}
	return tm, took
}

// Forget makes every backend give up its connections to other nodes, as the agents do after a change of primary: sessions keep
// dead ones to the stopped server, and COPY and writes to reference tables fail on them once it is primary at that address again.
func (f *Cluster) Forget(i int) {
	f.T.Helper()
	links := pgconf.Settings{Citus: true, LinkGeneration: uint64(i)}.Managed()["citus.node_conninfo"]
	for _, s := range f.Servers {
		s.Exec("postgres", fmt.Sprintf("ALTER SYSTEM SET citus.node_conninfo = '%s'", links),
			"SELECT pg_reload_conf()")
	}
}

// Items makes a distributed table with n rows.
func (f *Cluster) Items(n int) {
	f.T.Helper()
	f.Servers[0].Exec(AppDB, "CREATE TABLE items (id int PRIMARY KEY, v text)", "SELECT create_distributed_table('items', 'id', shard_count => 8)",
		fmt.Sprintf("INSERT INTO items SELECT i, 'x' FROM generate_series(1, %d) i", n))
}

func (f *Cluster) Count(s *Server, want int) {
	f.T.Helper()
	var n int
	s.Get(AppDB, &n, "SELECT count(*) FROM items")
	if n != want {
		f.T.Errorf("%s sees %d rows, want %d", s.Addr, n, want)
	}
}

// Acknowledged leaves a worker with a prepared transaction whose commit record stands on the coordinator: what remains when a
// worker dies between the two phases of a commit that the client has its answer for. It returns the worker's standby.
func (f *Cluster) Acknowledged(g fsm.GroupID) *Server {
	f.T.Helper()
	f.Servers[g].Exec(AppDB, "CREATE TABLE held (id int)", "INSERT INTO held VALUES (1)")
	const gid = "citus_0_999999_1_1"
	c := f.Servers[g].Session(AppDB)
	for _, sql := range []string{"BEGIN", "INSERT INTO held VALUES (2)", "PREPARE TRANSACTION '" + gid + "'"} {
		if _, err := c.Exec(f.T.Context(), sql); err != nil {
			f.T.Fatal(err)
		}
	}
	f.Servers[0].Exec(AppDB, "INSERT INTO pg_dist_transaction (groupid, gid) VALUES ("+strconv.Itoa(int(g))+", '"+gid+"')")
	b := f.Servers[g].Standby()
	f.Servers[g].CaughtUp(b)
	return b
}

func (f *Cluster) Records() int {
	f.T.Helper()
	var n int
	f.Servers[0].Get(AppDB, &n, "SELECT count(*) FROM pg_dist_transaction WHERE gid = 'citus_0_999999_1_1'")
	return n
}

// Misled makes the coordinator's row of a worker lead to its standby, as an old primary's row does when it comes back as one.
func (f *Cluster) Misled(g fsm.GroupID, standby *Server) {
	f.T.Helper()
	f.Servers[0].Exec(AppDB, fmt.Sprintf("SELECT citus_update_node(nodeid, '%s', %d, true, 100) FROM pg_dist_node WHERE groupid = %d",
		standby.Addr.Host, standby.Addr.Port, g))
}

// Serve registers a standby of a group.
func (f *Cluster) Serve(g fsm.GroupID, s *Server) {
	if f.Standbys == nil {
		f.Standbys = map[fsm.GroupID][]plan.Secondary{}
	}
	f.Standbys[g] = append(f.Standbys[g], plan.Secondary{Addr: s.Addr, NodeCluster: "default"})
}

// Credentials log in to the servers of a Cluster.
var Credentials = metadata.Config{User: Superuser, Password: func() string { return Password }}
