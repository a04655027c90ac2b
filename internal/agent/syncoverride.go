package agent

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// recordOverrideTimeout limits how long the repair of synchronous_standby_names waits for the Raft log.
const recordOverrideTimeout = 250 * time.Millisecond

// syncOverrideTracker remembers that a user has overridden synchronous_standby_names, or has acted as a false standby,
// until that is recorded in the Raft log.
type syncOverrideTracker struct {
	*env
	pg         Configurator
	pending    atomic.Pointer[fsm.Epoch] // the epoch of the unrecorded override, or nil
	seenResets uint64                    // the highest Observation.SyncResets; only the main loop uses it

	pendingFalseStandby atomic.Pointer[fsm.SyncOverridden] // the unrecorded false standby, or nil
}

// restoreSetting records in the Raft log that synchronous_standby_names was overridden, and then restores the setting.
// The record comes first, because restoring removes the evidence. If no Raft leader answers, the setting is still
// restored, and the override is recorded later.
func (o *syncOverrideTracker) restoreSetting(ctx context.Context, t Topology, x decide.RestoreSync) error {
	recordCtx, cancel := context.WithTimeout(ctx, recordOverrideTimeout)
	defer cancel()
	if !o.hasPendingFalseStandby(x.Epoch) { // The record of a false standby also covers an override.
		o.pending.Store(&x.Epoch)
	}
	recordErr := o.recordPending(recordCtx, t.Group.ID, x.Epoch)
	return errors.Join(recordErr, wrapError("could not restore synchronous_standby_names",
		o.pg.Configure(ctx, t, x.Conf)))
}

// noticeResets detects an override of synchronous_standby_names that was undone before the agent observed it. The
// argument resets counts how often an ALTER SYSTEM of that parameter was undone. If the count has grown, the override
// is noted, because commits may have returned without a standby in the meantime.
func (o *syncOverrideTracker) noticeResets(resets uint64, status decide.Sentinel) {
	if resets <= o.seenResets {
		return
	}
	o.seenResets = resets
	if status.Primary {
		o.pending.Store(&status.Epoch)
	}
}

// noticeFalseStandby notes a false standby that an observation has found. The argument found may be nil.
func (o *syncOverrideTracker) noticeFalseStandby(g fsm.Group, found *fsm.FalseStandby) {
	if !found.IsNewTo(g) || found.Role == "" && o.hasPendingFalseStandby(g.Epoch) {
		return
	}
	o.pendingFalseStandby.Store(&fsm.SyncOverridden{Group: g.ID, Epoch: g.Epoch, FalseStandby: found})
}

func (o *syncOverrideTracker) hasPendingFalseStandby(e fsm.Epoch) bool {
	record := o.pendingFalseStandby.Load()
	return record != nil && record.Epoch == e
}

// recordPending writes to the Raft log that synchronous_standby_names was overridden in epoch e, if such an override is
// still unrecorded. A failed proposal can be retried. A refused proposal is final, because a refusal means that a newer
// lease was granted.
func (o *syncOverrideTracker) recordPending(ctx context.Context, group fsm.GroupID, e fsm.Epoch) error {
	if record := o.pendingFalseStandby.Load(); record != nil && record.Epoch == e {
		if _, err := o.control.propose(ctx, *record); err != nil {
			return fmt.Errorf("could not record a false synchronous standby: %w", err)
		}
		o.pendingFalseStandby.CompareAndSwap(record, nil)
	}
	if !o.isPending(e) {
		return nil
	}
	if _, err := o.control.propose(ctx, fsm.SyncOverridden{Group: group, Epoch: e}); err != nil {
		return fmt.Errorf("could not record that synchronous_standby_names was overridden: %w", err)
	}
	o.pending.Store(nil)
	return nil
}

// isPending reports whether an override or a false standby of epoch e has yet to be recorded in the Raft log.
func (o *syncOverrideTracker) isPending(e fsm.Epoch) bool {
	pending := o.pending.Load()
	return pending != nil && *pending == e || o.hasPendingFalseStandby(e)
}
