package pgmanager_test

import (
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestCommitsAreConfirmedOnlyWhenReplicated(t *testing.T) {
	n := pgtest.Primary(t)
	commits := pgmanager.NewCommits(n.Sessions)
	const prefix = "citus_0_1_"
	require.NoError(t, commits.AwaitReplication(n.Ctx(), prefix, false), "no standby is required")

	standby := pgtest.Clone(t, n, pgtest.Epoch(1))
	n.SQL("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (" +
		pgformat.AppName(standby.Member(), pgtest.Epoch(1)) + ")'")
	n.SQL("SELECT pg_reload_conf()")
	n.SQL("CHECKPOINT")
	for pgtest.Value[int](n, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") == 0 {
		n.Must(n.Ctx().Err())
	}
	require.NoError(t, commits.AwaitReplication(n.Ctx(), prefix, false))
	require.NoError(t, pgmanager.NewCommits(standby.Sessions).AwaitReplication(n.Ctx(), prefix, true))
	require.Error(t, pgmanager.NewCommits(standby.Sessions).AwaitReplication(n.Ctx(), prefix, false))

	standby.Stop(syscall.SIGINT)
	client, err := n.Sessions.Connect(n.Ctx())
	require.NoError(t, err)
	defer client.PgConn().Conn().Close()
	client.PgConn().Exec(n.Ctx(), "SET synchronous_commit = on; CREATE TABLE public.orders ()")
	for state := (pgmanager.CommitState{}); state.AwaitingStandby[client.PgConn().PID()] == ""; {
		state, err = commits.ReadState(n.Ctx())
		require.NoError(t, err)
	}
	require.ErrorContains(t, commits.AwaitReplication(n.Ctx(), prefix, false), "no progress")

	for _, c := range []struct {
		sql      string
		isHidden bool
	}{
		{"ALTER ROLE ALL SET client_min_messages = warning", false},
		{"ALTER DATABASE postgres SET client_min_messages = 'ERROR'", true},
		{"ALTER DATABASE postgres RESET ALL", false},
		{"ALTER SYSTEM SET client_min_messages = error", true},
	} {
		n.SQL(c.sql)
		hiding, err := commits.ListHidingWarnings(n.Ctx())
		require.NoError(t, err)
		require.Equal(t, c.isHidden, slices.Contains(hiding, client.PgConn().PID()), c.sql)
	}
}

func TestNewestCommitRecordOfEachGroupIsListed(t *testing.T) {
	n := pgtest.Primary(t)
	commits := pgmanager.NewCommits(n.Sessions)
	expect := func(want map[fsm.GroupID]string) {
		t.Helper()
		records, err := commits.ListNewestRecords(n.Ctx(), "postgres", "citus_0_1_")
		require.NoError(t, err)
		require.Equal(t, want, records)
	}
	expect(nil)
	n.SQL(`CREATE TABLE public.pg_dist_transaction (groupid int, gid text);
		SET LOCAL allow_system_table_mods = on; ALTER TABLE public.pg_dist_transaction SET SCHEMA pg_catalog`)
	expect(nil)
	n.SQL("INSERT INTO pg_dist_transaction VALUES (1, 'citus_0_1_9_0'), (2, 'citus_0_1_9_1')")
	n.SQL("INSERT INTO pg_dist_transaction VALUES (1, 'citus_0_1_2_0'), (3, 'citus_0_11_3_0')")
	expect(map[fsm.GroupID]string{1: "citus_0_1_2_0", 2: "citus_0_1_9_1"})
}
