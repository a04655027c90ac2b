package pgmanager_test

import (
	"net"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/test/harness/pgtest"
)

func TestFaultSigns(t *testing.T) {
	p := pgtest.Primary(t)
	read := func() string { return p.ClientProbe.ReadFaultSigns(p.Ctx()) }
	if p.Host.Tools().Version.Major() < 15 {
		require.Empty(t, read())
		return
	}
	awaitCalm := func() (signs string) {
		t.Helper()
		p.Eventually("the signs stay the same", func(pgmanager.Observation) bool {
			previous := signs
			signs = read()
			return signs != "" && signs == previous
		})
		return signs
	}
	for _, cause := range []string{
		"SELECT pg_reload_conf()", "ALTER DATABASE template1 CONNECTION LIMIT 7", "CREATE ROLE app", "BEGIN; ROLLBACK",
	} {
		before := awaitCalm()
		c, err := p.Sessions.Connect(p.Ctx())
		require.NoError(t, err)
		_, err = c.Exec(p.Ctx(), cause)
		require.NoError(t, err)
		require.NoError(t, c.Close(p.Ctx()))
		p.Eventually(cause+" is a sign", func(pgmanager.Observation) bool { return read() != before })
	}

	c, err := p.Sessions.Connect(p.Ctx())
	require.NoError(t, err)
	defer c.Close(p.Ctx())
	awaitCalm()
	silent, err := net.Dial(c.PgConn().Conn().RemoteAddr().Network(), c.PgConn().Conn().RemoteAddr().String())
	require.NoError(t, err)
	p.Eventually("a hang before the authentication is a sign", func(pgmanager.Observation) bool { return read() == "" })
	require.NoError(t, silent.Close())

	awaitCalm()
	var delayed sync.WaitGroup
	delay := func(cfg *pgx.ConnConfig) { cfg.RuntimeParams["post_auth_delay"] = "4" }
	delayed.Go(func() {
		if late, err := p.Sessions.Connect(p.Ctx(), delay); err == nil {
			_ = late.Close(p.Ctx())
		}
	})
	p.Eventually("a hang after the authentication is a sign", func(pgmanager.Observation) bool { return read() == "" })
	delayed.Wait()

	awaitCalm()
	p.Host.Citus = true
	slow := c.PgConn().Exec(p.Ctx(), "SELECT pg_sleep(3)")
	p.Eventually("a slow statement is a sign with Citus", func(pgmanager.Observation) bool { return read() == "" })
	require.NoError(t, slow.Close())
	p.Host.Citus = false

	awaitCalm()
	_, err = c.Exec(p.Ctx(), "BEGIN; LOCK pg_auth_members")
	require.NoError(t, err)
	require.Empty(t, read(), "a lock on a catalog")
}
