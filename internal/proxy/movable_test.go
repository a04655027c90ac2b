package proxy

import (
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
)

// TestServerLimitsLogin checks that authentication_timeout ends a stalled login, and not the lab's long StartupTimeout.
func TestServerLimitsLogin(t *testing.T) {
	l := startMoveLab(t, "")
	l.server.Append("postgresql.conf", "authentication_timeout = 3s")
	l.server.Stop(syscall.SIGINT)
	l.server.Start()
	conn, err := net.Dial("tcp", l.proxy.listeners[0].tcp.Addr().String())
	l.must(err)
	defer conn.Close()
	l.must(conn.SetDeadline(time.Now().Add(l.proxy.listeners[0].StartupTimeout * 3 / 4)))
	l.must(wire.Write(conn, &pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersionNumber, Parameters: map[string]string{"user": "app"},
	}))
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
