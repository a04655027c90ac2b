package citus_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/pgserver"
	"matriarch/test/harness/soak"
)

func TestRecovery(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.Acknowledged(1)
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[1] = b
	f.Settle()
	f.Settle() // a changed primary makes recovery due, with the rows in order
	if rows, prepared := b.Held(); rows != 2 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// A group without a primary keeps the locks of what was prepared there, and of nothing else. Its row leads to a standby, which lists nothing: the
// record of its part has to outlive the recovery of the others.
func TestRecoveryWithoutOneGroup(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.Acknowledged(1)
	b := f.Acknowledged(2)
	f.Misled(2, b)
	f.Servers[2].Kill()
	f.Servers[2] = nil
	for end := time.Now().Add(citustest.Timeout); time.Now().Before(end); {
		_, _ = f.Round()
		if _, prepared := f.Servers[1].Held(); prepared == 0 {
			break
		}
	}
	if rows, prepared := f.Servers[1].Held(); rows != 2 || prepared != 0 {
		t.Errorf("group 1 has %d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
	if n := f.Records(); n != 1 {
		t.Fatalf("%d records of acknowledged commits, want that of group 2", n)
	}
	var active int
	if f.Servers[0].Get(citustest.AppDB, &active, "SELECT count(*) FROM pg_dist_node WHERE isactive"); active != 3 {
		t.Errorf("%d active rows, want 3", active)
	}
	b.Promote()
	f.Servers[2] = b
	f.Settle()
	f.Settle()
	if rows, prepared := b.Held(); rows != 2 || prepared != 0 {
		t.Errorf("group 2 has %d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// The row leads to a server in recovery: the record of the commit has to outlive every round, and the rows too.
func TestRecoveryWaitsWhileARowLeadsToAStandby(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.Acknowledged(1)
	f.Misled(1, b)
	f.Servers[1].Kill()
	f.Servers[1] = nil
	for range 5 {
		want := f.Want()
		want.Recover = true
		_, _ = f.Pool.Reconcile(t.Context(), f.Term, want)
		want.Primaries[1] = plan.Primary{Addr: b.Addr, Timeline: 2} // granted, not promoted yet
		_, _ = f.Pool.Reconcile(t.Context(), f.Term, want)
	}
	if f.Records() != 1 {
		t.Fatal("the record of an acknowledged commit is gone")
	}
	b.Promote()
	f.Servers[1] = b
	f.Settle()
	f.Settle()
	if rows, prepared := b.Held(); rows != 2 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// The primary turns into a standby between the look and the recovery: the second look takes the recovery back.
func TestRecoveryIsTakenBack(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1, "citus.max_cached_conns_per_worker = 0") // else a broken connection fails it earlier
	b := f.Acknowledged(1)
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
	if _, err := f.Pool.Reconcile(t.Context(), f.Term, want); !errors.Is(err, citus.ErrUnproven) {
		t.Errorf("error %v, want errUnproven", err)
	}
	if f.Records() != 1 {
		t.Fatal("the record of an acknowledged commit is gone")
	}
	b.Promote()
	f.Servers[1] = b
	f.Settle()
	f.Settle()
	if rows, prepared := b.Held(); rows != 2 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want 2 and 0", rows, prepared)
	}
}

// Without the guard the same call loses acknowledged rows: it is why the guard exists.
func TestUnguardedRecoveryLosesAcknowledgedRows(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	b := f.Acknowledged(1)
	f.Misled(1, b)
	f.Servers[0].Exec(citustest.AppDB, "SELECT recover_prepared_transactions()")
	if f.Records() != 0 {
		t.Fatal("the record survived: Citus no longer forgets what a standby cannot list")
	}
	f.Servers[1].Kill()
	b.Promote()
	f.Servers[0].Exec(citustest.AppDB, "SELECT recover_prepared_transactions()")
	if rows, prepared := b.Held(); rows != 1 || prepared != 0 {
		t.Errorf("%d rows and %d prepared transactions, want the loss: 1 and 0", rows, prepared)
	}
}

// Citus' own recovery does the same by itself at any interval but -1.
func TestCitusRecoversByItselfAndLosesRows(t *testing.T) {
	t.Parallel()
	h, err := pgserver.ThisHost()
	if err != nil {
		t.Skip(err)
	}
	if !h.Real {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in never recovers by itself")
	}
	for interval, kept := range map[string]int{"1s": 0, "-1": 1} {
		t.Run(interval, func(t *testing.T) {
			t.Parallel()
			f := citustest.NewCluster(t, 1)
			b := f.Acknowledged(1)
			f.Misled(1, b)
			f.Servers[0].Exec(citustest.AppDB, "ALTER SYSTEM SET citus.recover_2pc_interval = '"+interval+"'", "SELECT pg_reload_conf()")
			for deadline := time.Now().Add(8 * time.Second); time.Now().Before(deadline) && f.Records() > 0; {
				<-time.After(100 * time.Millisecond)
			}
			if got := f.Records(); got != kept {
				t.Fatalf("%d records, want %d", got, kept)
			}
			f.Servers[1].Kill()
			b.Promote()
			f.Servers[1] = b
			f.Settle()
			f.Settle()
			if rows, prepared := b.Held(); rows != 1+kept || prepared != 0 {
				t.Errorf("%d rows and %d prepared transactions, want %d and 0", rows, prepared, 1+kept)
			}
		})
	}
}
