package agent

import (
	"context"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// relinkFailure says why a standby could not reuse its files after a major upgrade.
type relinkFailure struct {
	epoch fsm.Epoch // see decide.View.FailedRelinkEpoch
	cause string
}

// relink builds the standby's data directory of the new major version. After a failure, the rules choose a clone.
func (a *Agent) relink(ctx context.Context, v decide.View, x decide.Relink) error {
	if err := a.rebuilder.confirmPrimary(ctx, a.control.group(v.State).ID, x.Epoch); err != nil {
		return err
	}
	err := a.cfg.Converter.Relink(ctx, v.State)
	if err == nil || ctx.Err() != nil {
		return err
	}
	a.log.Warn("could not reuse this standby's files after the major upgrade; it needs a clone", "error", err)
	a.rebuilder.failedRelink.Store(&relinkFailure{x.Epoch, err.Error()})
	return nil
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
