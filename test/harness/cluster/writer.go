package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
)

// Database is the application database, which exists in every group.
const Database = "app"

// The writer uses an ordinary role, so it has no privilege that would admit it earlier than other clients.
const (
	clientName     = "app_client"
	clientPassword = "client"
)

// BusyWriteInterval is the pause between inserts in tests whose faults should meet a commit that is in progress.
const BusyWriteInterval = 25 * time.Millisecond

// These are the intervals and timeouts of the test clients.
const (
	writeInterval      = 100 * time.Millisecond
	writeTimeout       = 2 * time.Second
	writerLoginTimeout = time.Second
	proxyTimeout       = 15 * time.Second
	reconnectDelay     = 250 * time.Millisecond
	loginTimeout       = 5 * time.Second
)

// Connect opens a superuser session on the node. It authenticates with the node's superuser certificate.
func (n *Node) Connect(ctx context.Context, database string) (*pgx.Conn, error) {
	return n.ConnectVia(ctx, n.PG(), database)
}

// ConnectVia opens a superuser session at another address, with the node's credentials.
func (n *Node) ConnectVia(ctx context.Context, addr, database string) (*pgx.Conn, error) {
	dsn, err := n.dsn(addr, database)
	if err != nil {
		return nil, err
	}
	return pgx.Connect(ctx, dsn)
}

func (n *Node) dsn(addr, database string) (string, error) {
	pass, err := statedir.Dir(n.Dir).Secret(statedir.Superuser)
	if err != nil {
		return "", err
	}
	cfg, err := config.Load(n.Config())
	if err != nil {
		return "", err
	}
	certificate, pair := "", filepath.Join(n.Dir, "pg", "tls", "superuser")
	if _, err := os.Stat(pair + ".crt"); err == nil {
		certificate = "&sslcert=" + pair + ".crt&sslkey=" + pair + ".key"
	}
	return dsn(addr, cfg.PostgreSQL.Superuser, pass, database, loginTimeout, certificate), nil
}

func dsn(hosts, user, password, database string, limit time.Duration, options string) string {
	return fmt.Sprintf("postgres://%s:%s@%s/%s?sslmode=require&connect_timeout=%.0f%s", user, password, hosts, database,
		limit.Seconds(), options)
}

// Query runs a query on the node and returns its single value.
func Query[V any](n *Node, database, sql string, args ...any) (v V, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	conn, err := n.Connect(ctx, database)
	if err != nil {
		return v, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	err = conn.QueryRow(ctx, sql, args...).Scan(&v)
	return v, err
}

// Exec runs statements on the node, and fails the test on an error.
func (n *Node) Exec(database string, statements ...string) {
	n.c.T.Helper()
	ctx, cancel := context.WithTimeout(n.c.T.Context(), 30*time.Second)
	defer cancel()
	conn, err := n.Connect(ctx, database)
	if err != nil {
		n.c.T.Fatalf("connect to %s: %v", n.Name, err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for _, s := range statements {
		if _, err := conn.Exec(ctx, s); err != nil {
			n.c.T.Fatalf("on %s: %s: %v", n.Name, s, err)
		}
	}
}

// WriteWALUntilError writes up to 1 GB of WAL and stops at the first error. A server exits when it has no space for a
// new segment.
func (n *Node) WriteWALUntilError() {
	for range 1000 {
		const emit = "SELECT pg_logical_emit_message(false, 'test', repeat('x', 1000000))::text"
		if _, err := Query[string](n, "postgres", emit); err != nil {
			return
		}
	}
}

// Writer is an ordinary client that inserts numbers on whichever node accepts writes.
type Writer struct {
	*workload.Writer
	c     *Cluster
	group int
}

// Write starts a writer that is configured with all servers of a healthy group. A test may run only one writer for each
// group.
func (c *Cluster) Write(group int) *Writer {
	c.T.Helper()
	var hosts []string
	for _, n := range c.Nodes {
		if n.Group == group {
			hosts = append(hosts, n.PG())
		}
	}
	const options = "&target_session_attrs=read-write"
	anyHost := dsn(strings.Join(hosts, ","), clientName, clientPassword, Database, writerLoginTimeout, options)
	return c.startWriter(group, anyHost, writeTimeout)
}

// WriteVia starts a writer that connects only to the given proxy address. Its timeout is longer than the time for which
// a proxy holds a client.
func (c *Cluster) WriteVia(group int, addr string) *Writer {
	c.T.Helper()
	return c.startWriter(group, dsn(addr, clientName, clientPassword, Database, proxyTimeout, ""), proxyTimeout)
}

func (c *Cluster) startWriter(group int, dsn string, limit time.Duration) *Writer {
	c.T.Helper()
	p := c.WaitPrimary(group)
	c.Eventually("the database exists", func() error {
		_, err := Query[int](p, Database, "SELECT 1")
		return err
	})
	p.Exec(Database,
		fmt.Sprintf(`DO $$ BEGIN
			IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '%[1]s') THEN
				CREATE ROLE %[1]s LOGIN PASSWORD '%[2]s';
			END IF;
		END $$`, clientName, clientPassword),
		"CREATE TABLE IF NOT EXISTS numbers (n bigint PRIMARY KEY)",
		"CREATE TABLE IF NOT EXISTS local_numbers (n bigint PRIMARY KEY)",
		"GRANT ALL ON numbers, local_numbers TO "+clientName)
	w := &Writer{c: c, group: group}
	w.Writer = workload.StartWriter(context.WithoutCancel(c.T.Context()), &workload.Ledger{}, workload.Options{
		DSN: dsn, Interval: c.WriteInterval, Timeout: limit, ReconnectDelay: reconnectDelay,
		Insert: func(ctx context.Context, conn *pgx.Conn, n int64) error {
			_, err := conn.Exec(ctx, "INSERT INTO numbers VALUES ($1)", n)
			return err
		},
	})
	c.T.Cleanup(func() {
		w.Stop()
		for _, f := range w.Failures(time.Time{}) {
			if strings.Contains(f.Err.Error(), "SQLSTATE 28000") { // After this error, libpq tries no other host.
				c.T.Errorf("group %d: an access rule rejected the writer: %v", group, f.Err)
				return
			}
		}
	})
	w.WaitAck()
	return w
}

// WriteTo starts a writer that connects to this node as superuser, and inserts into a table that the test has created.
func (n *Node) WriteTo(table string) *workload.Writer {
	n.c.T.Helper()
	dsn, err := n.dsn(n.PG(), Database)
	require.NoError(n.c.T, err)
	w := workload.StartWriter(context.WithoutCancel(n.c.T.Context()), &workload.Ledger{}, workload.Options{
		DSN: dsn, Interval: writeInterval, Timeout: proxyTimeout, ReconnectDelay: reconnectDelay,
		Insert: func(ctx context.Context, conn *pgx.Conn, i int64) error {
			_, err := conn.Exec(ctx, "INSERT INTO "+table+" VALUES ($1)", i)
			return err
		},
	})
	n.c.T.Cleanup(w.Stop)
	return w
}

// Refused returns the writer's errors so far. It omits client-side timeouts, because no server refused those writes.
func (w *Writer) Refused() []error {
	var out []error
	for _, f := range w.Failures(time.Time{}) {
		if _, fromServer := errors.AsType[*pgconn.PgError](f.Err); fromServer || !pgconn.Timeout(f.Err) {
			out = append(out, f.Err)
		}
	}
	return out
}

// WaitAck waits until a write that began after the call was acknowledged.
func (w *Writer) WaitAck() {
	w.c.T.Helper()
	ctx, cancel := context.WithTimeout(w.c.T.Context(), waitLimit)
	defer cancel()
	if err := w.Writer.WaitAck(ctx, 1); err != nil {
		w.c.T.Fatalf("group %d, after %s: %v", w.group, waitLimit, err)
	}
}

// Gap returns the longest period without an acknowledged write since the given time, and the host that ended the
// period.
func (w *Writer) Gap(since time.Time) (longest time.Duration, to string) {
	g := w.LongestGap(since)
	return g.Took, g.Host
}

// FirstOn returns the time of the node's first acknowledged write after the given time.
func (w *Writer) FirstOn(n *Node, since time.Time) (time.Time, bool) {
	for _, a := range w.Acks() {
		if a.Host == n.IP && a.At.After(since) {
			return a.At, true
		}
	}
	return time.Time{}, false
}

// Check stops the writer. It checks that the current primary has every acknowledged number and no number that was never
// written. It then waits until all running standbys have the same numbers.
func (w *Writer) Check() {
	w.c.T.Helper()
	w.Stop()
	p := w.c.WaitPrimary(w.group)
	var present map[int64]bool
	w.c.Eventually("the numbers on "+p.Name, func() (err error) { present, err = p.Numbers("numbers"); return err })
	w.checkNumbers(p, present)
	for _, n := range w.c.Nodes {
		if n == p || n.Group != w.group || !n.Running() {
			continue
		}
		w.c.Eventually(n.Name+" has what the primary has", func() error {
			have, err := n.Numbers("numbers")
			if err == nil && !maps.Equal(have, present) {
				err = fmt.Errorf("%d numbers, %s has %d", len(have), p.Name, len(present))
				if now, nerr := p.Numbers("numbers"); nerr == nil { // A write that timed out may have committed since.
					present = now
				}
			}
			return err
		})
	}
}

func (w *Writer) checkNumbers(n *Node, present map[int64]bool) {
	w.c.T.Helper()
	t := w.Tally(slices.Collect(maps.Keys(present)))
	if t.Lost > 0 {
		w.c.T.Errorf("%s is missing %d of %d acknowledged writes: %v", n.Name, t.Lost, t.Acknowledged,
			t.LostNumbers[:min(t.Lost, 20)])
	}
	if t.Unexpected > 0 {
		w.c.T.Errorf("%s has numbers that were never written: %v", n.Name, t.UnexpectedNumbers[:min(t.Unexpected, 20)])
	}
	w.c.T.Logf("acknowledged %d, lost %d, present though never acknowledged %d", t.Acknowledged, t.Lost,
		t.UnknownPresent)
}

// Numbers reads a table of numbers on one node.
func (n *Node) Numbers(table string) (map[int64]bool, error) {
	ctx, cancel := context.WithTimeout(n.c.T.Context(), 30*time.Second)
	defer cancel()
	conn, err := n.Connect(ctx, Database)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	rows, err := conn.Query(ctx, "SELECT n FROM "+table)
	if err != nil {
		return nil, err
	}
	all, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	out := map[int64]bool{}
	for _, x := range all {
		out[x] = true
	}
	return out, err
}

// LocalWriter writes to one node without waiting for any standby, until a write fails. The time of its last write shows
// how long the server accepted writes.
type LocalWriter struct {
	c    *Cluster
	done chan struct{}
	mu   sync.Mutex
	last time.Time
	n    int64
	err  error
}

// WriteLocally starts a LocalWriter. The test must call Write first, which creates the tables.
func (n *Node) WriteLocally() *LocalWriter {
	n.c.T.Helper()
	ctx, cancel := context.WithTimeout(n.c.T.Context(), 5*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn(n.PG(), clientName, clientPassword, Database, loginTimeout, ""))
	if err == nil {
		_, err = conn.Exec(ctx, "SET synchronous_commit = local")
	}
	if err != nil {
		n.c.T.Fatalf("write on %s: %v", n.Name, err)
	}
	s := &LocalWriter{c: n.c, done: make(chan struct{})}
	rctx, end := context.WithCancel(context.WithoutCancel(n.c.T.Context()))
	n.c.T.Cleanup(func() { end(); <-s.done })
	go s.run(rctx, conn)
	return s
}

func (s *LocalWriter) run(ctx context.Context, conn *pgx.Conn) {
	defer close(s.done)
	defer func() { _ = conn.PgConn().Conn().Close() }()
	tick := time.NewTicker(BusyWriteInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		began := time.Now() // The response may be read much later.
		_, err := conn.Exec(ctx, "INSERT INTO local_numbers SELECT coalesce(max(n), 0) + 1 FROM local_numbers")
		s.mu.Lock()
		if err == nil {
			s.last = began
			s.n++
		}
		s.err = err
		s.mu.Unlock()
		if err != nil {
			return
		}
	}
}

// WaitWrites waits until the server has accepted the given number of additional writes.
func (s *LocalWriter) WaitWrites(more int64) {
	s.c.T.Helper()
	count := func() (int64, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.n, s.err
	}
	before, _ := count()
	s.c.Eventually("local writes", func() error {
		if n, err := count(); n < before+more {
			return fmt.Errorf("%d of %d (%v)", n-before, more, err) //nolint:errorlint // The error is often nil.
		}
		return nil
	})
}

// WaitEnd waits until a write fails, and returns the start time of the last successful write.
func (s *LocalWriter) WaitEnd() time.Time {
	s.c.T.Helper()
	select {
	case <-s.done:
	case <-time.After(waitLimit):
		s.c.T.Fatalf("the server still accepts writes after %s", waitLimit)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.n == 0 {
		s.c.T.Fatalf("the server accepted no write: %v", s.err)
	}
	return s.last
}
