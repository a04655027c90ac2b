package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestWorkersExchangeAddresses creates a table as early as a coordinator allows that has returned with outdated rows.
// The table's shards must be in the groups for which they are recorded.
func TestWorkersExchangeAddresses(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coordinator, a, b := c.Bootstrap("c1"), c.Join(1, "a1")[0], c.Join(2, "b1")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)

	exchangeAddresses(t, a, b, coordinator)
	a.Start()
	b.Start()
	c.WaitPrimary(1)
	c.WaitPrimary(2)
	coordinator.Start()
	c.Catch("the table is created", func() bool {
		conn, err := coordinator.Connect(t.Context(), "app")
		if err != nil {
			return false
		}
		defer conn.Close(t.Context())
		_, err = conn.Exec(t.Context(),
			"CREATE TABLE fresh (id int); SELECT create_distributed_table('fresh', 'id', shard_count => 2)")
		return err == nil
	})
	waitMetadataInSync(c, coordinator)
	coordinator.Exec("app", "INSERT INTO fresh SELECT generate_series(1, 100)")
	require.Equal(t, 100, query[int](t, coordinator, "SELECT count(*) FROM fresh"))
	c.Eventually("the former addresses are settled", func() error {
		if c.GroupState(1).HasUnsettledAddresses() || c.GroupState(2).HasUnsettledAddresses() {
			return errNotYet
		}
		return nil
	})

	// This time, the coordinator keeps running, and a prepared transaction keeps another worker's rows outdated.
	locked := c.Join(3, "d1")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)
	locked.Exec("app", "BEGIN; LOCK pg_dist_node IN SHARE MODE; PREPARE TRANSACTION 'migration'")
	exchangeAddresses(t, a, b)
	a.Start()
	b.Start()
	c.WaitPrimary(1)
	c.WaitPrimary(2)
	locked.Exec("app", "ROLLBACK PREPARED 'migration'")
	c.WaitHealthy()
	waitMetadataInSync(c, coordinator)
	require.Equal(t, 100, query[int](t, coordinator, "SELECT count(*) FROM fresh"))
}

// exchangeAddresses stops all the given nodes, and gives a and b each other's address.
func exchangeAddresses(t *testing.T, a, b *cluster.Node, others ...*cluster.Node) {
	t.Helper()
	for _, n := range append(others, a, b) {
		n.Interrupt()
	}
	a.IP, b.IP = b.IP, a.IP
	for n, other := range map[*cluster.Node]*cluster.Node{a: b, b: a} {
		text, err := os.ReadFile(n.Config())
		require.NoError(t, err)
		edited := strings.ReplaceAll(string(text), other.IP, n.IP)
		if !strings.Contains(edited, "\npeers:") {
			edited += fmt.Sprintf("peers: [%q]\n", other.Peer())
		}
		require.NoError(t, os.WriteFile(n.Config(), []byte(edited), 0o600))
		n.Move(n.IP)
	}
}
