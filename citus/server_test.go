package citus

import (
	"context"
	"os"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/pgserver"
)

const (
	superuser = "boss"
	password  = `s3:c'r\et`
	appDB     = "app"
)

// server is one PostgreSQL. Every process of it is gone when the test ends.
type server struct {
	*pgserver.Server
	addr Addr
}

func newServer(t testing.TB) *server {
	t.Helper()
	s := pgserver.New(t, pgserver.Login{User: superuser, Password: password})
	return &server{s, Addr{Host: s.IP, Port: s.Port}}
}

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

// create makes an empty server with Citus in front of its libraries, and starts it.
func (s *server) create(settings ...string) *server {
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

// standby clones the server and streams from it.
func (s *server) standby() *server {
	s.T.Helper()
	b := newServer(s.T)
	b.CloneOf(s.Server)
	return b
}

// caughtUp waits until a standby has replayed everything. It looks from database postgres: a session in appDB would start the
// maintenance daemon there, which goes to work by itself at the promotion.
func (s *server) caughtUp(standby *server) {
	s.T.Helper()
	var lsn string
	s.Get(appDB, &lsn, "SELECT pg_current_wal_flush_lsn()::text")
	standby.Eventually("has replayed "+lsn, func(ctx context.Context) bool {
		var ok bool
		return standby.Query(ctx, "postgres", &ok, "SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn", lsn) == nil && ok
	})
}

// promote promotes a standby. It looks from database postgres, to leave the first session in appDB to the leader.
func (s *server) promote() {
	s.T.Helper()
	s.Exec("postgres", "SELECT pg_promote(false)")
	s.Eventually("is promoted", func(ctx context.Context) bool {
		var in bool
		return s.Query(ctx, "postgres", &in, "SELECT pg_is_in_recovery()") == nil && !in
	})
}

func (s *server) timeline() fsm.Timeline {
	s.T.Helper()
	var tl int
	s.Get("postgres", &tl, "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int")
	return fsm.Timeline(tl)
}

func (s *server) Query(ctx context.Context, database string, into any, sql string, args ...any) error {
	c, err := s.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	return c.QueryRow(ctx, sql, args...).Scan(into)
}

func (s *server) Get(database string, into any, sql string, args ...any) {
	s.T.Helper()
	if err := s.Query(s.T.Context(), database, into, sql, args...); err != nil {
		s.T.Fatalf("%s: %v", sql, err)
	}
}

func (s *server) Exec(database string, statements ...string) {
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

// rows is what the server's copy says, nodeid to address.
func (s *server) rows() map[int]string {
	s.T.Helper()
	c := s.Session(appDB)
	a, err := Observe(s.T.Context(), c)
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

// Families of tests of which each run plays some.
var (
	pauses     = []string{"TestPauseOfWorkerSwitchover", "TestPauseOfCoordinatorSwitchover", "TestPauseSwapsRows", "TestPauseOfTwoDatabases", "TestPauseWithSilentNode", "TestPauseIn"}
	silences   = []string{"TestSilentWorkerHoldsNobodyUp", "TestDeadWorkerDoesNotBlockOthers", "TestIdleWriterDoesNotHoldFailover", "TestWhoHoldsTheRowsUp", "TestAddressWithoutDaemon"}
	changes    = []string{"TestHandEditIsRepaired", "TestPromotedCoordinatorCarriesNoOldRows", "TestWorkerFailover", "TestSecondaries", "TestDeposedConductorWritesNothing", "TestNewConductorEndsOlderSessions", "TestNewPrimaryIsToldOfAtOnce", "TestAhead", "TestStageInVain", "TestAheadLocksShardsFirst", "TestStuckSessionDelaysNoAddress"}
	members    = []string{"TestDrain", "TestRemoveGroup", "TestNewGroup", "TestRegister", "TestTwoDatabases", "TestDroppedDatabaseStaysAway", "TestDatabaseFoundIsNoted", "TestOwnersWithoutAWay", "TestTryPools"}
	recoveries = []string{"TestRecovery", "TestRecoveryIsTakenBack", "TestRecoveryWaitsWhileARowLeadsToAStandby", "TestUnguardedRecoveryLosesAcknowledgedRows", "TestRecoveryWithoutOneGroup", "TestPreparedIsTold"}
)
