package agent

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/message"
)

// ineligibleDuration is how long a node reports that it cannot become primary after its promotion was refused.
const ineligibleDuration = 30 * time.Second

// releaser gives up this node's lease, so that another node can become primary. If the cause was that this node could
// not be promoted, releaser remembers the reason, and the node reports it for ineligibleDuration.
type releaser struct {
	*env
	pg          ShutdownReader
	replayer    Replayer
	overrides   *syncOverrideTracker
	lastRefusal atomic.Pointer[refusedPromotion]
}

type refusedPromotion struct {
	reason string
	at     time.Time
}

// findPromotionObstacle returns why this node cannot be promoted now, or the zero Condition.
func (e *env) findPromotionObstacle() fsm.Condition {
	// As a primary at an address that is not recorded for it, this server might get another node's queries.
	if s := e.control.State(); e.advertised.ID != "" {
		if others := s.ListNodesAtAddressOf(e.advertised); len(others) > 0 {
			return fsm.CannotPromote.With("its advertised address is recorded for node "+others[0].Name, false, false)
		}
		if own, isMember := s.Nodes[e.self]; isMember && own.Postgres != e.advertised.Postgres {
			return fsm.CannotPromote.With("its advertised address is not recorded yet", false, false)
		}
	}
	return e.sentinel.status().PromotionObstacle
}

// promotionObstacle returns why this node cannot be promoted or recently could not, or else the zero Condition. A past
// refusal appears only in the node's report, so an election still chooses the node if no other member qualifies.
func (r *releaser) promotionObstacle() fsm.Condition {
	reason := r.findPromotionObstacle()
	if last := r.lastRefusal.Load(); reason.Code == "" && last != nil && time.Since(last.at) <= ineligibleDuration {
		return fsm.CannotPromote.With(last.reason, false, false)
	}
	return reason
}

// explainPrimaryExit returns how the primary that held the lease ended, or the zero Reason if that is unknown.
//
// A node that stops without a Raft majority cannot release its lease. After its restart, it may start PostgreSQL as a
// standby, and then stop that standby with an immediate shutdown in order to release the lease. The new sentinel's last
// exit then describes the standby, and not the primary.
func explainPrimaryExit(v decide.View, l fsm.Lease) fsm.Reason {
	switch {
	case l.Instance == v.Instance:
		return v.Sentinel.Exit
	case v.Local.StoppedAsPrimary:
		return fsm.ReasonStoppedCleanly.With()
	}
	return fsm.Reason{}
}

// release releases the lease, and reports the position of the shutdown checkpoint if PostgreSQL has stopped cleanly. It
// returns nil if the state machine refuses the command, because a refusal means that the lease is already free.
func (r *releaser) release(ctx context.Context, group fsm.GroupID, e fsm.Epoch, reason fsm.Reason) error {
	// The next election must know that synchronous_standby_names was overridden.
	if err := r.overrides.recordPending(ctx, group, e); err != nil {
		return err
	}
	cmd := fsm.Release{Group: group, Epoch: e, Reason: reason}
	if err := r.addCleanShutdown(ctx, &cmd); err != nil {
		r.log.Warn("could not read PostgreSQL's shutdown state: the election continues without it", "error", err)
	}
	if cmd.LSN != 0 {
		cmd.Reason = cmd.Reason.Or(fsm.ReasonStoppedCleanly.With())
	}
	cmd.Reason = cmd.Reason.Or(fsm.ReasonServerEnded.With())
	_, err := r.control.propose(ctx, cmd)
	return wrapError("could not release the lease", err)
}

// addCleanShutdown records a clean shutdown of the primary in the command that releases the lease. It adds the position
// of the shutdown checkpoint only if the server wrote that checkpoint under this lease, and has not run since.
func (r *releaser) addCleanShutdown(ctx context.Context, cmd *fsm.Release) error {
	local, err := r.store.Local()
	if err != nil || !local.HasUsableData() || local.Unmanaged {
		return err
	}
	cmd.StoppedCleanly = local.StoppedAsPrimary
	tl, last, ok, err := r.pg.ReadShutdownState(ctx)
	if err == nil && ok && local.LineageOf(tl) == cmd.Epoch {
		cmd.Timeline, cmd.LSN = tl, last
		cmd.StoppedCleanly = true
	}
	return err
}

// decline releases the lease without promoting the server, so that another node can be elected. It first makes the
// sentinel refuse any promotion in epoch e. Otherwise a restarted agent with a stale copy of the state could still
// promote the server.
func (r *releaser) decline(ctx context.Context, group fsm.GroupID, e fsm.Epoch, cause error) error {
	if ctx.Err() != nil {
		return cause
	}
	if err := r.sentinel.RefuseEpoch(ctx, e); err != nil {
		return fmt.Errorf("%w; could not record that this node declines to become primary (lease epoch %s): %w",
			cause, e, err)
	}
	if !errors.Is(cause, ErrEpochRefused) { // A refused epoch does not keep this node from winning the next one.
		r.lastRefusal.Store(&refusedPromotion{cause.Error(), time.Now()})
	}
	if err := r.release(ctx, group, e, fsm.Quote(cause.Error())); err != nil {
		return fmt.Errorf("%w; %w", cause, err)
	}
	r.log.Error("could not become primary: released the lease so that another node can be elected", "epoch",
		e.String(), "error", cause)
	return errRetry
}

// declineIfReplayIncomplete releases the lease if replay has ended before the WAL position with which this node won the
// election. It reads the position again, because the last observation may predate the replay of the last record.
func (r *releaser) declineIfReplayIncomplete(ctx context.Context, t Topology, x decide.DeclineGrant) error {
	end, err := r.replayer.FindWALEnd(ctx)
	if err != nil {
		return fmt.Errorf("could not determine where replay ended: %w", err)
	}
	local, err := r.store.Local()
	if err != nil {
		return err
	}
	if end.LSN >= x.ElectedLSN && local.LineageOf(end.Timeline) == x.From {
		return errRetry
	}
	return r.decline(ctx, t.Group.ID, x.Epoch, message.Errorf("replay should have reached %s, but ended at %s on "+
		"timeline %d:"+
		"\nHINT: see PostgreSQL's log", x.ElectedLSN, end.LSN, end.Timeline))
}
