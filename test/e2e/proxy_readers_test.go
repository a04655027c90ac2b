package e2e

import (
	"context"
	"fmt"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestReadersAlwaysHaveServer follows readers of the primary's proxy while the only standby stops and returns.
func TestReadersAlwaysHaveServer(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := startMovingCluster(cluster.New(t), "n2")
	setSettings(t, c, "pause_lock_timeout=30s")
	primary, standby := c.Nodes[0], c.Nodes[1]
	url := fmt.Sprintf("postgresql://shop:%s@%s/app?sslmode=require", proxyPassword, primary.ToStandby())
	connectTo := func(want *cluster.Node) (conn *pgx.Conn) {
		c.Eventually("a new reader reaches "+want.Name, func() (err error) {
			conn, err = pgx.Connect(t.Context(), url)
			if err != nil {
				return err
			}
			var ip string
			err = conn.QueryRow(t.Context(), "SELECT host(inet_server_addr())").Scan(&ip)
			if err != nil || ip != want.IP {
				_ = conn.Close(t.Context())
				return fmt.Errorf("reached %q: %w", ip, err)
			}
			return nil
		})
		t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(t.Context())) })
		return conn
	}
	wantDismissal := func(conn *pgx.Conn) {
		t.Helper()
		_, err := conn.WaitForNotification(t.Context())
		require.True(t, hasSQLState(err, "57P01"), err)
	}
	require.Contains(t, runCommand(c, primary, "dsn", "--standby", "--format", "jdbc").Out, standby.ToStandby())

	idle, inTransaction := connectTo(standby), connectTo(standby)
	wantSQLState(t, inTransaction, "BEGIN", "")
	standby.Signal(cluster.Agent, syscall.SIGINT)
	wantDismissal(idle)
	onPrimary := connectTo(primary)
	wantSQLState(t, inTransaction, "SELECT pg_sleep(1); COMMIT", "")
	require.Zero(t, standby.WaitExit())

	wantSQLState(t, onPrimary, "BEGIN", "")
	standby.Start()
	connectTo(standby)
	wantSQLState(t, onPrimary, "SELECT pg_sleep(2); COMMIT", "")
	wantDismissal(onPrimary)
}
