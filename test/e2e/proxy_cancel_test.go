package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

func TestProxyKeepsCancelFromWaitingCommit(t *testing.T) {
	t.Parallel()
	c := startMovingCluster(cluster.New(t), "n2")
	primary, standby := c.Nodes[0], c.Nodes[1]
	runCommand(c, primary, "config", "set", "strict=true", "--yes")
	const quiet = "SET client_min_messages = error"
	const procedure = "DO $$ BEGIN INSERT INTO writes VALUES (1); COMMIT; END $$"
	cancelled, timedOut := openShopSession(t, standby, quiet), openShopSession(t, standby, quiet)
	waitFor := func(event string) {
		waitQueryResult(c, primary, "app",
			"SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop' AND wait_event = '"+event+"'", 1)
	}
	cancelAt := func(event, sql, wantState string) {
		result := cancelled.PgConn().Exec(t.Context(), sql)
		waitFor(event)
		require.NoError(t, cancelled.PgConn().CancelRequest(t.Context()))
		err := result.Close()
		require.True(t, hasSQLState(err, wantState), "%s: got %v, want SQLSTATE %q", sql, err, wantState)
	}
	wantSQLState(t, timedOut, procedure, "")
	cancelAt("PgSleep", "DO $$ BEGIN PERFORM pg_sleep(180); EXCEPTION WHEN query_canceled THEN END $$", "")

	primary.FreezeSenders()
	cancelAt("PgSleep", "SELECT pg_sleep(180)", "57014")
	cancelAt("SyncRep", "INSERT INTO writes VALUES (2)", "08007")
	wantSQLState(t, timedOut, "SET statement_timeout = '1s'", "")
	result := timedOut.PgConn().Exec(t.Context(), procedure)
	waitQueryResult(c, primary, "app", "SELECT count(*) FROM writes WHERE id = 1", 2)
	require.NoError(t, timedOut.PgConn().CancelRequest(t.Context()))
	require.True(t, hasSQLState(result.Close(), "08007"), "the success was not withheld")
	waitFor("SyncRep")
	waitQueryResult(c, primary, "app", "SELECT count(*) FROM writes WHERE id = 2", 0)
}
