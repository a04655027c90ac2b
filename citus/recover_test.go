package citus_test

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgserver"
)

func TestRecovery(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.LeaveUnfinishedCommit(1)
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[1] = b
	f.ReconcileUntilSynced()
	f.ReconcileUntilSynced() // The new primary triggers a recovery, once the rows are correct.
	if rows, prepared := b.CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// TestRecoveryWithoutOneGroup checks that a group without a primary does not delay the recovery of other groups'
// prepared transactions. That group's row points to a standby, which lists no prepared transaction. Its commit record
// must survive nevertheless.
func TestRecoveryWithoutOneGroup(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.LeaveUnfinishedCommit(1)
	b := f.LeaveUnfinishedCommit(2)
	f.PointRowAtStandby(2, b)
	f.Servers[2].Kill()
	f.Servers[2] = nil
	for end := time.Now().Add(citustest.Timeout); time.Now().Before(end); {
		_, _ = f.Reconcile()
		if _, prepared := f.Servers[1].CountRowsAndPrepared(); prepared == 0 {
			break
		}
	}
	if rows, prepared := f.Servers[1].CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("group 1 has %d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
	if n := f.CountCommitRecords(); n != 1 {
		t.Fatalf("%d records of acknowledged commits, want that of group 2", n)
	}
	var active int
	f.Servers[0].Get(citustest.AppDB, &active, "SELECT count(*) FROM pg_dist_node WHERE isactive")
	if active != 3 {
		t.Errorf("%d active rows, want 3", active)
	}
	b.Promote()
	f.Servers[2] = b
	f.ReconcileUntilSynced()
	f.ReconcileUntilSynced()
	if rows, prepared := b.CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("group 2 has %d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// TestRecoveryWaitsWhileRowPointsToStandby checks that the commit record and the committed rows survive any number of
// rounds while pg_dist_node points to a server in recovery.
func TestRecoveryWaitsWhileRowPointsToStandby(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.LeaveUnfinishedCommit(1)
	f.PointRowAtStandby(1, b)
	f.Servers[1].Kill()
	f.Servers[1] = nil
	for range 5 {
		want := f.Want()
		want.Recover = true
		_, _ = f.Pool.Reconcile(t.Context(), f.Term, want)
		want.Primaries[1] = plan.Primary{Addr: b.Addr, Timeline: 2} // The standby has the lease but is not promoted.
		_, _ = f.Pool.Reconcile(t.Context(), f.Term, want)
	}
	if f.CountCommitRecords() != 1 {
		t.Fatal("the record of an acknowledged commit is gone")
	}
	b.Promote()
	f.Servers[1] = b
	f.ReconcileUntilSynced()
	f.ReconcileUntilSynced()
	if rows, prepared := b.CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// TestRecoveryRollsBackIfPrimaryIsDemoted restarts a primary as a standby between its verification and the recovery of
// prepared transactions. It checks that the second verification rolls the recovery back.
func TestRecoveryRollsBackIfPrimaryIsDemoted(t *testing.T) {
	full.Only(t)
	t.Parallel()
	// A broken cached connection would make the recovery fail earlier.
	f := citustest.NewCluster(t, 1, "citus.max_cached_conns_per_worker = 0")
	b := f.LeaveUnfinishedCommit(1)
	old := f.Servers[1]
	want := f.Want()
	want.Recover = true
	f.Pool.BeforeRecovery = func(context.Context) {
		f.Pool.BeforeRecovery = nil
		old.Stop(syscall.SIGINT)
		if err := os.WriteFile(filepath.Join(old.Data(), "standby.signal"), nil, 0o644); err != nil {
			t.Error(err)
		}
		old.Start()
	}
	_, err := f.Pool.Reconcile(t.Context(), f.Term, want)
	require.ErrorIs(t, err, citus.ErrUnproven)
	if f.CountCommitRecords() != 1 {
		t.Fatal("the record of an acknowledged commit is gone")
	}
	b.Promote()
	f.Servers[1] = b
	f.ReconcileUntilSynced()
	f.ReconcileUntilSynced()
	if rows, prepared := b.CountRowsAndPrepared(); rows != 2 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// TestUnguardedRecoveryLosesAcknowledgedRows shows why Matriarch verifies the primaries first: a plain call of
// recover_prepared_transactions loses acknowledged rows.
func TestUnguardedRecoveryLosesAcknowledgedRows(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.LeaveUnfinishedCommit(1)
	f.PointRowAtStandby(1, b)
	f.Servers[0].Exec(citustest.AppDB, "SELECT recover_prepared_transactions()")
	if f.CountCommitRecords() != 0 {
		t.Fatal("the record survived: Citus no longer forgets what a standby cannot list")
	}
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[0].Exec(citustest.AppDB, "SELECT recover_prepared_transactions()")
	if rows, prepared := b.CountRowsAndPrepared(); rows != 1 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want the loss: 1 and 0", rows, prepared)
	}
}

// TestCitusRecoversByItselfAndLosesRows shows that Citus' automatic recovery loses acknowledged rows if pg_dist_node
// points to a standby, unless citus.recover_2pc_interval is -1.
func TestCitusRecoversByItselfAndLosesRows(t *testing.T) {
	t.Parallel()
	h, err := pgserver.ThisHost()
	if err != nil {
		t.Skipf("needs PostgreSQL: %v", err)
	}
	if !h.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in never recovers by itself")
	}
	for interval, kept := range map[string]int{"1s": 0, "-1": 1} {
		t.Run(interval, func(t *testing.T) {
			t.Parallel()
			f := citustest.NewCluster(t, 1)
			b := f.LeaveUnfinishedCommit(1)
			f.PointRowAtStandby(1, b)
			f.Servers[0].Exec(citustest.AppDB,
				"ALTER SYSTEM SET citus.recover_2pc_interval = '"+interval+"'", "SELECT pg_reload_conf()")
			deadline := time.Now().Add(8 * time.Second)
			for time.Now().Before(deadline) && f.CountCommitRecords() > 0 {
				<-time.After(100 * time.Millisecond)
			}
			if got := f.CountCommitRecords(); got != kept {
				t.Fatalf("%d records, want %d", got, kept)
			}
			f.Servers[1].Kill()
			b.Promote()
			f.Servers[1] = b
			f.ReconcileUntilSynced()
			f.ReconcileUntilSynced()
			if rows, prepared := b.CountRowsAndPrepared(); rows != 1+kept || prepared != 0 {
				t.Errorf("%d rows and %d prepared transactions, want %d and 0", rows, prepared, 1+kept)
			}
		})
	}
}
