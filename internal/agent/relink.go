package agent

import (
	"context"
	"errors"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// ErrDeltaUnavailable means that Converter.Relink got no answer from the converted node, and may succeed later.
var ErrDeltaUnavailable = errors.New("the node does not answer")

const (
	// relinkRetryTime is how long a standby repeats a relink that fails with ErrDeltaUnavailable. It is then cloned,
	// which needs only the primary's PostgreSQL port.
	relinkRetryTime = 5 * time.Minute
	// upgradeStallTime is how long a running standby may stand still after a major upgrade before it reports that.
	upgradeStallTime = 15 * time.Second
	// firstPromotionTimeout is how long a standby that has built its new directory waits for the converted node's
	// promotion. It then discards that directory, and builds it again once there is a primary.
	firstPromotionTimeout = 10 * time.Second
)

// relinkFailure says why a standby could not reuse its files after a major upgrade.
type relinkFailure struct {
	epoch fsm.Epoch // see decide.View.FailedRelinkEpoch
	cause string
}

// relink builds the standby's data directory of the new major version. After a lasting failure, the rules choose a
// clone.
func (a *Agent) relink(ctx context.Context, v decide.View, x decide.Relink) error {
	r, group := a.rebuilder, a.control.group(v.State)
	isEarly := x.Epoch != group.Lease.Epoch // The converted node is not promoted yet.
	isDue := func(s *fsm.State, g fsm.Group) bool {
		isCurrent := g.Epoch == x.Epoch || isEarly && g.LastPromotion().Epoch == x.Epoch
		return isCurrent && !s.MustKeepFormerData(g, a.self)
	}
	if err := a.control.confirmDecision(ctx, group.ID, isDue); err != nil {
		return err
	}
	var claimErr error
	err := a.cfg.Converter.Relink(ctx, v.State, func() error {
		if isEarly {
			if err := r.awaitFirstPromotion(ctx, group); err != nil {
				return err
			}
		}
		claimErr = r.claimFormerData(ctx, group)
		return claimErr
	})
	if err == nil || claimErr != nil || ctx.Err() != nil ||
		errors.Is(err, ErrDeltaUnavailable) && r.deltaTimer.Observe(time.Now(), x.Epoch) < relinkRetryTime {
		return err
	}
	if isEarly {
		a.log.Info("could not reuse this standby's files yet; it waits for a primary", "error", err)
	} else {
		a.log.Warn("could not reuse this standby's files after the major upgrade; it needs a clone", "error", err)
	}
	r.failedRelink.Store(&relinkFailure{x.Epoch, err.Error()})
	return nil
}

// awaitFirstPromotion waits until a primary runs on the data of the given upgraded group. Until then, every standby
// keeps its old data, because the converted directory may fail to start.
func (r *rebuilder) awaitFirstPromotion(ctx context.Context, upgraded fsm.Group) error {
	ctx, cancel := context.WithTimeout(ctx, firstPromotionTimeout)
	defer cancel()
	err := poll.Until(ctx, openPollInterval, func() (bool, error) {
		g := r.control.group(r.control.State())
		return g.SystemID == upgraded.SystemID && g.HasHolder() && !g.Lease.Revoked && g.IsPromotedIn(g.Epoch), nil
	})
	return wrapError("the converted node was not promoted", err)
}

// claimFormerData obtains the right to give up the data from before a major upgrade. It returns errRetry if another
// standby has that right.
func (r *rebuilder) claimFormerData(ctx context.Context, g fsm.Group) error {
	if !g.Former.MayRelink || !g.Former.AwaitsFirstStandby { // The upgrade predates claims, or needs none any more.
		return nil
	}
	res, err := r.control.propose(ctx, fsm.UpgradeClaim{Node: r.self})
	if err != nil || res.OK {
		return wrapError("could not record that this standby gives up its old data", err)
	}
	if s := r.control.State(); s.MustKeepFormerData(s.Groups[g.ID], r.self) {
		return errRetry
	}
	return errors.New(res.Reason)
}

// endCloneForRelink returns a context that ends once a standby which is cloned only to keep its old data may be
// relinked instead.
func (r *rebuilder) endCloneForRelink(ctx context.Context, v decide.View) (_ context.Context, cancel func()) {
	if !decide.ClonesToKeepFormerData(v) {
		return ctx, func() {}
	}
	return poll.While(ctx, func() bool {
		s := r.control.State()
		return s.MustKeepFormerData(r.control.group(s), r.self)
	})
}

// relinkCondition returns the condition by which the other standbys learn that this one needs a clone. It is zero if
// relinking has not failed under the current primary, or if the clone is complete.
func (a *Agent) relinkCondition(v decide.View) fsm.Condition {
	g, failure := a.control.group(v.State), a.rebuilder.failedRelink.Load()
	if failure == nil || failure.epoch != g.Lease.Epoch || v.Local.SystemID != g.Former.SystemID {
		return fsm.Condition{}
	}
	return fsm.RelinkFailed.With(failure.cause)
}

// upgradeStallTracker detects a standby that stands still while its group awaits the first standby after a major
// upgrade. Such a standby cannot replay the old WAL, or cannot reach the primary.
type upgradeStallTracker struct{ timer poll.StallTimer[fsm.LSN] }

// update returns the condition that reports a standstill, or the zero Condition.
func (t *upgradeStallTracker) update(v decide.View, g fsm.Group, hasStarted bool, now time.Time) fsm.Condition {
	isAwaited := g.Former.MayRelink && g.Former.AwaitsFirstStandby && g.HasHolder() && g.IsPromotedIn(g.Epoch) &&
		g.Lease.Holder != v.Self
	if !isAwaited || !v.PG.Reachable && !hasStarted || v.PG.Streaming || v.Job == fsm.StateStopping {
		*t = upgradeStallTracker{}
	} else if t.timer.Observe(now, v.PG.LSN) >= upgradeStallTime {
		return fsm.UpgradeStalled.With()
	}
	return fsm.Condition{}
}
