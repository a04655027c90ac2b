package pgadapter

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
)

// reindexRetryDelay is the time after which a failed rebuild is repeated. Each attempt locks the index.
const reindexRetryDelay = 10 * time.Second

// IndexRebuilder rebuilds the unlogged GiST indexes after a restart of the primary. It runs in its own goroutine, so
// only the clients of those tables wait for it.
type IndexRebuilder struct {
	jobs    *jobwatch.Tracker
	rebuild func(ctx context.Context, reportDelay func(error)) error
	epochs  chan fsm.Epoch // the epochs in which the server is an open primary; zero while it is none
}

// notify passes on an observation of the server. It never blocks.
func (b *IndexRebuilder) notify(g fsm.Group, c decide.Conf, o pgmanager.Observation) {
	var epoch fsm.Epoch
	if o.Reachable && !o.InRecovery && c.Phase == decide.Open {
		epoch = g.Epoch
	}
	select {
	case b.epochs <- epoch:
	default:
	}
}

// Run rebuilds the indexes once in each epoch of this primary, until ctx ends.
func (b *IndexRebuilder) Run(ctx context.Context) error {
	var completed fsm.Epoch
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case epoch := <-b.epochs:
			var err error
			if !epoch.IsZero() && epoch != completed {
				err = b.rebuild(ctx, func(delay error) { b.jobs.Record(fsm.JobReindex, delay) })
			}
			b.jobs.Record(fsm.JobReindex, err)
			if err != nil {
				poll.Sleep(ctx, reindexRetryDelay)
			} else if !epoch.IsZero() {
				completed = epoch
			}
		}
	}
}
