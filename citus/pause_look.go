package citus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
)

// What a Pause needs: the rows of pg_dist_node, or, in group mode, Citus' locks of shards being written to, as numbered by its objsubid. In
// both it proves its term in matriarch.conductor.
const (
	inItsDatabase = `l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND (l.locktype = 'relation' AND l.mode <> 'AccessShareLock' AND l.relation = 'matriarch.conductor'::regclass OR `
	ofFull  = inItsDatabase + `l.locktype = 'relation' AND l.relation = 'pg_catalog.pg_dist_node'::regclass)`
	ofGroup = inItsDatabase + `l.locktype = 'advisory' AND l.objsubid IN (4, 5, 8))`
)

// look lists the older transactions in the way on all nodes, oldest first. Servants among them are ended, and gone a moment later.
func (h *Pause) look(ctx context.Context) ([]Blocker, error) {
	var mu sync.Mutex
	var all []Blocker
	errs := h.each(func(s *seat) error {
		found, err := h.lookAt(ctx, s)
		if err != nil {
			return fmt.Errorf("find blocking sessions: %w", err)
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, found...)
		return nil
	})
	slices.SortFunc(all, func(a, b Blocker) int { return a.began.Compare(b.began) })
	return all, errors.Join(errs...)
}

// InTheWay says which transactions a Pause would have to wait for now, and for longer than a moment. It holds nothing; nil: none.
func (p *Pool) InTheWay(ctx context.Context, wants []Wanted, group fsm.GroupID, mode PauseMode) error {
	blocked := &Blocked{}
	for _, w := range wants {
		places := w.places()
		for _, g := range w.groups() {
			at, ok := places[g]
			if !ok || g == group {
				continue
			}
			q, end, err := p.visit(ctx, at)
			if err != nil {
				return err
			}
			locks := mode.locks()
			if spared, err := spares(ctx, q, group); err == nil && spared {
				locks = PauseGroup.locks()
			}
			found, err := holders(ctx, q, locks)
			end()
			const undefinedTable, invalidSchema = "42P01", "3F000" // there is no extension yet
			if code := sqlState(err); err != nil && code != undefinedTable && code != invalidSchema {
				return fmt.Errorf("find blocking sessions at %s: %w", at.addr, err)
			}
			for _, b := range strangers(found) {
				if b.Group, b.Node = g, at.addr; b.Age >= time.Second {
					blocked.Blockers, blocked.Waited = append(blocked.Blockers, b), max(blocked.Waited, b.Age.Round(time.Millisecond))
				}
			}
		}
	}
	if len(blocked.Blockers) == 0 {
		return nil
	}
	return blocked
}

// spares reports whether clients of other groups can go on, with what they read and most of what they write, while a group has no primary. That is so for
// a coordinator that has copies of reference tables and nothing else: PauseGroup holds back those who write to these.
func spares(ctx context.Context, q Querier, group fsm.GroupID) (yes bool, err error) {
	if group != 0 {
		return false, nil
	}
	const only = `SELECT to_regproc('pg_catalog.citus_pause_node_within_txn') IS NOT NULL AND NOT EXISTS (SELECT FROM pg_dist_placement p JOIN pg_dist_shard s USING (shardid)
		JOIN pg_dist_partition t USING (logicalrelid) WHERE p.groupid = $1::int AND NOT (t.partmethod = 'n' AND t.repmodel = 't'))`
	if err := q.QueryRow(ctx, only, int(group)).Scan(&yes); err != nil {
		return false, fmt.Errorf("read the coordinator's locks: %w", err)
	}
	return yes, nil
}

// locks are those that are in the way of a pause, as a condition for holders.
func (m PauseMode) locks() string {
	if m == PauseGroup {
		return ofGroup
	}
	return ofFull
}

func (h *Pause) lookAt(ctx context.Context, s *seat) ([]Blocker, error) {
	found, err := holders(ctx, s, h.opts.Mode.locks())
	if err != nil {
		return nil, err
	}
	for i := range found {
		b := &found[i]
		b.Group, b.Node, b.on = s.group, s.addr, s
		if b.servant() {
			if _, err := b.end(ctx); err != nil {
				return nil, err
			}
		}
	}
	return found, nil
}

// servant reports whether it is ended without being asked for: it starts again. These are an autovacuum worker, Citus' daemon, which waits for
// a dead node, and Matriarch's looks, which are in no term.
func (b Blocker) servant() bool {
	return b.backend == "autovacuum worker" || b.backend != "client backend" && b.App == "Citus Metadata Sync Daemon" || b.ours && b.App == appName+"0"
}

// strangers leaves those that an operator may have to do something about.
func strangers(found []Blocker) []Blocker {
	return slices.DeleteFunc(slices.Clone(found), func(b Blocker) bool { return b.ours || b.servant() })
}

// end ends the session of a blocker, unless it is in another transaction by now, and reports whether it did. An autovacuum
// worker gives up its table only.
func (b Blocker) end(ctx context.Context) (bool, error) {
	const session = `SELECT coalesce(bool_or(pg_terminate_backend(pid)), false) FROM pg_stat_activity WHERE pid = $1::int AND xact_start = $2`
	const vacuum = `SELECT coalesce(bool_or(pg_cancel_backend(pid)), false) FROM pg_stat_activity WHERE pid = $1::int AND xact_start = $2`
	const daemon = `SELECT coalesce(bool_or(pg_cancel_backend(pid) AND pg_terminate_backend(pid)), false)
		FROM pg_stat_activity WHERE pid = $1::int AND xact_start = $2`
	sql := session
	switch {
	case b.Pid == 0:
		return false, nil
	case b.backend == "autovacuum worker":
		sql = vacuum
	case b.servant() && !b.ours:
		sql = daemon
	}
	var ended bool
	if err := b.on.QueryRow(ctx, sql, b.Pid, b.began).Scan(&ended); err != nil {
		return false, b.on.wrap(fmt.Errorf("end pid %d: %w", b.Pid, err))
	}
	return ended, nil
}
