package pgmanager_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgtest"
)

func TestOnlyWorkingLockHoldersRemain(t *testing.T) {
	n := pgtest.Primary(t)
	connect := func(sql string) *pgx.Conn {
		c, err := n.Sessions.Connect(n.Ctx())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.PgConn().Conn().Close() })
		_, err = c.Exec(n.Ctx(), "SET application_name = app; "+sql)
		require.NoError(t, err)
		return c
	}
	connect("SELECT pg_advisory_lock(1)") // The leader of a job queue stays idle.
	migration := connect("SELECT pg_advisory_lock(2), pg_advisory_lock(3); BEGIN")

	holders, err := n.Server.AwaitLockHolders(n.Ctx(), 2*time.Second)
	require.NoError(t, err)
	require.Len(t, holders, 1)
	require.EqualValues(t, migration.PgConn().PID(), holders[0].PID)

	migration.PgConn().Exec(n.Ctx(), "SELECT pg_sleep(1); SELECT pg_advisory_unlock_all(); SELECT pg_sleep(600)")
	holders, err = n.Server.AwaitLockHolders(n.Ctx(), time.Hour)
	require.NoError(t, err)
	require.Empty(t, holders, "after the migration has released its locks")
}
