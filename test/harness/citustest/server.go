package citustest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/pgserver"
)

// These are the login and the application database of every test server.
const (
	Superuser = "boss"
	Password  = `s3:c'r\et`
	AppDB     = "app"
)

// Server is one PostgreSQL server. All of its processes are stopped when the test ends.
type Server struct {
	*pgserver.Server
	Addr plan.Addr
}

// NewServer allocates an address and a directory for a server, without starting it.
func NewServer(t testing.TB) *Server {
	t.Helper()
	s := pgserver.New(t, pgserver.Login{User: Superuser, Password: Password})
	return &Server{s, plan.Addr{Host: s.IP, Port: s.Port}}
}

// Create initializes an empty server that preloads Citus, and starts it.
func (s *Server) Create(settings ...string) *Server {
	s.T.Helper()
	s.Copy(func(s *pgserver.Server) {
		s.Append("pg_hba.conf",
			"host all all 127.0.0.0/8 scram-sha-256", "host replication all 127.0.0.0/8 scram-sha-256")
		s.Append("postgresql.conf",
			"shared_preload_libraries = 'citus'", "unix_socket_directories = ''", "fsync = off", "wal_level = logical",
			"max_connections = 60", "max_prepared_transactions = 120", "max_worker_processes = 20",
			"shared_buffers = 16MB", "citus.node_conninfo = 'sslmode=prefer'",
			"citus.metadata_sync_retry_interval = '500ms'", "citus.recover_2pc_interval = -1",
			"citus.node_connection_timeout = '30s'", "citus.metadata_sync_interval = '5s'",
			"wal_retrieve_retry_interval = '100ms'", "log_statement = 'all'")
	})
	s.Append("postgresql.conf", settings...)
	s.Start()
	return s
}

// StartStandby clones the server and starts the clone as a streaming standby.
func (s *Server) StartStandby() *Server {
	s.T.Helper()
	b := NewServer(s.T)
	b.CloneOf(s.Server)
	return b
}

// WaitForReplay waits until a standby has replayed all WAL of s. It queries the standby in the database postgres,
// because a session in AppDB would start Citus' maintenance daemon, which would then act immediately after a promotion.
func (s *Server) WaitForReplay(standby *Server) {
	s.T.Helper()
	var lsn string
	s.Get(AppDB, &lsn, "SELECT pg_current_wal_flush_lsn()::text")
	standby.Eventually("has replayed "+lsn, func(ctx context.Context) bool {
		var ok bool
		return standby.Query(ctx, "postgres", &ok, "SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn", lsn) == nil && ok
	})
}

// Promote promotes a standby. It connects to the database postgres, so that the leader opens the first session in
// AppDB.
func (s *Server) Promote() {
	s.T.Helper()
	s.Exec("postgres", "SELECT pg_promote(false)")
	s.Eventually("is promoted", func(ctx context.Context) bool {
		var in bool
		return s.Query(ctx, "postgres", &in, "SELECT pg_is_in_recovery()") == nil && !in
	})
}

// Timeline returns the current timeline of a primary.
func (s *Server) Timeline() fsm.Timeline {
	s.T.Helper()
	var tl int
	s.Get("postgres", &tl, "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int")
	return fsm.Timeline(tl)
}

// Query runs a query in a new session and scans its single value.
func (s *Server) Query(ctx context.Context, database string, into any, sql string, args ...any) error {
	c, err := s.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	return c.QueryRow(ctx, sql, args...).Scan(into)
}

// Get runs a query in a new session and scans its single value. It fails the test on an error.
func (s *Server) Get(database string, into any, sql string, args ...any) {
	s.T.Helper()
	require.NoError(s.T, s.Query(s.T.Context(), database, into, sql, args...), sql)
}

// Exec runs statements in one new session. It fails the test on an error.
func (s *Server) Exec(database string, statements ...string) {
	s.T.Helper()
	c, err := s.Connect(s.T.Context(), database)
	require.NoError(s.T, err)
	defer func() { _ = c.Close(context.Background()) }()
	for _, sql := range statements {
		_, err := c.Exec(s.T.Context(), sql)
		require.NoError(s.T, err, sql)
	}
}

// NodeAddresses returns the addresses in the server's pg_dist_node, by nodeid.
func (s *Server) NodeAddresses() map[int]string {
	s.T.Helper()
	c := s.Session(AppDB)
	a, err := metadata.Observe(s.T.Context(), c)
	_ = c.Close(s.T.Context())
	require.NoError(s.T, err)
	out := map[int]string{}
	for _, r := range a.Rows {
		out[r.NodeID] = r.Addr.String()
	}
	return out
}

// Follow restarts a cleanly stopped primary as a standby of the given primary. The server finds the password in its
// environment.
func (s *Server) Follow(primary *Server) {
	s.T.Helper()
	require.NoError(s.T, os.WriteFile(filepath.Join(s.Data(), "standby.signal"), nil, 0o644))
	s.Append("postgresql.auto.conf",
		fmt.Sprintf("primary_conninfo = 'host=%s port=%d user=%s'", primary.Addr.Host, primary.Addr.Port, Superuser))
	s.Start()
}

// CountRowsAndPrepared counts the visible rows of the table held, and the server's prepared transactions.
func (s *Server) CountRowsAndPrepared() (rows, prepared int) {
	s.T.Helper()
	s.Get(AppDB, &rows, "SELECT count(*) FROM held")
	s.Get(AppDB, &prepared, "SELECT count(*) FROM pg_prepared_xacts")
	return rows, prepared
}

// OpenSecondarySession opens a session that reads from standbys only.
func (s *Server) OpenSecondarySession() *pgx.Conn {
	s.T.Helper()
	cfg, err := pgx.ParseConfig(fmt.Sprintf("host=%s port=%d sslmode=disable", s.Addr.Host, s.Addr.Port))
	require.NoError(s.T, err)
	cfg.User, cfg.Password, cfg.Database = Superuser, Password, AppDB
	cfg.RuntimeParams["citus.use_secondary_nodes"] = "always"
	c, err := pgx.ConnectConfig(s.T.Context(), cfg)
	require.NoError(s.T, err)
	s.T.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

// PoolInfo returns the server's pg_dist_poolinfo, by nodeid.
func (s *Server) PoolInfo(database string) map[int]string {
	s.T.Helper()
	c := s.Session(database)
	a, err := metadata.Observe(s.T.Context(), c)
	_ = c.Close(s.T.Context())
	require.NoError(s.T, err)
	return a.Pool
}
