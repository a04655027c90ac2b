package citus_test

import (
	"errors"
	"testing"
	"time"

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
	if err := point(-time.Second); err == nil {
		t.Error("a restore point was written after its deadline")
	}
	f.LeaveUnfinishedCommit(1)
	if err := point(time.Minute); !errors.Is(err, citus.ErrUndecided) {
		t.Errorf("with a prepared transaction: %v", err)
	}
	f.CheckNoPauseLocks("after a failed restore point")
	f.ReconcileUntilSynced()
	if rows, prepared := f.Servers[1].CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("the next round left %d rows and %d prepared transactions", rows, prepared)
	}
	if err := point(time.Minute); err != nil {
		t.Error(err)
	}
	for _, forged := range []string{"citus_9x", "citus_99_1_1_1", "citus_00_1_1_1"} {
		f.Servers[1].Exec(citustest.AppDB, "BEGIN", "PREPARE TRANSACTION '"+forged+"'")
		if err := point(time.Minute); err != nil {
			t.Errorf("with the prepared transaction %s, which no group recovers: %v", forged, err)
		}
		f.Servers[1].Exec(citustest.AppDB, "ROLLBACK PREPARED '"+forged+"'")
	}
	t.Run("a new session of the leader spares read-only sessions", func(t *testing.T) {
		reader, closeReader, err := f.Pool.Dialer.DialOnce(t.Context(), f.Want().PrimaryEndpoints()[0])
		if err != nil {
			t.Fatal(err)
		}
		defer closeReader()
		f.Pool.Close()
		f.ReconcileUntilSynced()
		if err := reader.QueryRow(t.Context(), "SELECT 1").Scan(new(int)); err != nil {
			t.Error(err)
		}
	})
}
