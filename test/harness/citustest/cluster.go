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
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
)

// Cluster is a Citus cluster of real PostgreSQL servers. The test acts as its Raft leader.
type Cluster struct {
	T       *testing.T
	Pool    *citus.Pool
	Term    uint64
	Servers map[fsm.GroupID]*Server

	Standbys       map[fsm.GroupID][]plan.Secondary // nil if no standby should be registered
	Protection     map[fsm.GroupID]plan.Protection
	PoolPort       int
	RetiredGroups  []fsm.GroupID
	ExtraDatabases []string // databases to manage besides AppDB
}

// TimeoutFactor multiplies the product's timeouts, because test machines sometimes stall. ShortTimeoutFactor is for
// tests that deliberately wait for a frozen server.
const TimeoutFactor, ShortTimeoutFactor = 15, 5

// Timeout bounds operations that take a second or two on an idle machine.
const Timeout = 2 * time.Minute

// NewCluster starts a coordinator and the given number of workers, and registers them with Citus.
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
	f.ReconcileUntilSynced()
	return f
}

// Want returns the desired metadata of AppDB. A group whose server is nil has no primary.
func (f *Cluster) Want() plan.Wanted {
	w := plan.Wanted{
		Database: AppDB, Primaries: map[fsm.GroupID]plan.Primary{},
		Secondaries: f.Standbys, PoolPort: f.PoolPort, Retired: f.RetiredGroups, Protection: f.Protection,
	}
	for g, s := range f.Servers {
		w.Primaries[g] = plan.Primary{}
		if s != nil {
			w.Primaries[g] = plan.Primary{Addr: s.Addr, Timeline: s.Timeline()}
		}
	}
	return w
}

// Wants returns the desired metadata of every managed database.
func (f *Cluster) Wants() []plan.Wanted {
	w := f.Want()
	out := []plan.Wanted{w}
	for _, db := range f.ExtraDatabases {
		w.Database = db
		out = append(out, w)
	}
	return out
}

// Reconcile reconciles every database once. It retries if Citus' daemon changed a row between the read and the write.
func (f *Cluster) Reconcile() (citus.Report, error) {
	f.T.Helper()
	for {
		if all, err := f.reconcileOnce(); !errors.Is(err, metadata.ErrRowChanged) {
			return all, err
		}
	}
}

func (f *Cluster) reconcileOnce() (citus.Report, error) {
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

// ReconcileUntilSynced reconciles until the metadata is in sync, and returns the differences that it found.
func (f *Cluster) ReconcileUntilSynced() []string {
	f.T.Helper()
	var found []string
	var last citus.Report
	var err error
	for deadline := time.Now().Add(Timeout); time.Now().Before(deadline); {
		last, err = f.Reconcile()
		found = append(found, plan.DescribeEach(last.Differences)...)
		if last.Synced {
			return found
		}
		<-time.After(50 * time.Millisecond)
	}
	f.T.Fatalf("the metadata is not in sync after %s: %+v, %v", Timeout, last, err)
	return nil
}

// CheckMetadata checks that pg_dist_node is the same on all primaries, and lists exactly the primaries and the serving
// standbys. It returns the addresses by nodeid.
func (f *Cluster) CheckMetadata() map[int]string {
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
		rows := s.NodeAddresses()
		for _, a := range rows {
			if !want[a] {
				f.T.Errorf("pg_dist_node on group %d has the unexpected address %s", g, a)
			}
		}
		if first == nil {
			first = rows
		}
		if len(rows) != len(want) || !maps.Equal(rows, first) {
			f.T.Errorf("pg_dist_node on group %d is %v, and on another group %v", g, rows, first)
		}
	}
	return first
}

// Waiter is a client that runs one statement in the background. Done receives the result.
type Waiter struct {
	Name string
	Done chan error
}

// PrepareTransaction runs a statement in a transaction on group g, and prepares the transaction. It returns the
// session, because the transaction's locks may block a new session.
func (f *Cluster) PrepareTransaction(g fsm.GroupID, gid, sql string) *pgx.Conn {
	f.T.Helper()
	c := f.Servers[g].Session(AppDB)
	for _, s := range []string{"BEGIN", sql, "PREPARE TRANSACTION '" + gid + "'"} {
		_, err := c.Exec(f.T.Context(), s)
		require.NoError(f.T, err, s)
	}
	return c
}

// RollbackPrepared rolls back a prepared transaction through the session c.
func (f *Cluster) RollbackPrepared(c *pgx.Conn, gid string) {
	f.T.Helper()
	if _, err := c.Exec(f.T.Context(), "ROLLBACK PREPARED '"+gid+"'"); err != nil {
		f.T.Error(err)
	}
}

// CountShards returns the number of shards of distributed tables that group g stores.
func (f *Cluster) CountShards(g fsm.GroupID) (n int) {
	f.T.Helper()
	const query = `SELECT count(*) FROM pg_dist_placement p
		JOIN pg_dist_shard USING (shardid) JOIN pg_dist_partition USING (logicalrelid)
		WHERE p.groupid = $1 AND partmethod <> 'n'`
	f.Servers[0].Get(AppDB, &n, query, int(g))
	return n
}

// WaitForJob waits until a rebalance job has finished, and returns the states of shard moves that it saw meanwhile.
func (f *Cluster) WaitForJob(job int64, within time.Duration) (seen []string) {
	f.T.Helper()
	var last citus.Progress
	for end := time.Now().Add(within); time.Now().Before(end); {
		f.TryReconcile()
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

// TryReconcile reconciles every database once and ignores errors.
func (f *Cluster) TryReconcile() { _, _ = f.Reconcile() }

// WaitForMovedShards waits until group 2 has at least n shards.
func (f *Cluster) WaitForMovedShards(n int) {
	f.T.Helper()
	f.Servers[0].Eventually(fmt.Sprintf("has moved %d shards", n), func(ctx context.Context) bool {
		var got int
		f.TryReconcile()
		err := f.Servers[0].Query(ctx, AppDB, &got, "SELECT count(*) FROM pg_dist_placement WHERE groupid = 2")
		return err == nil && got >= n
	})
}

// WantsWith returns the desired metadata of AppDB and of the given databases.
func (f *Cluster) WantsWith(databases ...string) []plan.Wanted {
	f.T.Helper()
	var out []plan.Wanted
	for _, db := range append([]string{AppDB}, databases...) {
		w := f.Want()
		w.Database = db
		out = append(out, w)
	}
	return out
}

// PreparePause prepares a pause for a switchover of the group. The pause is cancelled when the test ends.
func (f *Cluster) PreparePause(group fsm.GroupID, opts pause.Options, databases ...string) *pause.Pause {
	f.T.Helper()
	h, err := pause.Prepare(f.T.Context(), f.Pool, f.Term, f.WantsWith(databases...), group, opts)
	require.NoError(f.T, err)
	f.T.Cleanup(h.Cancel)
	return h
}

// PauseClients pauses clients for a switchover of the group. The pause is cancelled when the test ends.
func (f *Cluster) PauseClients(group fsm.GroupID, opts pause.Options, databases ...string) *pause.Pause {
	f.T.Helper()
	h := f.PreparePause(group, opts, databases...)
	require.NoError(f.T, h.Hold(f.T.Context()))
	return h
}

// CheckNoPauseLocks checks that no session of the leader holds or awaits a lock that would pause clients.
func (f *Cluster) CheckNoPauseLocks(when string) {
	f.T.Helper()
	const sql = `SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid)
		WHERE application_name LIKE 'matriarch conductor%'
		AND (relation = 'pg_dist_node'::regclass
			AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
			AND mode = 'AccessExclusiveLock' OR locktype = 'advisory')`
	for g, s := range f.Servers {
		// A rollback may still be in progress.
		for end := time.Now().Add(Timeout); ; <-time.After(20 * time.Millisecond) {
			var n int
			s.Get(AppDB, &n, sql)
			if n == 0 {
				break
			}
			if time.Now().After(end) {
				f.T.Errorf("%s: %d locks on group %d", when, n, g)
				break
			}
		}
	}
}

// OpenClients opens a writing and a reading session on each of the given groups, and queries the table items once in
// each. The returned function starts one statement in every session. The writers insert IDs from n upward.
func (f *Cluster) OpenClients(database string, on ...fsm.GroupID) func(n int) []Waiter {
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
			require.NoError(f.T, c.QueryRow(f.T.Context(), "SELECT count(*) FROM items").Scan(&n))
			clients = append(clients, client{c, g, w})
		}
	}
	return func(id int) []Waiter {
		var out []Waiter
		for i, c := range clients {
			w := Waiter{
				Name: fmt.Sprintf("%s: write %v through group %d", database, c.w, c.g),
				Done: make(chan error, 1),
			}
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

// ChangePrimary stops a group's primary and promotes its standby.
func (f *Cluster) ChangePrimary(g fsm.GroupID, to *Server) {
	f.T.Helper()
	old := f.Servers[g]
	old.Stop(syscall.SIGINT)
	to.Promote()
	f.Servers[g] = to
}

// OpenIdleTransaction leaves a transaction open that has read the table items. It returns the session and its process
// ID.
func (f *Cluster) OpenIdleTransaction(g fsm.GroupID) (*pgx.Conn, int) {
	f.T.Helper()
	c := f.Servers[g].Session(AppDB)
	for _, sql := range []string{"BEGIN", "SELECT count(*) FROM items"} {
		_, err := c.Exec(f.T.Context(), sql)
		require.NoError(f.T, err)
	}
	return c, int(c.PgConn().PID())
}

// StartReads reads from the table items continuously, until the returned function is called. Each read has a lock
// timeout of 300 ms.
func (f *Cluster) StartReads() (end func()) {
	c := f.Servers[0].Session(AppDB)
	_, err := c.Exec(f.T.Context(), "SET lock_timeout = '300ms'")
	require.NoError(f.T, err)
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for all, waited := 1, 0; ; all++ {
			_, err := c.Exec(f.T.Context(), "SELECT v FROM items WHERE id = 7")
			if code := pgxutil.State(err); code == "55P03" || code == "40P01" { // lock timeout or deadlock
				waited++
			} else if err != nil {
				f.T.Error(err)
			}
			select {
			case <-stop:
				f.T.Logf("%d reads, %d timed out", all, waited)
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

// CountLockRequests counts the requests for a pause's lock in the logs of all servers. Each request makes clients wait.
func (f *Cluster) CountLockRequests() (n int) {
	f.T.Helper()
	for _, s := range f.Servers {
		log, err := os.ReadFile(filepath.Join(s.Dir, "log"))
		require.NoError(f.T, err)
		n += strings.Count(string(log), ": LOCK TABLE pg_catalog.pg_dist_node IN ACCESS EXCLUSIVE MODE")
	}
	return n
}

// CheckPauseBlocked checks that a pause for group 1 fails because of the idle transaction of process pid, and returns
// the error.
func (f *Cluster) CheckPauseBlocked(opts pause.Options, pid int) *pause.Blocked {
	f.T.Helper()
	h := f.PreparePause(1, opts)
	ctx, cancel := context.WithTimeout(f.T.Context(), Timeout)
	defer cancel()
	err := h.Hold(ctx)
	var b *pause.Blocked
	if !errors.As(err, &b) || ctx.Err() != nil {
		f.T.Fatalf("%v, want a Blocked error within the lock timeout", err)
	}
	isIdler := func(b metadata.Blocker) bool { return b.Pid == pid && b.State == "idle in transaction" && b.Age > 0 }
	if !slices.ContainsFunc(b.Blockers, isIdler) {
		f.T.Errorf("pid %d not named in %v", pid, b)
	}
	return b
}

// SwitchOver performs a switchover of group g as quickly as possible, with clients paused. It returns the timings of
// the pause, and the time that the shutdown and the promotion took.
func (f *Cluster) SwitchOver(g fsm.GroupID, to *Server) (pause.Timings, time.Duration) {
	f.T.Helper()
	ctx := f.T.Context()
	old := f.Servers[g]
	old.WaitForReplay(to)
	old.Exec("postgres", "CHECKPOINT")
	to.Exec("postgres", "CHECKPOINT")
	control := to.Session("postgres")
	h := f.PreparePause(g, pause.Options{})
	require.NoError(f.T, h.Warm(ctx, to.Addr))
	require.NoError(f.T, h.Hold(ctx))
	require.NoError(f.T, h.Stage(f.WantsWith(), to.Addr))
	start := time.Now()
	old.Stop(syscall.SIGINT)
	_, err := control.Exec(ctx, "SELECT pg_promote(false)")
	require.NoError(f.T, err)
	for in := true; in; poll.Sleep(ctx, time.Millisecond) {
		require.NoError(f.T, control.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&in))
	}
	took := time.Since(start)
	f.Servers[g] = to
	want := f.Want()
	p := want.Primaries[g]
	p.Timeline = 0 // The leader does not know the timeline yet while clients wait.
	want.Primaries[g] = p
	tm, err := h.Resume(ctx, []plan.Wanted{want})
	require.NoError(f.T, err)
	return tm, took
}

// DropCachedConnections makes every backend drop its cached connections to other nodes, as the agents do after a change
// of primary. Otherwise sessions keep broken connections to the stopped server, on which COPY and writes to reference
// tables fail once that server is the primary again.
func (f *Cluster) DropCachedConnections(i int) {
	f.T.Helper()
	links := pgformat.Settings{Citus: true, LinkGeneration: uint64(i)}.Managed()["citus.node_conninfo"]
	for _, s := range f.Servers {
		s.Exec("postgres", fmt.Sprintf("ALTER SYSTEM SET citus.node_conninfo = $$%s$$", links),
			"SELECT pg_reload_conf()")
	}
}

// CreateItems creates the distributed table items with n rows.
func (f *Cluster) CreateItems(n int) {
	f.T.Helper()
	f.Servers[0].Exec(AppDB, "CREATE TABLE items (id int PRIMARY KEY, v text)",
		"SELECT create_distributed_table('items', 'id', shard_count => 8)",
		fmt.Sprintf("INSERT INTO items SELECT i, 'x' FROM generate_series(1, %d) i", n))
}

// CheckItemCount checks the number of rows in the table items, as seen through the server s.
func (f *Cluster) CheckItemCount(s *Server, want int) {
	f.T.Helper()
	var n int
	s.Get(AppDB, &n, "SELECT count(*) FROM items")
	if n != want {
		f.T.Errorf("%s sees %d rows, want %d", s.Addr, n, want)
	}
}

// LeaveUnfinishedCommit leaves a prepared transaction on worker group g, with its commit record on the coordinator.
// That state remains if a worker fails between the two phases of a commit that the client has seen acknowledged. It
// returns a new standby of the worker.
func (f *Cluster) LeaveUnfinishedCommit(g fsm.GroupID) *Server {
	f.T.Helper()
	f.Servers[g].Exec(AppDB, "CREATE TABLE held (id int)", "INSERT INTO held VALUES (1)")
	const gid = "citus_0_999999_1_1"
	c := f.Servers[g].Session(AppDB)
	for _, sql := range []string{"BEGIN", "INSERT INTO held VALUES (2)", "PREPARE TRANSACTION '" + gid + "'"} {
		_, err := c.Exec(f.T.Context(), sql)
		require.NoError(f.T, err)
	}
	f.Servers[0].Exec(AppDB,
		"INSERT INTO pg_dist_transaction (groupid, gid) VALUES ("+strconv.Itoa(int(g))+", '"+gid+"')")
	b := f.Servers[g].StartStandby()
	f.Servers[g].WaitForReplay(b)
	return b
}

// CountCommitRecords counts the coordinator's commit records of the transactions that LeaveUnfinishedCommit has
// prepared.
func (f *Cluster) CountCommitRecords() int {
	f.T.Helper()
	var n int
	f.Servers[0].Get(AppDB, &n, "SELECT count(*) FROM pg_dist_transaction WHERE gid = 'citus_0_999999_1_1'")
	return n
}

// PointRowAtStandby points the coordinator's row for worker group g at a standby. The same state arises when a former
// primary restarts as a standby.
func (f *Cluster) PointRowAtStandby(g fsm.GroupID, standby *Server) {
	f.T.Helper()
	f.Servers[0].Exec(AppDB, fmt.Sprintf(
		"SELECT citus_update_node(nodeid, '%s', %d, true, 100) FROM pg_dist_node WHERE groupid = %d",
		standby.Addr.Host, standby.Addr.Port, g))
}

// AddSecondary adds a standby of group g to the desired metadata. The next reconciliation registers it.
func (f *Cluster) AddSecondary(g fsm.GroupID, s *Server) {
	if f.Standbys == nil {
		f.Standbys = map[fsm.GroupID][]plan.Secondary{}
	}
	f.Standbys[g] = append(f.Standbys[g], plan.Secondary{Addr: s.Addr, NodeCluster: "default"})
}

// Credentials are the superuser's credentials for the servers of a Cluster.
var Credentials = metadata.Config{User: Superuser, Password: func() string { return Password }}
