package pgmanager_test

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestEarlyCommitsAreDetectedAfterFalseStandbyHasLeft(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE ROLE cdc LOGIN REPLICATION PASSWORD 'secret'")
	standby := pgtest.Clone(t, n, pgtest.Epoch(1))
	name := pgformat.AppName(standby.Member(), pgtest.Epoch(1))
	n.SQL("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (" + name + ")'")
	n.SQL("SELECT pg_reload_conf()")
	n.SQL("CHECKPOINT")
	for pgtest.Value[int](n, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") == 0 {
		n.Must(n.Ctx().Err())
	}
	const nextID = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int8"
	before := pgtest.Value[int](n, nextID)
	for range 20 {
		areEarly, err := n.Server.DetectEarlyCommits(n.Ctx(), 1)
		require.NoError(t, err)
		require.False(t, areEarly)
	}
	require.Equal(t, before+20*pgmanager.TransactionsPerCommitTest, pgtest.Value[int](n, nextID))

	standby.Stop(syscall.SIGINT)
	login := fmt.Sprintf("host=%s port=%d dbname=postgres user=cdc password=secret", n.Host.Address, n.Host.Port)
	n.Must(pgtest.ConfirmFutureWAL(t, login, name).Close(n.Ctx()))
	n.Eventually("no walsender is left", func(o pgmanager.Observation) bool { return o.Reachable && o.Senders == nil })
	areEarly, err := n.Server.DetectEarlyCommits(n.Ctx(), 1)
	require.NoError(t, err)
	require.True(t, areEarly)
}
