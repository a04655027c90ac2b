package pause_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/pause"
	"matriarch/internal/pgsql"
	"matriarch/internal/view/citusview"
	"matriarch/test/harness/citustest"
)

// pausePrepared: what somebody prepared has no session. It is named nevertheless, with the statement that ends it.
func pausePrepared(t *testing.T, f *citustest.Cluster) {
	for _, sql := range []string{"LOCK pg_dist_node IN EXCLUSIVE MODE", "SELECT count(*) FROM pg_dist_node", "UPDATE matriarch.conductor SET at = now()"} {
		c := f.Prepared(2, "xa''1", sql)
		<-time.After(150 * time.Millisecond)
		err := f.Prepare(1, pause.Options{LockTimeout: 1500 * time.Millisecond}).Hold(t.Context())
		var b *pause.Blocked
		if !errors.As(err, &b) || len(b.Blockers) != 1 || !strings.Contains(err.Error(), "ROLLBACK PREPARED 'xa''1'") {
			t.Errorf("%s: %v, want the one transaction in the way and what ends it", sql, err)
		}
		if err := pause.CheckBlockers(t.Context(), f.Pool, f.Wanting(), 1, pause.ModeFull); err == nil || !strings.Contains(err.Error(), "ROLLBACK PREPARED 'xa''1'") {
			t.Errorf("%s: without a pause it is said that %v is in the way", sql, err)
		}
		f.Ended(c, "xa''1")
		if err := pause.CheckBlockers(t.Context(), f.Pool, f.Wanting(), 1, pause.ModeFull); err != nil {
			t.Errorf("%s: it has ended, and yet: %v", sql, err)
		}
	}
}

// pauseOurs: a look of Matriarch's own that takes long is not in the way, and nobody is told to end it.
func pauseOurs(t *testing.T, f *citustest.Cluster) {
	c, err := f.Pool.Dialer.Dial(t.Context(), 0, f.Servers[2].Addr, citustest.AppDB, metadata.CancelGrace)
	if err != nil {
		t.Fatal(err)
	}
	defer pgsql.Close(c)
	looked := make(chan error, 1)
	if _, err := c.Exec(t.Context(), "BEGIN; SELECT count(*) FROM pg_dist_node", pgx.QueryExecModeSimpleProtocol); err != nil {
		t.Fatal(err)
	}
	go func() {
		_, err := c.Exec(t.Context(), "SELECT pg_sleep(3600)")
		looked <- err
	}()
	<-time.After(150 * time.Millisecond)
	h := f.Hold(1, pause.Options{LockTimeout: citustest.Timeout})
	if ended := h.Ended(); len(ended) > 0 {
		t.Errorf("shown as ended: %v", ended)
	}
	h.Cancel()
	if err := <-looked; err == nil {
		t.Error("the look was waited for")
	}
}

// pauseEndsRecovery: a recovery of prepared transactions asks all nodes with the rows locked. It gives way, and is done later.
func pauseEndsRecovery(t *testing.T, f *citustest.Cluster) {
	h := f.Prepare(1, pause.Options{LockTimeout: citustest.Timeout})
	held, gaveWay := make(chan error, 1), make(chan error, 1)
	f.Pool.BeforeRecovery = func(ctx context.Context) {
		f.Pool.BeforeRecovery = nil
		go func() { held <- h.Hold(t.Context()) }()
		<-ctx.Done()
		gaveWay <- ctx.Err()
	}
	want := f.Want()
	want.Recover = true
	if _, err := f.Pool.Reconcile(t.Context(), f.Term, want); !errors.Is(err, citus.ErrPaused) {
		t.Fatalf("the round ended with %v, want ErrPaused", err)
	}
	if err := <-gaveWay; !errors.Is(err, context.Canceled) {
		t.Errorf("the recovery ended with %v: it did not give way", err)
	}
	if err := <-held; err != nil {
		t.Error(err)
	}
	h.Cancel()
}

// pauseCheckLocked: Citus' daemon waits in silence for whoever has locked a worker's rows. "Not in sync" alone would help nobody.
func pauseCheckLocked(t *testing.T, f *citustest.Cluster) {
	c := f.Prepared(1, "xa1", "LOCK pg_dist_node IN EXCLUSIVE MODE")
	<-time.After(150 * time.Millisecond)
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_node SET metadatasynced = false WHERE groupid = 1")
	refusals, err := pause.Check(t.Context(), f.Pool, f.Term, f.Wants(), 2)
	if err != nil || len(refusals) != 1 || !strings.Contains(citusview.Join(refusals[0].Findings), "ROLLBACK PREPARED 'xa1'") {
		t.Errorf("%v, %v, want the transaction that has locked the rows", refusals, err)
	}
	rep, _ := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
	if got := citusview.Join(rep.Waits); rep.Synced || !strings.Contains(got, "ROLLBACK PREPARED 'xa1'") {
		t.Errorf("%q, want the transaction that has locked the rows", got)
	}
	f.Ended(c, "xa1")
	s := f.Servers[0].Session(citustest.AppDB)
	for synced, end := false, time.Now().Add(citustest.Timeout); !synced && time.Now().Before(end); <-time.After(50 * time.Millisecond) { // a round beside the daemon's waits for it
		if err := s.QueryRow(t.Context(), "SELECT bool_and(metadatasynced) FROM pg_dist_node").Scan(&synced); err != nil {
			t.Fatal(err)
		}
	}
	f.Settle()
}
