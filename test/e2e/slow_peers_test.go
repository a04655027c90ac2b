package e2e

import (
	"context"
	"io"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestSlowPeersSurvive stalls three connections for a minute, with more data than their sockets can hold: pg_dump
// through the proxy and directly, and a COPY whose shard is locked on the worker.
func TestSlowPeersSurvive(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	t.Parallel()
	const rows, rowSize = 60_000, 1000
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coordinator := startMovingCluster(c).WaitPrimary(0)
	worker := c.Join(1, "w1")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password="+proxyPassword+"')",
		"SELECT create_distributed_table('writes', 'id', shard_count => 1)",
		"CREATE TABLE big AS SELECT repeat('x', 1000) FROM generate_series(1, 60000)", "GRANT ALL ON big TO shop")
	shard := query[string](t, coordinator, "SELECT 'writes_' || shardid FROM pg_dist_shard")
	blocker, err := worker.Connect(t.Context(), "app")
	require.NoError(t, err)
	defer blocker.Close(t.Context())
	wantSQLState(t, blocker, "SET citus.override_table_visibility = off; "+
		"SET citus.enable_manual_changes_to_shards = on; CREATE UNIQUE INDEX ON "+shard+" (id) WHERE id = 0", "")
	wantSQLState(t, blocker, "BEGIN; INSERT INTO "+shard+" VALUES (0)", "") // The COPY stops at its first row.

	loader, copied := openShopSession(t, coordinator, "SELECT 1"), make(chan error, 1)
	go func() {
		data := "0\t\n" + strings.Repeat("1\t"+strings.Repeat("x", rowSize)+"\n", rows)
		_, err := loader.PgConn().CopyFrom(t.Context(), strings.NewReader(data), "COPY writes FROM STDIN")
		copied <- err
	}()
	dumps := map[*exec.Cmd]io.Reader{}
	dsn := strings.TrimSpace(coordinator.CLI("dsn", "app").Out)
	for _, target := range []string{dsn, strings.TrimSpace(coordinator.CLI("dsn", "--direct", "app").Out)} {
		dump := exec.CommandContext(t.Context(), pgtest.Tools(t).Path("pg_dump"), "-t", "big",
			target+" user=shop password="+proxyPassword)
		dump.Stderr = t.Output()
		dumps[dump], _ = dump.StdoutPipe()
		require.NoError(t, dump.Start())
	}
	c.Eventually("all three are blocked", func() error {
		const waiting = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop' AND wait_event = "
		if query[int](t, coordinator, waiting+"'ClientWrite'") < 2 ||
			query[int](t, worker, waiting+"'transactionid'") < 1 {
			return errNotYet
		}
		return nil
	})
	time.Sleep(time.Minute) // This pause is the fault.

	wantSQLState(t, blocker, "ROLLBACK", "")
	require.NoError(t, <-copied, "COPY")
	for dump, output := range dumps {
		size, _ := io.Copy(io.Discard, output)
		err := dump.Wait()
		require.NoError(t, err, dump)
		require.True(t, size >= rows*rowSize, "%s: %+v", dump, size)
	}
}

// TestStandbyThatHoldsUpCommitsLeaves pauses the replay of all standbys. They keep flushing WAL and answering, but a
// session with remote_apply waits for them.
func TestStandbyThatHoldsUpCommitsLeaves(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t, longLease)
	primary := c.WaitPrimary(0)
	primary.Exec("app", "CREATE TABLE applied ()")
	for _, mode := range []string{"quorum", "on"} {
		setSettings(t, c, "--group", "0", "mode="+mode, "strict=false") // Otherwise the last standby stays.
		c.WaitHealthy()
		for _, n := range others(nodes, primary) {
			n.Exec("postgres", "SELECT pg_wal_replay_pause()")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		conn, err := primary.Connect(ctx, "app")
		require.NoError(t, err)
		began := time.Now()
		_, err = conn.Exec(ctx, "SET synchronous_commit = remote_apply; INSERT INTO applied DEFAULT VALUES")
		require.NoError(t, err, "mode %s", mode)
		logDuration(t, "the commit in mode "+mode, time.Since(began))
		_ = conn.Close(ctx)
		waitOutput(c, "for remote_apply, replayed", func() cluster.Result { return primary.CLI("history", "--all") })
		for _, n := range others(nodes, primary) {
			n.Exec("postgres", "SELECT pg_wal_replay_resume()")
		}
	}
	c.WaitHealthy()
}
