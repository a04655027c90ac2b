package citus

import (
	"context"
	"errors"
	"maps"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/turn"
)

// Rows written ahead of a new primary are seen from the moment on in which it opens, or never.
func TestAhead(t *testing.T) {
	turn.Take(t, 3, changes...)
	t.Parallel()
	f := newTrial(t, 2)
	f.pool.Close()
	if _, err := f.round(); err != nil { // a leader that has only looked at the workers so far
		t.Fatal(err)
	}
	want := f.want()
	next := Addr{Host: "127.0.0.9", Port: 9}
	want.Primaries[1] = Primary{Addr: next}
	others := []*server{f.servers[0], f.servers[2]}
	leads := func(s *server) (n int) {
		s.Get(appDB, &n, "SELECT count(*) FROM pg_dist_node WHERE groupid = 1 AND nodename = $1 AND nodeport = $2", next.Host, next.Port)
		return n
	}
	for _, c := range []struct {
		name  string
		opens bool
	}{{"it does not open", false}, {"it opens", true}} {
		closeConn(f.pool.open(place{f.servers[2].addr, appDB}).Conn) // as a round that was broken off may leave it
		ctx, cancel := context.WithCancel(t.Context())
		open, done := make(chan struct{}), make(chan error, 1)
		go func() { done <- f.pool.Ahead(ctx, f.term, []Wanted{want}, 1, open) }()
		for _, s := range others {
			s.Eventually("has the row written", func(ctx context.Context) bool {
				var held bool
				const waits = `SELECT EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE relation = 'pg_dist_node'::regclass AND mode = 'ShareRowExclusiveLock'
					AND granted AND state = 'idle in transaction' AND query LIKE '%pg_dist_node%')`
				return s.Query(ctx, appDB, &held, waits) == nil && held
			})
			if leads(s) != 0 {
				t.Errorf("%s: %s shows the row before", c.name, s.addr)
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
			if n := leads(s); (n == 1) != c.opens {
				t.Errorf("%s: %d rows on %s lead to it", c.name, n, s.addr)
			}
		}
	}
	for _, g := range []fsm.GroupID{0, 2} {
		if s := f.pool.open(place{f.servers[g].addr, appDB}); s == nil {
			t.Errorf("the session with group %d is gone", g)
		}
	}
}

// Rows that were staged for a candidate do not outlive a switchover that ends otherwise, and clients wait all the time.
func TestStageInVain(t *testing.T) {
	turn.Take(t, 3, changes...)
	t.Parallel()
	f := newTrial(t, 2)
	f.items(100)
	before, send := f.agreed(), f.waiters(appDB, 0, 2)
	for i, c := range []struct {
		name          string
		next          Addr
		fails, cancel bool
	}{
		{name: "cancelled", next: Addr{Host: "127.0.0.9", Port: 9}, cancel: true},
		{name: "another node wins", next: Addr{Host: "127.0.0.9", Port: 9}},
		{name: "the statement fails", next: Addr{Host: "no\x00text", Port: 9}, fails: true},
	} {
		h := f.hold(1, PauseOptions{})
		if err := h.Stage(f.wanting(), c.next); (err != nil) != c.fails {
			t.Fatalf("%s: %v", c.name, err)
		}
		ws := send(1000 * (i + 1))
		allWait(t, ws)
		if c.cancel {
			h.Cancel()
		} else if _, err := h.Resume(t.Context(), f.wanting()); err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		allPass(t, ws)
		f.settle()
		if now := f.agreed(); !maps.Equal(now, before) {
			t.Errorf("%s: rows %v, want %v", c.name, now, before)
		}
	}
}

// A writer to a reference table holds a shard and then asks for pg_dist_node.
func TestAheadLocksShardsFirst(t *testing.T) {
	turn.Take(t, 3, changes...)
	t.Parallel()
	f := newTrial(t, 2)
	coordinator := f.servers[0]
	if !coordinator.Real {
		t.Skip("needs real Citus: the stand-in takes its locks in another order")
	}
	f.items(100)
	writer := coordinator.Session(appDB)
	if _, err := writer.Exec(t.Context(), "BEGIN; UPDATE items SET id = id WHERE id < 0"); err != nil {
		t.Fatal(err)
	}
	want := f.want()
	want.Primaries[1] = Primary{Addr: Addr{Host: "127.0.0.9", Port: 9}}
	open, done := make(chan struct{}), make(chan error, 1)
	close(open)
	go func() { done <- f.pool.Ahead(t.Context(), f.term, []Wanted{want}, 1, open) }()
	var inTheWay bool
	coordinator.Eventually("the leader waits for a shard", func(ctx context.Context) bool {
		const look = `SELECT EXISTS (SELECT FROM pg_locks t WHERE t.pid = w.pid AND t.relation = 'pg_dist_node'::regclass AND t.mode = 'ExclusiveLock')
			FROM pg_locks w WHERE locktype = 'advisory' AND NOT granted`
		return coordinator.Query(ctx, appDB, &inTheWay, look) == nil
	})
	if err := <-done; err != nil || inTheWay {
		t.Errorf("Ahead: %v; it kept the writer from pg_dist_node while it waited: %v", err, inTheWay)
	}
}

// A backend that sends a cancel request to a frozen worker keeps its locks, and no signal ends it.
func TestStuckSessionDelaysNoAddress(t *testing.T) {
	turn.Take(t, 3, changes...)
	t.Parallel()
	f := newTrial(t, 2)
	f.items(100)
	writer := f.servers[0].Session(appDB)
	if _, err := writer.Exec(t.Context(), "BEGIN; UPDATE items SET id = id WHERE id < 0"); err != nil {
		t.Fatal(err)
	}
	pid := int(writer.PgConn().PID())
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
	want := f.want()
	want.Primaries[1] = Primary{Addr: Addr{Host: "127.0.0.9", Port: 9}}
	open := make(chan struct{})
	close(open)
	err := f.pool.Ahead(t.Context(), f.term, []Wanted{want}, 1, open)
	var port int
	if f.servers[0].Get(appDB, &port, "SELECT nodeport FROM pg_dist_node WHERE groupid = 1"); port != 9 || err != nil {
		t.Errorf("the row has port %d: %v", port, err)
	}
}
