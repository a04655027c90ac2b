package unlogged

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/internal/errutil"
)

const (
	// maxRebuilds is the number of sessions that rebuild indexes at the same time.
	maxRebuilds = 4
	// firstTurn is how long a rebuild may keep other indexes waiting. An index's owner can make it last forever, but a
	// large index must be finished too, so each round with an interruption multiplies the turn by turnFactor.
	firstTurn  = 15 * time.Second
	turnFactor = 4
	// retryDelay is how long a round goes without a result before it repeats its failed rebuilds.
	retryDelay = 10 * time.Second
)

var errTurnEnded = errors.New("its rebuild was interrupted in favor of other indexes")

// gistIndex names an index for SQL.
type gistIndex struct{ database, name string }

// rebuildRound is one attempt to rebuild each empty index.
type rebuildRound struct {
	*Relations
	reportDelay func(error)
	waiting     atomic.Int64 // the indexes that wait for a session, or for a round with a longer turn
}

// RebuildGiSTIndexes rebuilds the unlogged GiST indexes that a restart of this primary has left without pages. It
// connects only to the databases that have such an index. A failure, a lock or a slow index does not stop the work on
// the others. It calls reportDelay repeatedly during a long rebuild. Calls of RebuildGiSTIndexes must not overlap.
func (r *Relations) RebuildGiSTIndexes(ctx context.Context, reportDelay func(error)) error {
	indexes, listErr := r.listEmptyIndexes(ctx)
	round := &rebuildRound{Relations: r, reportDelay: reportDelay}
	err := round.run(indexes, func(index gistIndex) error { return round.rebuild(ctx, index) })
	if errors.Is(err, errTurnEnded) {
		r.rebuildTurn *= turnFactor
	} else if err == nil {
		r.rebuildTurn = firstTurn
	}
	return errors.Join(listErr, err)
}

// run calls rebuild for the queued indexes, in up to maxRebuilds goroutines, and returns their last errors. A slow
// rebuild may keep the round from ever ending, so a failed index joins the queue again meanwhile.
func (r *rebuildRound) run(queue []gistIndex, rebuild func(gistIndex) error) error {
	type result struct {
		index gistIndex
		err   error
	}
	results := make(chan result)
	var failed []gistIndex
	var failures, interruptions []error
	for running := 0; running > 0 || len(queue) > 0; {
		for ; running < maxRebuilds && len(queue) > 0; running++ {
			index := queue[0]
			queue = queue[1:]
			go func() { results <- result{index, rebuild(index)} }()
		}
		r.waiting.Store(int64(len(queue) + len(interruptions)))
		select {
		case res := <-results:
			running--
			if errors.Is(res.err, errTurnEnded) {
				interruptions = append(interruptions, res.err)
			} else if res.err != nil {
				failed = append(failed, res.index)
				failures = append(failures, res.err)
			}
		case <-time.After(retryDelay):
			queue = slices.Concat(queue, failed)
			failed, failures = nil, nil
		}
	}
	errs := slices.Concat(failures, interruptions)
	// A stable order keeps the reported text the same from one round to the next.
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errors.Join(errs...)
}

// runLimited calls f for each number below count, in up to maxRebuilds goroutines, and returns all errors.
func runLimited(count int, f func(int) error) error {
	errs := make([]error, count)
	var calls errgroup.Group
	calls.SetLimit(maxRebuilds)
	for i := range count {
		calls.Go(func() error {
			errs[i] = f(i)
			return nil
		})
	}
	_ = calls.Wait()
	return errors.Join(errs...)
}

// gistIndexesSQL takes no lock on an index.
const gistIndexesSQL = `SELECT i.oid::regclass::text FROM pg_class i JOIN pg_am a ON a.oid = i.relam
	WHERE i.relpersistence = 'u' AND i.relkind = 'i' AND a.amhandler = 'gisthandler'::regproc
		AND i.relfilenode::text = ANY($1) ORDER BY i.oid`

// listEmptyIndexes may also return an index that merely has the file number of an empty one in another directory.
func (r *Relations) listEmptyIndexes(ctx context.Context) ([]gistIndex, error) {
	oids, files, findErr := r.findDatabasesWithEmptyIndexes()
	if len(oids) == 0 {
		return nil, findErr
	}
	databases, resolveErr := r.resolveDatabases(ctx, oids)
	found := make([][]gistIndex, len(databases))
	err := runLimited(len(databases), func(i int) error {
		index := gistIndex{database: databases[i]}
		action := "list the unlogged GiST indexes of database " + index.database
		return r.sessions.InDatabase(ctx, action, index.database, func(c *pgx.Conn) error {
			rows, _ := c.Query(ctx, gistIndexesSQL, files)
			_, err := pgx.ForEachRow(rows, []any{&index.name}, func() error {
				found[i] = append(found[i], index)
				return nil
			})
			return err
		}, configureForRebuild)
	})
	return slices.Concat(found...), errors.Join(findErr, resolveErr, err)
}

func configureForRebuild(cfg *pgx.ConnConfig) {
	cfg.RuntimeParams["lock_timeout"] = "3s"
	cfg.RuntimeParams["citus.override_table_visibility"] = "off" // The shards have indexes too.
}

// rebuild rebuilds an index in a session of its own, unless the index has pages.
func (r *rebuildRound) rebuild(ctx context.Context, index gistIndex) error {
	action := fmt.Sprintf("rebuild index %s in database %s", index.name, index.database)
	return r.sessions.InDatabase(ctx, action, index.database, func(c *pgx.Conn) error {
		var isEmpty bool
		err := c.QueryRow(ctx, "SELECT pg_relation_size($1::text::regclass) = 0", index.name).Scan(&isEmpty)
		if !isEmpty {
			return err
		}
		r.host.Log.Info("rebuilding an unlogged GiST index", "database", index.database, "index", index.name)
		watchCtx, stop := context.WithCancel(ctx)
		var watcher sync.WaitGroup
		var isInterrupted bool
		pid := c.PgConn().PID()
		watcher.Go(func() { isInterrupted = r.limitTurn(watchCtx, index, pid) })
		_, err = c.Exec(ctx, "REINDEX INDEX "+index.name)
		stop()
		watcher.Wait()
		if err != nil && isInterrupted {
			return errutil.Wrap(errTurnEnded, "after %s", fsm.FormatDuration(r.rebuildTurn))
		}
		return err
	}, configureForRebuild)
}

// limitTurn watches a rebuild until ctx ends. It reports a long one, and terminates its session after its turn if
// another index waits. A cancel would not do, because a function in the index can catch that.
func (r *rebuildRound) limitTurn(ctx context.Context, index gistIndex, pid uint32) (isInterrupted bool) {
	for began := time.Now(); poll.Sleep(ctx, min(r.rebuildTurn, firstTurn)); {
		r.reportDelay(fmt.Errorf("the rebuild of index %s in database %s has not finished", index.name, index.database))
		if time.Since(began) >= r.rebuildTurn && r.waiting.Load() > 0 {
			isInterrupted = true
			// A failure is repeated in the next iteration.
			_ = r.sessions.Exec(ctx, "interrupt a rebuild", "SELECT pg_terminate_backend($1)", pid)
		}
	}
	return isInterrupted
}
