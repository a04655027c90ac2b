package citus_test

import (
	"strings"
	"testing"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/internal/view/citusview"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/soak"
)

// TestWhoHoldsTheRowsUp: a round that has to wait for a lock says for whom, whether it wants to read or to write.
func TestWhoHoldsTheRowsUp(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	for _, lock := range []string{"LOCK pg_dist_node IN SHARE MODE", "LOCK pg_dist_node", "LOCK matriarch.conductor"} {
		f.Servers[1].Exec(citustest.AppDB, "UPDATE pg_dist_node SET nodename = '127.254.0.1' WHERE groupid = 0")
		c := f.Prepared(1, "xa1", lock)
		g := *f
		g.Pool = citus.NewPool(citustest.Credentials)
		g.Pool.Dialer.TimeoutFactor, g.Pool.Dialer.LockWait = citustest.ShortTimeoutFactor, 5*time.Second // a busy machine takes its time to say who it is
		var err error
		for end := time.Now().Add(citustest.Timeout); time.Now().Before(end); {
			if _, err = g.Pool.Reconcile(t.Context(), f.Term, f.Want()); err != nil && strings.Contains(err.Error(), "ROLLBACK PREPARED 'xa1'") {
				break
			}
		}
		if err == nil || !strings.Contains(err.Error(), "prepared transaction 'xa1'") {
			t.Errorf("%s: %v, want it to name the transaction", lock, err)
		}
		g.Pool.Close()
		f.Ended(c, "xa1")
		f.Settle()
	}
}

// TestPreparedIsTold: Citus' own recovery is off for the whole server, so what is left over is named, whichever database it is in.
func TestPreparedIsTold(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	f.Pool.Admin.RecoverEvery = time.Second
	f.Servers[0].Exec("postgres", "CREATE DATABASE other")
	s := f.Servers[0].Session("other")
	for _, gid := range []string{"citus_0_999999_1_1", "mine"} {
		for _, sql := range []string{"BEGIN", "CREATE TABLE held_" + gid + " ()", "PREPARE TRANSACTION '" + gid + "'"} {
			if _, err := s.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
	}
	want := f.Want()
	want.Databases = []string{citustest.AppDB}
	var rep citus.Report
	for end := time.Now().Add(citustest.Timeout); len(rep.Prepared) < 2 && time.Now().Before(end); <-time.After(100 * time.Millisecond) {
		var err error
		if rep, err = f.Pool.Reconcile(t.Context(), f.Term, want); err != nil {
			t.Fatal(err)
		}
	}
	if len(rep.Prepared) != 2 {
		t.Fatalf("%+v", rep)
	}
	for i, says := range []string{"config set databases", "ROLLBACK PREPARED 'mine'"} {
		if text := citusview.DescribePrepared(rep.Prepared[i]); !strings.Contains(text, "in database other") || !strings.Contains(text, says) {
			t.Errorf("%s, want %s", text, says)
		}
	}
	st := f.Pool.Admin.Status(t.Context(), []plan.Wanted{want, want})
	if all := plan.MergePrepared(st[0].Prepared, st[1].Prepared); len(all) != 2 {
		t.Errorf("the status has %v", all)
	}
}
