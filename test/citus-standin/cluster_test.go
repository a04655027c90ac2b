// Package standin_test states what the manager relies on, as tests that hold for Citus itself as well: MATRIARCH_PG_BIN says
// which server's Citus or stand-in they run against.
package standin_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/test/harness/pgserver"
)

// server is one PostgreSQL. Every process of it is gone when the test ends.
type server struct{ *pgserver.Server }

func newServer(t testing.TB) *server {
	t.Helper()
	return &server{pgserver.New(t, pgserver.Login{User: "postgres"})}
}

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

const settings = `
shared_preload_libraries = 'citus'
unix_socket_directories = ''
fsync = off
wal_level = logical
max_connections = 60
max_worker_processes = 20
shared_buffers = 16MB
wal_retrieve_retry_interval = 100ms
citus.node_conninfo = 'sslmode=prefer'
citus.metadata_sync_retry_interval = 500ms
citus.recover_2pc_interval = -1
citus.node_connection_timeout = 30s
citus.background_task_queue_interval = 1s
`

// create makes a server with the extension in database app, and starts it.
func (s *server) create() *server {
	s.T.Helper()
	s.Copy(func(p *pgserver.Server) {
		p.Append("postgresql.conf", settings)
		p.Start()
		s.on(p.Session("postgres"), "CREATE DATABASE app")
		p.Stop(syscall.SIGINT)
	})
	s.Start()
	s.do("CREATE EXTENSION citus") // not in the template: Citus knows servers by what it makes then
	return s
}

// standby clones the server and streams from it.
func (s *server) standby() *server {
	s.T.Helper()
	b := newServer(s.T)
	b.CloneOf(s.Server)
	return b
}

func (s *server) on(c *pgx.Conn, statements ...string) {
	s.T.Helper()
	for _, sql := range statements {
		if _, err := c.Exec(s.T.Context(), sql); err != nil {
			s.T.Fatalf("%s: %v", sql, err)
		}
	}
}

// do runs statements in a session of their own.
func (s *server) do(statements ...string) {
	s.T.Helper()
	c := s.Session("app")
	s.on(c, statements...)
	_ = c.Close(s.T.Context())
}

// trio is a coordinator with two workers.
type trio struct {
	*server // the coordinator, which is node 1
	workers [2]*server
}

// newTrio has table t with 4 shards and 100 rows, table u without a key, and reference table r.
func newTrio(t *testing.T) trio {
	t.Helper()
	f := trio{server: newServer(t).create()}
	f.workers = [2]*server{newServer(t).create(), newServer(t).create()}
	f.do(fmt.Sprintf("SELECT citus_set_coordinator_host('%s', %d)", f.IP, f.Port))
	for i, w := range f.workers {
		f.do(fmt.Sprintf("SELECT citus_add_node('%s', %d, %d)", w.IP, w.Port, i+1))
	}
	f.do("SET citus.shard_count = 4",
		"CREATE TABLE t (k int PRIMARY KEY, v text)", "SELECT create_distributed_table('t', 'k', shard_count := 4)",
		"CREATE TABLE u (k int, v text)", "SELECT create_distributed_table('u', 'k', colocate_with := 'none', shard_count := 4)",
		"CREATE TABLE r (k int PRIMARY KEY, v text)", "SELECT create_reference_table('r')",
		"INSERT INTO t SELECT i, 'old' FROM generate_series(1, 100) i", "INSERT INTO u SELECT i, 'old' FROM generate_series(1, 100) i")
	return f
}

// nodeID is the row of a group's primary.
func (f trio) nodeID(group int) int {
	f.T.Helper()
	return get[int](f.T, f.Session("app"), "SELECT nodeid FROM pg_dist_node WHERE noderole = 'primary' AND groupid = $1", group)
}

// key is the first key above 1000 whose shard of t a group holds.
func (f trio) key(group int) int {
	f.T.Helper()
	return get[int](f.T, f.Session("app"), `SELECT min(k) FROM generate_series(1001, 1100) k JOIN pg_dist_placement p
		ON p.shardid = get_shard_id_for_distribution_column('t', k) WHERE p.groupid = $1`, group)
}

func get[T any](t testing.TB, c *pgx.Conn, sql string, args ...any) T {
	t.Helper()
	var v T
	if err := c.QueryRow(t.Context(), sql, args...).Scan(&v); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return v
}

func eventually(t *testing.T, what string, ok func(context.Context) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	for !ok(ctx) {
		select {
		case <-ctx.Done():
			t.Fatalf("not true in 60 s: %s", what)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func code(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// refused checks that a statement fails with a text.
func refused(t *testing.T, c *pgx.Conn, text, sql string, args ...any) {
	t.Helper()
	_, err := c.Exec(t.Context(), sql, args...)
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: %v, want %q", sql, err, text)
	}
}
