// Package standin_test tests the behavior of Citus on which Matriarch relies. The tests pass with both real Citus and
// the stand-in. MATRIARCH_PG_BIN selects the PostgreSQL installation, and thereby the extension.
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
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgserver"
)

// server is one PostgreSQL server. All of its processes are stopped when the test ends.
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

// create initializes and starts a server that has the extension in the database app.
func (s *server) create() *server {
	s.T.Helper()
	s.Copy(func(p *pgserver.Server) {
		p.Append("postgresql.conf", settings)
		p.Start()
		s.execOn(p.Session("postgres"), "CREATE DATABASE app")
		p.Stop(syscall.SIGINT)
	})
	s.Start()
	// The extension is not part of the shared template, because its creation gives each server a unique identity.
	s.exec("CREATE EXTENSION citus")
	return s
}

// startStandby clones the server and starts the clone as a streaming standby.
func (s *server) startStandby() *server {
	s.T.Helper()
	b := newServer(s.T)
	b.CloneOf(s.Server)
	return b
}

// awaitDaemon waits until real Citus runs its maintenance daemon. Citus crashes if citus_update_node wakes that daemon
// before it has started. Matriarch's own calls avoid that with avoidWakingDaemon.
func (s *server) awaitDaemon(t *testing.T) {
	if !s.Real {
		return
	}
	c := s.Session("app")
	eventually(t, "the maintenance daemon runs", func(context.Context) bool {
		return get[bool](t, c, `SELECT count(*) > 0 FROM pg_dist_local_group, pg_stat_activity
			WHERE application_name = 'Citus Maintenance Daemon'`)
	})
}

func (s *server) execOn(c *pgx.Conn, statements ...string) {
	s.T.Helper()
	for _, sql := range statements {
		_, err := c.Exec(s.T.Context(), sql)
		require.NoError(s.T, err, sql)
	}
}

// exec runs statements in a new session.
func (s *server) exec(statements ...string) {
	s.T.Helper()
	c := s.Session("app")
	s.execOn(c, statements...)
	_ = c.Close(s.T.Context())
}

// cluster is a coordinator with two workers.
type cluster struct {
	*server // the coordinator, which is node 1
	workers [2]*server
}

// newCluster starts a cluster with three tables. The distributed tables t and u have 4 shards and 100 rows each, and u
// has no primary key. The table r is a reference table.
func newCluster(t *testing.T) cluster {
	t.Helper()
	t.Parallel()
	f := cluster{server: newServer(t).create()}
	f.workers = [2]*server{newServer(t).create(), newServer(t).create()}
	f.exec(fmt.Sprintf("SELECT citus_set_coordinator_host('%s', %d)", f.IP, f.Port))
	for i, w := range f.workers {
		f.exec(fmt.Sprintf("SELECT citus_add_node('%s', %d, %d)", w.IP, w.Port, i+1))
	}
	f.exec("SET citus.shard_count = 4",
		"CREATE TABLE t (k int PRIMARY KEY, v text)", "SELECT create_distributed_table('t', 'k', shard_count := 4)",
		"CREATE TABLE u (k int, v text)",
		"SELECT create_distributed_table('u', 'k', colocate_with := 'none', shard_count := 4)",
		"CREATE TABLE r (k int PRIMARY KEY, v text)", "SELECT create_reference_table('r')",
		"INSERT INTO t SELECT i, 'old' FROM generate_series(1, 100) i",
		"INSERT INTO u SELECT i, 'old' FROM generate_series(1, 100) i")
	return f
}

// nodeID returns the nodeid of a group's primary.
func (f cluster) nodeID(group int) int {
	f.T.Helper()
	return get[int](f.T, f.Session("app"),
		"SELECT nodeid FROM pg_dist_node WHERE noderole = 'primary' AND groupid = $1", group)
}

// keyOnGroup returns the first key above 1000 of table t that belongs to a shard on the given group.
func (f cluster) keyOnGroup(group int) int {
	f.T.Helper()
	return get[int](f.T, f.Session("app"), `SELECT min(k) FROM generate_series(1001, 1100) k JOIN pg_dist_placement p
		ON p.shardid = get_shard_id_for_distribution_column('t', k) WHERE p.groupid = $1`, group)
}

func get[T any](t testing.TB, c *pgx.Conn, sql string, args ...any) T {
	t.Helper()
	var v T
	require.NoError(t, c.QueryRow(t.Context(), sql, args...).Scan(&v), sql)
	return v
}

func eventually(t *testing.T, what string, ok func(context.Context) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	for !ok(ctx) {
		select {
		case <-ctx.Done():
			t.Fatalf("timed out after 60 s waiting until %s", what)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func sqlState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// checkRefused checks that a statement fails with an error that contains text.
func checkRefused(t *testing.T, c *pgx.Conn, text, sql string, args ...any) {
	t.Helper()
	_, err := c.Exec(t.Context(), sql, args...)
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: %v, want %q", sql, err, text)
	}
}
