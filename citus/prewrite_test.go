package citus_test

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestPrewriteAddress checks that a prewritten address becomes visible when the new primary is ready, and never if that
// primary does not become ready.
func TestPrewriteAddress(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.Pool.Close()
	// The leader has only read from the workers so far.
	_, err := f.Reconcile()
	require.NoError(t, err)
	want := f.Want()
	next := plan.Addr{Host: "127.0.0.9", Port: 9}
	want.Primaries[1] = plan.Primary{Addr: next}
	others := []*citustest.Server{f.Servers[0], f.Servers[2]}
	countNewRows := func(s *citustest.Server) (n int) {
		const query = "SELECT count(*) FROM pg_dist_node WHERE groupid = 1 AND nodename = $1 AND nodeport = $2"
		s.Get(citustest.AppDB, &n, query, next.Host, next.Port)
		return n
	}
	for _, c := range []struct {
		name  string
		opens bool
	}{{"primary never ready", false}, {"primary ready", true}} {
		// A cancelled round may leave a closed session in the pool.
		worker := plan.Endpoint{Addr: f.Servers[2].Addr, Database: citustest.AppDB}
		pgxutil.Close(citus.ExistingSession(f.Pool, worker).Conn)
		ctx, cancel := context.WithCancel(t.Context())
		open, done := make(chan struct{}), make(chan error, 1)
		go func() { done <- f.Pool.PrewriteAddress(ctx, f.Term, []plan.Wanted{want}, 1, open) }()
		for _, s := range others {
			s.Eventually("has the row written", func(ctx context.Context) bool {
				var held bool
				const waits = `SELECT EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
					WHERE relation = 'pg_dist_node'::regclass AND mode = 'ShareRowExclusiveLock'
					AND granted AND state = 'idle in transaction' AND query LIKE '%pg_dist_node%')`
				return s.Query(ctx, citustest.AppDB, &held, waits) == nil && held
			})
			if countNewRows(s) != 0 {
				t.Errorf("%s: %s shows the new address before the commit", c.name, s.Addr)
			}
		}
		if c.opens {
			close(open)
		} else {
			cancel()
		}
		if err := <-done; (err == nil) != c.opens || !c.opens && !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", c.name, err)
		}
		cancel()
		for _, s := range others {
			if n := countNewRows(s); (n == 1) != c.opens {
				t.Errorf("%s: %d rows on %s have the new address", c.name, n, s.Addr)
			}
		}
	}
	for _, g := range []fsm.GroupID{0, 2} {
		at := plan.Endpoint{Addr: f.Servers[g].Addr, Database: citustest.AppDB}
		if s := citus.ExistingSession(f.Pool, at); s == nil {
			t.Errorf("the session with group %d is gone", g)
		}
	}
}

// TestPrewriteLocksShardsFirst checks that PrewriteAddress does not lock pg_dist_node while it waits for a shard. A
// write to a reference table locks a shard and then pg_dist_node, so the two would deadlock.
func TestPrewriteLocksShardsFirst(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	coordinator := f.Servers[0]
	if !coordinator.Real {
		t.Skip("needs real Citus: the stand-in takes its locks in another order")
	}
	f.CreateItems(100)
	writer := coordinator.Session(citustest.AppDB)
	_, err := writer.Exec(t.Context(), "BEGIN; UPDATE items SET id = id WHERE id < 0")
	require.NoError(t, err)
	want := f.Want()
	want.Primaries[1] = plan.Primary{Addr: plan.Addr{Host: "127.0.0.9", Port: 9}}
	open, done := make(chan struct{}), make(chan error, 1)
	close(open)
	go func() { done <- f.Pool.PrewriteAddress(t.Context(), f.Term, []plan.Wanted{want}, 1, open) }()
	var locksNodeTable bool
	coordinator.Eventually("the leader waits for a shard", func(ctx context.Context) bool {
		const query = `SELECT EXISTS (SELECT FROM pg_locks t
				WHERE t.pid = w.pid AND t.relation = 'pg_dist_node'::regclass AND t.mode = 'ExclusiveLock')
			FROM pg_locks w WHERE locktype = 'advisory' AND NOT granted`
		return coordinator.Query(ctx, citustest.AppDB, &locksNodeTable, query) == nil
	})
	err = <-done
	require.NoError(t, err, "PrewriteAddress")
	require.False(t, locksNodeTable, "PrewriteAddress")
}

// TestStuckSessionDoesNotBlockAddressChange checks that a backend which cannot be terminated does not block an address
// change. A backend that sends a cancel request to a frozen worker keeps its locks and ignores signals.
func TestStuckSessionDoesNotBlockAddressChange(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	writer := f.Servers[0].Session(citustest.AppDB)
	_, err := writer.Exec(t.Context(), "BEGIN; UPDATE items SET id = id WHERE id < 0")
	require.NoError(t, err)
	pid := int(writer.PgConn().PID())
	require.NoError(t, syscall.Kill(pid, syscall.SIGSTOP))
	defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
	want := f.Want()
	want.Primaries[1] = plan.Primary{Addr: plan.Addr{Host: "127.0.0.9", Port: 9}}
	open := make(chan struct{})
	close(open)
	err = f.Pool.PrewriteAddress(t.Context(), f.Term, []plan.Wanted{want}, 1, open)
	var port int
	f.Servers[0].Get(citustest.AppDB, &port, "SELECT nodeport FROM pg_dist_node WHERE groupid = 1")
	if port != 9 || err != nil {
		t.Errorf("the row has port %d: %v", port, err)
	}
}

// TestInterruptedRoundKeepsOtherSessions interrupts a round that waits for a frozen worker. The session with the
// coordinator must remain, because PrewriteAddress cannot use a new one.
func TestInterruptedRoundKeepsOtherSessions(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	want := f.Want()
	want.Recover = true
	worker := citus.ExistingSession(f.Pool, want.PrimaryEndpoints()[1])
	pid := int(worker.PgConn().PID())
	require.NoError(t, syscall.Kill(pid, syscall.SIGSTOP))
	defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
	f.Pool.Dialer.TimeoutFactor = 1000 // Only the interruption can end the round.
	coordinator := citus.ExistingSession(f.Pool, want.PrimaryEndpoints()[0]).PgConn().PID()
	var began time.Time
	f.Servers[0].Get(citustest.AppDB, &began, "SELECT now()")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { _, err := f.Pool.Reconcile(ctx, f.Term, want); done <- err }()
	f.Servers[0].Eventually("has been observed", func(ctx context.Context) (isObserved bool) {
		const query = `SELECT state = 'idle' AND state_change BETWEEN $2 AND now() - interval '1s'
			FROM pg_stat_activity WHERE pid = $1`
		return f.Servers[0].Query(ctx, citustest.AppDB, &isObserved, query, coordinator, began) == nil && isObserved
	})
	cancel()
	f.Pool.Interrupt([]fsm.Node{{Postgres: f.Servers[1].Addr.String()}})
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("the round ended with %v", err)
	}
	if citus.ExistingSession(f.Pool, want.PrimaryEndpoints()[0]) == nil {
		t.Error("the session with the coordinator is gone")
	}
}
