package citustest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/test/harness/pgserver"
)

const (
	Superuser = "boss"
	Password  = `s3:c'r\et`
	AppDB     = "app"
)

// Server is one PostgreSQL. Every process of it is gone when the test ends.
type Server struct {
	*pgserver.Server
	Addr plan.Addr
}

func NewServer(t testing.TB) *Server {
	t.Helper()
	s := pgserver.New(t, pgserver.Login{User: Superuser, Password: Password})
	return &Server{s, plan.Addr{Host: s.IP, Port: s.Port}}
}

// Create makes an empty server with Citus in front of its libraries, and starts it.
func (s *Server) Create(settings ...string) *Server {
	s.T.Helper()
	s.Copy(func(s *pgserver.Server) {
		s.Append("pg_hba.conf", "host all all 127.0.0.0/8 scram-sha-256", "host replication all 127.0.0.0/8 scram-sha-256")
		s.Append("postgresql.conf", "shared_preload_libraries = 'citus'", "unix_socket_directories = ''", "fsync = off", "wal_level = logical",
			"max_connections = 60", "max_prepared_transactions = 120", "max_worker_processes = 20", "shared_buffers = 16MB",
			"citus.node_conninfo = 'sslmode=prefer'", "citus.metadata_sync_retry_interval = '500ms'", "citus.recover_2pc_interval = -1",
			"citus.node_connection_timeout = '30s'", "citus.metadata_sync_interval = '5s'",
			"wal_retrieve_retry_interval = '100ms'", "log_statement = 'all'")
	})
	s.Append("postgresql.conf", settings...)
	s.Start()
	return s
}

// Standby clones the server and streams from it.
func (s *Server) Standby() *Server {
	s.T.Helper()
	b := NewServer(s.T)
	b.CloneOf(s.Server)
	return b
}

// CaughtUp waits until a standby has replayed everything. It looks from database postgres: a session in AppDB would start the
// maintenance daemon there, which goes to work by itself at the promotion.
func (s *Server) CaughtUp(standby *Server) {
	s.T.Helper()
	var lsn string
	s.Get(AppDB, &lsn, "SELECT pg_current_wal_flush_lsn()::text")
	standby.Eventually("has replayed "+lsn, func(ctx context.Context) bool {
		var ok bool
		return standby.Query(ctx, "postgres", &ok, "SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn", lsn) == nil && ok
	})
}

// Promote promotes a standby. It looks from database postgres, to leave the first session in AppDB to the leader.
func (s *Server) Promote() {
	s.T.Helper()
	s.Exec("postgres", "SELECT pg_promote(false)")
	s.Eventually("is promoted", func(ctx context.Context) bool {
		var in bool
		return s.Query(ctx, "postgres", &in, "SELECT pg_is_in_recovery()") == nil && !in
	})
}

func (s *Server) Timeline() fsm.Timeline {
	s.T.Helper()
	var tl int
	s.Get("postgres", &tl, "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int")
	return fsm.Timeline(tl)
}

func (s *Server) Query(ctx context.Context, database string, into any, sql string, args ...any) error {
	c, err := s.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	return c.QueryRow(ctx, sql, args...).Scan(into)
}

func (s *Server) Get(database string, into any, sql string, args ...any) {
	s.T.Helper()
	if err := s.Query(s.T.Context(), database, into, sql, args...); err != nil {
		s.T.Fatalf("%s: %v", sql, err)
	}
}

func (s *Server) Exec(database string, statements ...string) {
	s.T.Helper()
	c, err := s.Connect(s.T.Context(), database)
	if err != nil {
		s.T.Fatal(err)
	}
	defer func() { _ = c.Close(context.Background()) }()
	for _, sql := range statements {
		if _, err := c.Exec(s.T.Context(), sql); err != nil {
			s.T.Fatalf("%s: %v", sql, err)
		}
	}
}

// Rows is what the server's copy says, nodeid to address.
func (s *Server) Rows() map[int]string {
	s.T.Helper()
	c := s.Session(AppDB)
	a, err := metadata.Observe(s.T.Context(), c)
	_ = c.Close(s.T.Context())
	if err != nil {
		s.T.Fatal(err)
	}
	out := map[int]string{}
	for _, r := range a.Rows {
		out[r.NodeID] = r.Addr.String()
	}
	return out
}

// Follow makes a cleanly stopped primary the standby of its successor. The password is in its environment.
func (s *Server) Follow(primary *Server) {
	s.T.Helper()
	if err := os.WriteFile(filepath.Join(s.Data(), "standby.signal"), nil, 0o644); err != nil {
		s.T.Fatal(err)
	}
	s.Append("postgresql.auto.conf", fmt.Sprintf("primary_conninfo = 'host=%s port=%d user=%s'", primary.Addr.Host, primary.Addr.Port, Superuser))
	s.Start()
}

func (s *Server) Held() (rows, prepared int) {
	s.T.Helper()
	s.Get(AppDB, &rows, "SELECT count(*) FROM held")
	s.Get(AppDB, &prepared, "SELECT count(*) FROM pg_prepared_xacts")
	return rows, prepared
}

// Reader opens a session that reads from standbys only.
func (s *Server) Reader() *pgx.Conn {
	s.T.Helper()
	cfg, err := pgx.ParseConfig(fmt.Sprintf("host=%s port=%d sslmode=disable", s.Addr.Host, s.Addr.Port))
	if err != nil {
		s.T.Fatal(err)
	}
	cfg.User, cfg.Password, cfg.Database = Superuser, Password, AppDB
	cfg.RuntimeParams["citus.use_secondary_nodes"] = "always"
	c, err := pgx.ConnectConfig(s.T.Context(), cfg)
	if err != nil {
		s.T.Fatal(err)
	}
	s.T.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func (s *Server) Pools(database string) map[int]string {
	s.T.Helper()
	c := s.Session(database)
	a, err := metadata.Observe(s.T.Context(), c)
	_ = c.Close(s.T.Context())
	if err != nil {
		s.T.Fatal(err)
	}
	return a.Pool
}
