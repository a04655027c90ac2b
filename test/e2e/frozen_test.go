package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestFrozenWorker freezes a worker's host, which then accepts connections but never answers. A session that waits for
// the worker must get an error, and the group's shards must accept writes again.
func TestFrozenWorker(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	c := withWorkers(t)
	coordinator, old := c.WaitPrimary(0), c.WaitPrimary(2)
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "SET citus.shard_count = 4", "CREATE TABLE items (id int)",
		"SELECT create_distributed_table('items', 'id')")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	session, err := coordinator.Connect(ctx, "app")
	require.NoError(t, err)
	defer func() { _ = session.Close(ctx) }()
	const write = "UPDATE items SET id = id"
	_, err = session.Exec(ctx, "BEGIN; "+write)
	require.NoError(t, err)
	old.FreezeAll()
	defer old.PowerOff()
	_, err = session.Exec(ctx, write)
	require.Error(t, err, "the waiting session did not fail in time")
	require.NoError(t, ctx.Err())
	c.Eventually("the session's locks are released, and the new primary is used", func() error {
		_ = session.Close(ctx)
		next, err := coordinator.Connect(ctx, "app")
		if err == nil {
			session = next
			_, err = session.Exec(ctx, write)
		}
		return err
	})
}

// TestFrozenReceiverIsReplaced freezes the walreceiver of the only standby that can acknowledge a commit.
func TestFrozenReceiverIsReplaced(t *testing.T) {
	t.Parallel()
	c := startMovingCluster(cluster.New(t), "n2")
	primary, standby := c.Nodes[0], c.Nodes[1]
	runCommand(c, primary, "config", "set", "strict=true", "--yes")
	reader, err := standby.Connect(t.Context(), "postgres")
	require.NoError(t, err)
	standby.FreezeReceiver()
	primary.Exec("app", "INSERT INTO writes VALUES (1)")
	require.NoError(t, reader.Ping(t.Context()), "the standby was restarted")
}
