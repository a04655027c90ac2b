package citus_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/test/harness/citustest"
)

// TestCreateRestorePoint checks that no restore point is written after its deadline or while a distributed transaction
// is prepared, and that a failed attempt leaves no lock behind.
func TestCreateRestorePoint(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	point := func(within time.Duration) error {
		return f.Pool.CreateRestorePoint(t.Context(), f.Term, f.Wants(), "p", time.Now().Add(within), nil)
	}
	require.Error(t, point(-time.Second), "a restore point was written after its deadline")
	f.LeaveUnfinishedCommit(1)
	require.ErrorIs(t, point(time.Minute), citus.ErrUndecided, "with a prepared transaction")
	f.CheckNoPauseLocks("after a failed restore point")
	f.ReconcileUntilSynced()
	if rows, prepared := f.Servers[1].CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("the next round left %d rows and %d prepared transactions", rows, prepared)
	}
	require.NoError(t, point(time.Minute))
	for _, forged := range []string{"citus_9x", "citus_99_1_1_1", "citus_00_1_1_1"} {
		f.Servers[1].Exec(citustest.AppDB, "BEGIN", "PREPARE TRANSACTION '"+forged+"'")
		require.NoError(t, point(time.Minute), "with the prepared transaction %s, which no group recovers", forged)
		f.Servers[1].Exec(citustest.AppDB, "ROLLBACK PREPARED '"+forged+"'")
	}
	t.Run("a new session of the leader spares read-only sessions", func(t *testing.T) {
		reader, closeReader, err := f.Pool.Dialer.DialOnce(t.Context(), f.Want().PrimaryEndpoints()[0])
		require.NoError(t, err)
		defer closeReader()
		f.Pool.Close()
		f.ReconcileUntilSynced()
		require.NoError(t, reader.QueryRow(t.Context(), "SELECT 1").Scan(new(int)))
	})
}
