package pgadapter

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/message"
	"matriarch/pgmanager"
)

// recordRepairTimeout limits how long the next repair of a subscription waits for the record of the previous one.
const recordRepairTimeout = time.Second

// SubscriptionKeeper makes the subscriptions into a primary wait for its synchronous standbys, and records that in the
// history. It runs in its own goroutine, so it never delays the agent's main loop.
type SubscriptionKeeper struct {
	self   fsm.NodeID
	log    *slog.Logger
	jobs   *jobwatch.Tracker
	repair func(context.Context) (changed []string, err error)
	submit func(context.Context, fsm.Command) (fsm.Result, error)

	positions  chan fsm.LSN // the observed WAL positions; 0 means that the server must be left alone
	checkedAt  fsm.LSN      // the server's WAL position before the last successful check
	unrecorded []string     // the changed subscriptions that the history does not have yet
}

// notify starts a check after an observation of the server. It never blocks.
func (k *SubscriptionKeeper) notify(g fsm.Group, c decide.Conf, o pgmanager.Observation) {
	position := o.InsertLSN // Only a primary that has answered has this position.
	if c.Phase != decide.Open || g.Mode == fsm.Off || g.Maintenance != nil {
		position = 0
	}
	select {
	case k.positions <- position:
	default:
	}
}

// Run checks the subscriptions after each observation of the server, until ctx ends.
func (k *SubscriptionKeeper) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case position := <-k.positions:
			err := k.check(ctx, position)
			k.jobs.Record(fsm.JobSubscriptions, errors.Join(err, k.record(ctx)))
		}
	}
}

// check repairs the subscriptions. It sends no query to a server that has written no WAL since the last check.
func (k *SubscriptionKeeper) check(ctx context.Context, position fsm.LSN) error {
	if position == 0 || position == k.checkedAt {
		return nil
	}
	changed, err := k.repair(ctx)
	for _, name := range changed {
		k.log.Info("changed synchronous_commit of a subscription from off to on", "subscription", name)
	}
	k.unrecorded = append(k.unrecorded, changed...)
	if err == nil {
		k.checkedAt = position
	}
	return err
}

// record writes one history entry for all changes that have none yet.
func (k *SubscriptionKeeper) record(ctx context.Context) error {
	if len(k.unrecorded) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, recordRepairTimeout)
	defer cancel()
	entry := fsm.RecordRequest{Node: k.self, What: fsm.AuditSubscriptionRepair, Subject: message.List(k.unrecorded)}
	if _, err := k.submit(ctx, entry); err != nil {
		return message.Errorf("could not record the change in the history: %w", err)
	}
	k.unrecorded = nil
	return nil
}
