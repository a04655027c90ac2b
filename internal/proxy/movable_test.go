package proxy

import (
	"context"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
)

// stallLogin begins a login, and does not answer the server's request for a password.
func (l *moveLab) stallLogin() net.Conn {
	conn, err := net.Dial("tcp", l.proxy.listeners[0].tcp.Addr().String())
	l.must(err)
	l.t.Cleanup(func() { conn.Close() })
	l.must(wire.Write(conn, &pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersionNumber, Parameters: map[string]string{"user": "app"},
	}))
	return conn
}

// TestServerLimitsLogin checks that authentication_timeout ends a stalled login, and not the lab's long StartupTimeout.
func TestServerLimitsLogin(t *testing.T) {
	l := startMoveLab(t, "")
	l.server.Append("postgresql.conf", "authentication_timeout = 3s")
	l.server.Stop(syscall.SIGINT)
	l.server.Start()
	conn := l.stallLogin()
	l.must(conn.SetDeadline(time.Now().Add(l.proxy.listeners[0].StartupTimeout * 3 / 4)))
	got, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.NotEmpty(t, got)
	require.EqualValues(t, 'R', got[0])
}

func TestSlowLoginsAndErrorsRequestProbes(t *testing.T) {
	l := startMoveLab(t, "")
	conn := l.connect("")
	before := l.probeRequests.Load()
	_, err := conn.Exec(t.Context(), "SELECT 1").ReadAll()
	require.NoError(t, err)
	require.Equal(t, before, l.probeRequests.Load())
	_, err = conn.Exec(t.Context(), "SET statement_timeout = 10; SELECT pg_sleep(60)").ReadAll()
	require.Error(t, err)
	require.Equal(t, before+1, l.probeRequests.Load())

	l.runAsSuperuser("CREATE ROLE trusted LOGIN; CREATE ROLE legacy LOGIN PASSWORD 'secret'")
	for _, user := range []string{"trusted", "app", "legacy"} { // Each method waits in another step.
		before = l.probeRequests.Load()
		l.connect("post_auth_delay=2 user=" + user)
		require.Greater(t, l.probeRequests.Load(), before, user)
	}
}

// parkAndDrain holds the sessions as the Raft leader does once it has found no moment without slow transactions.
func (l *moveLab) parkAndDrain() HoldResult {
	l.beginOperation()
	result, err := l.proxy.Hold(l.t.Context(),
		HoldRequest{Action: Park, Operation: l.target.Operation, Limit: time.Minute, TransactionLimit: time.Minute})
	l.must(err)
	return result
}

func TestPauseWaitsForALoginThatTheServerDelays(t *testing.T) {
	l := startMoveLab(t, "")
	l.runAsSuperuser("CREATE DATABASE other")
	renaming := l.server.Session("postgres").PgConn()
	l.query(renaming, "BEGIN; ALTER DATABASE other RENAME TO renamed")
	answer := make(chan string, 1)
	go func() {
		if conn, err := l.tryConnect("dbname=other"); err != nil {
			answer <- err.Error()
		} else {
			answer <- l.query(conn, "SELECT 1")
		}
	}()
	l.server.Eventually("the login counts as busy", func(context.Context) bool { return l.hold(CountBusy).Busy == 1 })
	require.Empty(t, l.hold(Inspect).Unmovable)
	require.Equal(t, 1, l.parkAndDrain().Finishing)
	l.query(renaming, "ROLLBACK")
	l.server.Eventually("the session is parked", func(context.Context) bool { return l.hold(Park).Busy == 0 })
	l.switchOver()
	require.Equal(t, "1", <-answer)
}

func TestPauseIgnoresALoginThatItsClientStalls(t *testing.T) {
	l := startMoveLab(t, "")
	_, err := l.stallLogin().Read(make([]byte, 1))
	require.NoError(t, err)
	l.server.Eventually("the pause can begin", func(context.Context) bool { return l.parkAndDrain().Busy == 0 })
	l.hold(Release)
	require.Zero(t, l.hold(CountBusy).Busy)
}
