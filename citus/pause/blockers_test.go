package pause_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/citustest"
)

// isMaintenanceDaemon identifies a blocker that no test controls: Citus' daemon locks pg_dist_node on its own schedule.
func isMaintenanceDaemon(b metadata.Blocker) bool { return b.App == "Citus Maintenance Daemon" }

// testBlockedByPrepared checks that a blocking prepared transaction is named although it has no session, together with
// the statement that rolls it back.
func testBlockedByPrepared(t *testing.T, f *citustest.Cluster) {
	for _, sql := range []string{
		"LOCK pg_dist_node IN EXCLUSIVE MODE",
		"SELECT count(*) FROM pg_dist_node",
		"UPDATE matriarch.conductor SET at = now()",
	} {
		c := f.PrepareTransaction(2, "xa''1", sql)
		<-time.After(150 * time.Millisecond)
		err := f.PreparePause(1, pause.Options{LockTimeout: 1500 * time.Millisecond}).Hold(t.Context())
		var b *pause.Blocked
		if !errors.As(err, &b) || len(slices.DeleteFunc(slices.Clone(b.Blockers), isMaintenanceDaemon)) != 1 ||
			!strings.Contains(err.Error(), "ROLLBACK PREPARED 'xa''1'") {
			t.Errorf("%s: %v, want the blocking transaction and the statement that rolls it back", sql, err)
		}
		err = pause.CheckBlockers(t.Context(), f.Pool, f.WantsWith(), 1, pause.ModeFull)
		if err == nil || !strings.Contains(err.Error(), "ROLLBACK PREPARED 'xa''1'") {
			t.Errorf("%s: CheckBlockers returned %v, want the prepared transaction", sql, err)
		}
		f.RollbackPrepared(c, "xa''1")
		if err := pause.CheckBlockers(t.Context(), f.Pool, f.WantsWith(), 1, pause.ModeFull); err != nil {
			t.Errorf("%s: CheckBlockers after the rollback: %v", sql, err)
		}
	}
}

// testBlockedByOwnSession checks that a slow read-only session of Matriarch does not block a pause, and that its
// termination is not reported to the operator.
func testBlockedByOwnSession(t *testing.T, f *citustest.Cluster) {
	c, err := f.Pool.Dialer.Dial(t.Context(), 0, f.Servers[2].Addr, citustest.AppDB, metadata.CancelGrace)
	require.NoError(t, err)
	defer pgxutil.Close(c)
	queryDone := make(chan error, 1)
	_, err = c.Exec(t.Context(), "BEGIN; SELECT count(*) FROM pg_dist_node", pgx.QueryExecModeSimpleProtocol)
	require.NoError(t, err)
	go func() {
		_, err := c.Exec(t.Context(), "SELECT pg_sleep(3600)")
		queryDone <- err
	}()
	<-time.After(150 * time.Millisecond)
	h := f.PauseClients(1, pause.Options{LockTimeout: citustest.Timeout})
	if ended := h.Ended(); len(ended) > 0 {
		t.Errorf("reported as terminated: %v", ended)
	}
	h.Cancel()
	if err := <-queryDone; err == nil {
		t.Error("the read-only session was not terminated")
	}
}

// testPauseCancelsRecovery checks that a pause cancels a running recovery of prepared transactions, which keeps
// pg_dist_node locked while it queries all nodes.
func testPauseCancelsRecovery(t *testing.T, f *citustest.Cluster) {
	h := f.PreparePause(1, pause.Options{LockTimeout: citustest.Timeout})
	held, recoveryErr := make(chan error, 1), make(chan error, 1)
	f.Pool.BeforeRecovery = func(ctx context.Context) {
		f.Pool.BeforeRecovery = nil
		go func() { held <- h.Hold(t.Context()) }()
		<-ctx.Done()
		recoveryErr <- ctx.Err()
	}
	want := f.Want()
	want.Recover = true
	if _, err := f.Pool.Reconcile(t.Context(), f.Term, want); !errors.Is(err, citus.ErrPaused) {
		t.Fatalf("the round ended with %v, want ErrPaused", err)
	}
	if err := <-recoveryErr; !errors.Is(err, context.Canceled) {
		t.Errorf("the recovery ended with %v, want it to be cancelled", err)
	}
	if err := <-held; err != nil {
		t.Error(err)
	}
	h.Cancel()
}

// testCheckNamesLockHolder checks that a refusal names the transaction that has locked a worker's pg_dist_node. Citus'
// daemon waits for that lock without logging, so "not in sync" alone would not help the operator.
func testCheckNamesLockHolder(t *testing.T, f *citustest.Cluster) {
	c := f.PrepareTransaction(1, "xa1", "LOCK pg_dist_node IN EXCLUSIVE MODE")
	<-time.After(150 * time.Millisecond)
	f.Servers[0].Exec(citustest.AppDB, "UPDATE pg_dist_node SET metadatasynced = false WHERE groupid = 1")
	refusals, err := pause.Check(t.Context(), f.Pool, f.Term, f.Wants(), 2)
	if err != nil || len(refusals) != 1 ||
		!strings.Contains(plan.JoinFindings(refusals[0].Findings), "ROLLBACK PREPARED 'xa1'") {
		t.Errorf("%v, %v, want the transaction that has locked the rows", refusals, err)
	}
	rep, _ := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
	if got := plan.JoinFindings(rep.Waits); rep.Synced || !strings.Contains(got, "ROLLBACK PREPARED 'xa1'") {
		t.Errorf("%q, want the transaction that has locked the rows", got)
	}
	f.RollbackPrepared(c, "xa1")
	s := f.Servers[0].Session(citustest.AppDB)
	// Wait for Citus' daemon to finish, because a concurrent round would block on the daemon's lock.
	for synced, end := false, time.Now().Add(citustest.Timeout); !synced && time.Now().Before(end); {
		err := s.QueryRow(t.Context(), "SELECT bool_and(metadatasynced) FROM pg_dist_node").Scan(&synced)
		require.NoError(t, err)
		<-time.After(50 * time.Millisecond)
	}
	f.ReconcileUntilSynced()
}
