package pgmanager_test

import (
	"testing"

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
	_, err = c.Exec(p.Ctx(), "BEGIN; LOCK pg_auth_members")
	require.NoError(t, err)
	require.Empty(t, read(), "a lock on a catalog")
}
