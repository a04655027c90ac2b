package session

import (
	"bufio"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
	"matriarch/test/harness/pgserver"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

func TestUnreadableGuessIsNoObstacle(t *testing.T) {
	s := pgserver.New(t, pgserver.Login{User: "postgres", Password: "secret"})
	s.Copy(func(*pgserver.Server) {})
	s.Append("postgresql.conf", "unix_socket_directories = ''")
	s.Start()
	conn := s.Session("postgres").PgConn()
	require.NoError(t, conn.Exec(t.Context(), "SET ROLE pg_signal_backend; SET a.b = 1; SET e.f = ''").Close())
	b := backend{in: bufio.NewReader(conn.Conn()), out: conn.Conn(), onAsync: func(wire.Message) error { return nil }}
	names, err := confirmGuesses(b, []string{"a.b", "data_directory", "c.d", "hba_file", "e.f"})
	require.NoError(t, err)
	require.Equal(t, []string{"a.b", "e.f"}, names)
}
