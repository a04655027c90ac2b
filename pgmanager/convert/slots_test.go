package convert

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/pgtest"
)

// In a Citus cluster, the upgrade's own pause has locked pg_dist_node, which blocks every statement of a new session in
// that database. A lock on pg_aggregate has the same effect on the queries of DrainSlots.
func TestDrainSlotsEndsThePause(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE app")
	pause, err := p.Sessions.ConnectToDatabase(p.Ctx(), "app")
	require.NoError(t, err)
	defer pgxutil.Close(pause)
	for _, sql := range []string{
		"CREATE PUBLICATION p", "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
		"BEGIN", "LOCK TABLE pg_aggregate",
	} {
		_, err := pause.Exec(p.Ctx(), sql)
		require.NoError(t, err)
	}
	c := &Converter{Host: p.Host, Sessions: p.Sessions}
	c.DrainSlots(p.Ctx(), nil)
	result := c.drained.Load()
	require.NoError(t, result.err)
	require.NoError(t, result.unread)
	require.Len(t, result.caughtUp, 1)
}
