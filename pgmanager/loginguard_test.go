package pgmanager_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

// connectAs opens a session with the rights of a role, and runs a statement in it.
func connectAs(n *pgtest.Node, role, statement string) *pgx.Conn {
	c, err := n.Sessions.Connect(n.Ctx())
	n.Must(err)
	n.T.Cleanup(func() { pgxutil.Close(c) })
	_, err = c.Exec(n.Ctx(), "SET SESSION AUTHORIZATION "+role+"; SET lock_timeout = 0; "+statement)
	n.Must(err)
	return c
}

// logInAs is like connectAs, but the session belongs to the role from its login on. The password is the role's name.
func logInAs(n *pgtest.Node, role, statement string) *pgx.Conn {
	c, err := pgx.Connect(n.Ctx(), fmt.Sprintf("host=%s port=%d dbname=%s sslmode=disable user=%s password=%[4]s",
		n.Host.Address, n.Host.Port, host.MaintenanceDB, role))
	n.Must(err)
	n.T.Cleanup(func() { pgxutil.Close(c) })
	_, err = c.Exec(n.Ctx(), "SET default_transaction_read_only = off; "+statement)
	n.Must(err)
	return c
}

// probeUntil runs health checks, one after the other, until isDone returns true.
func probeUntil(n *pgtest.Node, what string, isDone func() bool) {
	n.T.Helper()
	ctx, cancel := context.WithCancel(n.Ctx())
	done := make(chan struct{})
	defer func() { cancel(); <-done }()
	go func() {
		defer close(done)
		for poll.Sleep(ctx, poll.Interval) {
			n.Monitor.Probe(ctx, true, func() {})
		}
	}()
	require.NoError(n.T, poll.Until(ctx, poll.Interval, func() (bool, error) { return isDone(), nil }), what)
}

func isTerminationReported(n *pgtest.Node, c *pgx.Conn) bool {
	found := n.Logins.Condition()
	return found.Args[0] == fmt.Sprint(c.PgConn().PID()) && found.Args[2] != ""
}

func TestLocksDoNotBlockLogins(t *testing.T) {
	n := pgtest.Primary(t, func(c *host.Config) { c.Parameters["max_prepared_transactions"] = "1" })
	n.SQL("CREATE ROLE guest LOGIN PASSWORD 'guest'")
	n.Observe()
	for _, catalog := range []string{"pg_class", "pg_database", "pg_db_role_setting", "pg_proc"} {
		reader, locker := connectAs(n, "guest", "BEGIN; SELECT FROM "+catalog), logInAs(n, "guest", "")
		failed := make(chan error)
		go func() {
			_, err := locker.Exec(n.Ctx(), "CREATE RULE r AS ON INSERT TO "+catalog+" DO NOTHING")
			failed <- err
		}()
		probeUntil(n, "terminated the locker of "+catalog, func() bool { return isTerminationReported(n, locker) })
		require.Equal(t, "57P01", pgxutil.State(<-failed))
		require.Contains(t, n.Logins.Condition().String(), "CREATE RULE")
		require.NoError(t, reader.Ping(n.Ctx()), "the reader must be spared")
		pgxutil.Close(reader)
	}

	hog := logInAs(n, "guest", "")
	_, err := hog.Exec(n.Ctx(), "SELECT count(pg_advisory_lock(i)) FROM generate_series(1, 1000000) i")
	require.Equal(t, "53200", pgxutil.State(err))
	probeUntil(n, "terminated the session with all locks", func() bool { return isTerminationReported(n, hog) })

	var pid int
	preparer := connectAs(n, "guest", "SELECT pg_advisory_lock(-i) FROM generate_series(1, 100) i")
	require.NoError(t, poll.Until(n.Ctx(), poll.Interval, func() (bool, error) {
		err := preparer.QueryRow(n.Ctx(), pgmanager.LargestLockerSQL).Scan(&pid, nil, nil)
		return errors.Is(err, pgx.ErrNoRows), nil
	}), "a session with few locks is blamed after the lock table was emptied")
	_, err = preparer.Exec(n.Ctx(), `BEGIN; SELECT pg_advisory_xact_lock(i) FROM generate_series(1,
		current_setting('max_locks_per_transaction')::int * current_setting('max_connections')::int) i;
		PREPARE TRANSACTION 'p'`)
	n.Must(err)
	n.Must(preparer.QueryRow(n.Ctx(), pgmanager.LargestLockerSQL).Scan(&pid, nil, nil))
	require.Zero(t, pid, "a session is blamed for the locks of a prepared transaction")

	holder := connectAs(n, n.Host.Superuser, "BEGIN; LOCK pg_authid")
	probeUntil(n, "named the holder", func() bool {
		return n.Logins.Condition().Args[0] == fmt.Sprint(holder.PgConn().PID()) &&
			n.Monitor.ReadActivity().IsWaitingForLock
	})
	_, err = holder.Exec(n.Ctx(), "COMMIT")
	require.NoError(t, err, "a session that may hold the lock must be spared")
}

func TestRefusedLockerThatDoesNotReadIsDisconnected(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE ROLE guest LOGIN PASSWORD 'guest'")
	n.Observe()
	locker := connectAs(n, "guest", "")
	locker.PgConn().Frontend().Send(&pgproto3.Query{
		String: `DO $$BEGIN EXECUTE 'CREATE RULE r AS ON INSERT TO pg_authid DO NOTHING --' ||
			repeat('x', 4000000); END$$`,
	})
	n.Must(locker.PgConn().Frontend().Flush())
	probeUntil(n, "disconnected the locker", func() bool { return isTerminationReported(n, locker) })
	require.False(t, n.Monitor.Probe(n.Ctx(), false, func() {}).Failed)
}

func TestLargestLockerIsSparedIfOthersFillTheTable(t *testing.T) {
	n := pgtest.Primary(t, func(c *host.Config) { c.Parameters["max_prepared_transactions"] = "1" })
	n.SQL("CREATE ROLE guest LOGIN PASSWORD 'guest'")
	n.Observe()
	dump := connectAs(n, n.Host.Superuser, `SELECT pg_advisory_lock(1, i) FROM generate_series(1,
		current_setting('max_locks_per_transaction')::int * current_setting('max_connections')::int) i`)
	var pid uint32
	var mayTerminate bool
	n.Must(dump.QueryRow(n.Ctx(), pgmanager.LargestLockerSQL).Scan(&pid, nil, &mayTerminate))
	require.True(t, mayTerminate)

	connectAs(n, "guest", "BEGIN; SELECT pg_advisory_xact_lock(2, i) FROM generate_series(1, 1000) i; "+
		"PREPARE TRANSACTION 'p'")
	n.Must(dump.QueryRow(n.Ctx(), pgmanager.LargestLockerSQL).Scan(&pid, nil, &mayTerminate))
	require.Equal(t, dump.PgConn().PID(), pid)
	require.False(t, mayTerminate)
}

func TestSessionThatLocksManyTablesIsSpared(t *testing.T) {
	n := pgtest.Primary(t, func(c *host.Config) { c.Parameters["max_locks_per_transaction"] = "10" })
	dump := connectAs(n, n.Host.Superuser, `BEGIN; DO $$BEGIN
		FOR i IN 1..10 * current_setting('max_connections')::int LOOP
			EXECUTE format('CREATE VIEW public.v%s AS SELECT', i);
		END LOOP; END$$`)
	var pid uint32
	var mayTerminate bool
	n.Must(dump.QueryRow(n.Ctx(), pgmanager.LargestLockerSQL).Scan(&pid, nil, &mayTerminate))
	require.Equal(t, dump.PgConn().PID(), pid)
	require.False(t, mayTerminate)
}

func TestSuperuserMayQueueForCatalog(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE ROLE dba LOGIN SUPERUSER PASSWORD 'dba'")
	n.Observe()
	require.False(t, n.Monitor.Probe(n.Ctx(), false, func() {}).Failed)
	reader, dba := logInAs(n, "dba", "BEGIN; SELECT FROM pg_authid"), logInAs(n, "dba", "")
	vacuumed := make(chan error)
	go func() {
		_, err := dba.Exec(n.Ctx(), "VACUUM FULL pg_authid")
		vacuumed <- err
	}()
	probeUntil(n, "named the session", func() bool {
		return n.Logins.Condition().Args[0] == fmt.Sprint(dba.PgConn().PID())
	})
	pgxutil.Close(reader)
	require.NoError(t, <-vacuumed)
}

func TestLockedViewsDoNotHideServerFromAgent(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE ROLE guest LOGIN PASSWORD 'guest'")
	n.SQL("SELECT pg_create_physical_replication_slot('s')")
	n.Observe()
	lockers := map[string]*pgx.Conn{}
	views := []string{"pg_stat_replication", "pg_stat_wal_receiver", "pg_replication_slots", "pg_settings"}
	for _, view := range views {
		connectAs(n, "guest", "BEGIN; SELECT FROM "+view)
		lockers[view] = logInAs(n, "guest", "")
		lockers[view].PgConn().Frontend().Send(
			&pgproto3.Query{String: "CREATE RULE r AS ON INSERT TO " + view + " DO NOTHING"})
		n.Must(lockers[view].PgConn().Frontend().Flush())
	}
	require.NoError(t, poll.Until(n.Ctx(), poll.Interval, func() (bool, error) {
		return pgtest.Value[int](n, "SELECT count(*) FROM pg_locks WHERE NOT granted") == len(lockers), nil
	}))
	for range 21 { // One of so many observations includes an audit.
		o := n.Monitor.Observe(n.Ctx())
		require.True(t, o.Reachable, o.Reason)
		require.Len(t, o.Slots, 1)
	}

	reader, read := connectAs(n, n.Host.Superuser, ""), make(chan error)
	go func() {
		_, err := reader.Exec(n.Ctx(), "SELECT FROM pg_replication_slots")
		read <- err
	}()
	probeUntil(n, "terminated the session that blocks Matriarch's work", func() bool {
		n.Monitor.Observe(n.Ctx())
		return isTerminationReported(n, lockers["pg_replication_slots"])
	})
	require.NoError(t, <-read)
}

func TestLoginWaitIsSeenWithoutMonitoringSession(t *testing.T) {
	n := pgtest.Primary(t)
	connectAs(n, n.Host.Superuser, "BEGIN; LOCK pg_authid")
	n.Sessions.Close()
	probeUntil(n, "saw the wait", func() bool { return n.Monitor.ReadActivity().IsWaitingForLock })
	require.Equal(t, fsm.Condition{}, n.Logins.Condition())
}

func TestUnauthenticatedClientsDoNotKeepAllWALSenders(t *testing.T) {
	n := pgtest.Primary(t)
	// beginLogin asks for a walsender, and reports whether the server then waits for the password.
	beginLogin := func() bool {
		c, err := net.Dial("tcp", net.JoinHostPort(n.Host.Address, strconv.Itoa(n.Host.Port)))
		n.Must(err)
		t.Cleanup(func() { _ = c.Close() })
		client := pgproto3.NewFrontend(c, c)
		client.Send(&pgproto3.StartupMessage{
			ProtocolVersion: pgproto3.ProtocolVersion30,
			Parameters:      map[string]string{"user": n.Host.ReplicationUser, "replication": "true"},
		})
		n.Must(client.Flush())
		answer, err := client.Receive()
		n.Must(err)
		_, isAsked := answer.(*pgproto3.AuthenticationSASL)
		return isAsked
	}
	for range pgtest.Value[int](n, "SELECT current_setting('max_wal_senders')::int") {
		require.True(t, beginLogin())
	}
	require.False(t, beginLogin())
	n.Eventually("has a free walsender", func(o pgmanager.Observation) bool {
		n.Logins.MakeRoomForStandbys(n.Ctx(), o)
		return beginLogin()
	})
}
