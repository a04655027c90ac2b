package main

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
)

const (
	primarySampleInterval = 250 * time.Millisecond
	// primarySQL returns no row on a standby.
	primarySQL = `SELECT pg_postmaster_start_time() || ' ' || left(pg_walfile_name(pg_current_wal_lsn()), 8),
		current_setting('synchronous_standby_names') <> '',
		EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum'))
		WHERE NOT pg_is_in_recovery()`
)

// primarySample is the answer to primarySQL.
type primarySample struct {
	term            string // term changes when a server restarts or is promoted. It is empty if there is no primary.
	requiresStandby bool
	hasStandby      bool
}

// primaryWatch follows the primaries of one group. It asks only PostgreSQL, so it treats all managers alike.
type primaryWatch struct {
	mu             sync.Mutex
	hadStandby     map[string]bool       // hadStandby has an entry for each term.
	latest         map[int]primarySample // The key is the host.
	withoutStandby time.Duration
}

func newPrimaryWatch() *primaryWatch {
	return &primaryWatch{hadStandby: map[string]bool{}, latest: map[int]primarySample{}}
}

// follow samples a node's server until ctx ends. It keeps its session, and waits for a slow answer.
func (w *primaryWatch) follow(ctx context.Context, n *node, tr *trace) {
	var conn *pgx.Conn
	var previous primarySample
	for last := time.Now(); poll.Sleep(ctx, primarySampleInterval); last = time.Now() {
		if conn == nil || conn.IsClosed() {
			conn, _ = n.connectLocally(ctx, "postgres")
		}
		var s primarySample
		if conn != nil { // A server that returns an error or no row is not a primary.
			_ = conn.QueryRow(ctx, primarySQL).Scan(&s.term, &s.requiresStandby, &s.hasStandby)
		}
		if ctx.Err() != nil {
			break
		}
		if s != previous {
			tr.logf("%s as a primary: %+v", n.name(), s)
		}
		previous = s
		w.record(n.i, s, time.Since(last))
	}
	if conn != nil {
		_ = conn.Close(ctx)
	}
}

// record adds a sample that stands for the given time. A new primary that holds its commits until its first standby
// connects does not count as being without a standby, because every switchover includes that moment.
func (w *primaryWatch) record(host int, s primarySample, elapsed time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.latest[host] = s
	if s.term == "" {
		return
	}
	w.hadStandby[s.term] = w.hadStandby[s.term] || s.hasStandby
	if !s.requiresStandby || !s.hasStandby && w.hadStandby[s.term] {
		w.withoutStandby += elapsed
	}
}

// summarize returns how often the primary has changed or stopped, and for how long it had no synchronous standby.
func (w *primaryWatch) summarize() (changes int, withoutStandby time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.latest {
		if s.term != "" {
			return len(w.hadStandby) - 1, w.withoutStandby
		}
	}
	return max(len(w.hadStandby), 1), w.withoutStandby // The last primary has stopped too.
}
