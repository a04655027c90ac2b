package pause

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
)

// These SQL conditions on the pg_locks row l select the locks that conflict with a pause of clients. ModeFull needs a
// lock on pg_dist_node. ModeGroup needs Citus' advisory locks for writes to shards, which objsubid identifies. Both
// modes write to the table matriarch.conductor.
const (
	conflictingLocksPrefix = `l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND (l.locktype = 'relation' AND l.mode <> 'AccessShareLock'
			AND l.relation = 'matriarch.conductor'::regclass OR `
	fullPauseLocks = conflictingLocksPrefix +
		`l.locktype = 'relation' AND l.relation = 'pg_catalog.pg_dist_node'::regclass)`
	groupPauseLocks = conflictingLocksPrefix + `l.locktype = 'advisory' AND l.objsubid IN (4, 5, 8))`
)

// findBlockers lists the transactions on all nodes that hold locks which are needed to pause clients, oldest first. As
// a side effect it terminates the background processes among them, such as autovacuum. These stay in the list until
// they have exited. Transactions that are younger than Options.Grace are omitted.
func (p *Pause) findBlockers(ctx context.Context) ([]metadata.Blocker, error) {
	var mu sync.Mutex
	var all []metadata.Blocker
	errs := p.forEachParticipant(func(s *participant) error {
		found, err := p.findBlockersOn(ctx, s)
		mu.Lock()
		defer mu.Unlock()
		all = append(all, found...)
		return metadata.Wrap(err, "searching for blocking sessions")
	})
	all = slices.DeleteFunc(all, func(b metadata.Blocker) bool { return b.Age < p.opts.Grace })
	slices.SortFunc(all, func(a, b metadata.Blocker) int { return a.Began.Compare(b.Began) })
	return all, errors.Join(errs...)
}

// CheckBlockers returns a *Blocked error if transactions older than one second hold locks that a switchover of the
// group would need in order to pause clients. It locks nothing.
func CheckBlockers(ctx context.Context, pool *citus.Pool, wants []plan.Wanted, group fsm.GroupID, mode Mode) error {
	blocked := &Blocked{}
	for _, w := range wants {
		places := w.PrimaryEndpoints()
		for _, g := range w.Groups() {
			at, ok := places[g]
			if !ok || g == group {
				continue
			}
			q, end, err := pool.Dialer.DialOnce(ctx, at)
			if err != nil {
				return err
			}
			locks := mode.conflictingLocksSQL()
			if spared, err := hasOnlyReferenceTables(ctx, q, group); err == nil && spared {
				locks = ModeGroup.conflictingLocksSQL()
			}
			found, err := metadata.ListLockHolders(ctx, q, locks)
			end()
			const undefinedTable, invalidSchema = "42P01", "3F000" // there is no extension yet
			if code := pgxutil.State(err); err != nil && code != undefinedTable && code != invalidSchema {
				return fmt.Errorf("could not search for blocking sessions at %s: %w", at.Addr, err)
			}
			for _, b := range metadata.UserBlockers(found) {
				b.Group, b.Node = g, at.Addr
				if b.Age >= time.Second {
					blocked.Blockers = append(blocked.Blockers, b)
					blocked.Waited = max(blocked.Waited, b.Age.Round(time.Millisecond))
				}
			}
		}
	}
	if len(blocked.Blockers) == 0 {
		return nil
	}
	return blocked
}

// hasOnlyReferenceTables reports whether the given group is the coordinator and stores no shards except those of
// reference tables. A switchover of such a group has to pause only the writes to reference tables, because no other
// statement on a worker needs the coordinator's data.
func hasOnlyReferenceTables(ctx context.Context, q metadata.Querier, group fsm.GroupID) (yes bool, err error) {
	if group != 0 {
		return false, nil
	}
	const only = `SELECT to_regproc('pg_catalog.citus_pause_node_within_txn') IS NOT NULL AND NOT EXISTS (
		SELECT FROM pg_dist_placement p JOIN pg_dist_shard s USING (shardid)
		JOIN pg_dist_partition t USING (logicalrelid)
		WHERE p.groupid = $1::int AND NOT (t.partmethod = 'n' AND t.repmodel = 't'))`
	err = q.QueryRow(ctx, only, int(group)).Scan(&yes)
	return yes, metadata.Wrap(err, "checking whether the coordinator has only reference tables")
}

// conflictingLocksSQL returns an SQL condition on the pg_locks row l. It selects the locks that conflict with a pause
// in mode m.
func (m Mode) conflictingLocksSQL() string {
	if m == ModeGroup {
		return groupPauseLocks
	}
	return fullPauseLocks
}

func (p *Pause) findBlockersOn(ctx context.Context, s *participant) ([]metadata.Blocker, error) {
	found, err := metadata.ListLockHolders(ctx, s, p.opts.Mode.conflictingLocksSQL())
	if err != nil {
		return nil, err
	}
	for i := range found {
		b := &found[i]
		b.Group = s.group
		b.Node = s.Addr
		b.Session = s
		if b.IsBackground() {
			if _, err := b.Terminate(ctx); err != nil {
				return nil, err
			}
		}
	}
	return found, nil
}

// Blocked is the error returned when other transactions keep a switchover from getting the locks that pause clients.
type Blocked struct {
	Waited   time.Duration
	Blockers []metadata.Blocker // empty if many short transactions took turns
}

func (e *Blocked) Error() string { return e.text().Line }

// MessageParts returns the detail and the hint of the error.
func (e *Blocked) MessageParts() []message.Parts { return e.text().Parts }

func (e *Blocked) text() message.Text {
	if len(e.Blockers) == 0 {
		return message.Format("could not lock the Citus metadata within %s:"+
			"\nHINT: try again when there is less traffic", fsm.FormatDuration(e.Waited))
	}
	var list []string
	remedy := "--force does not roll back prepared transactions"
	for _, b := range e.Blockers {
		list = append(list, plan.DescribeHolder(b.LockHolder)+": "+plan.DescribeRemedy(b.LockHolder))
		if b.Pid != 0 {
			remedy = "wait for these transactions, terminate them, or use --force"
		}
	}
	return message.Format("open transactions have blocked the Citus metadata lock for %s:\nDETAIL: %s;\nHINT: %s",
		fsm.FormatDuration(e.Waited), message.Join(list, "; "), remedy)
}
