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

// syncOverrideTracker remembers that a user has overridden synchronous_standby_names, until the Raft log records it.
type syncOverrideTracker struct {
	*env
	pg         Configurator
	pending    atomic.Pointer[fsm.Epoch] // the epoch of the unrecorded override, or nil
	seenResets uint64                    // the highest Observation.SyncResets; only the loop uses it
}

// restoreSetting records that synchronous_standby_names was overridden, and restores the setting. The record comes
// first, because restoring removes the evidence. The setting is restored even if no Raft leader answers; the override
// then stays pending.
func (o *syncOverrideTracker) restoreSetting(ctx context.Context, t Topology, x decide.RestoreSync) error {
	recordCtx, cancel := context.WithTimeout(ctx, recordOverrideTimeout)
	defer cancel()
	o.pending.Store(&x.Epoch)
	recordErr := o.recordPending(recordCtx, t.Group.ID, x.Epoch)
	return errors.Join(recordErr, wrap("restore synchronous_standby_names", o.pg.Configure(ctx, t, x.Conf)))
}

// noticeResets treats an ALTER SYSTEM that was undone between two observations as an override. Routine checks and
// reloads undo such settings too, and commits may have returned without a standby in the meantime.
func (o *syncOverrideTracker) noticeResets(resets uint64, status decide.Sentinel) {
	if resets <= o.seenResets {
		return
	}
	o.seenResets = resets
	if status.Primary {
		o.pending.Store(&status.Epoch)
	}
}

// recordPending proposes the pending override of the given epoch, if there is one. The override stays pending only if
// another attempt can succeed: a refusal means that a newer grant exists.
func (o *syncOverrideTracker) recordPending(ctx context.Context, group fsm.GroupID, e fsm.Epoch) error {
	if !o.isPending(e) {
		return nil
	}
	if _, err := o.control.propose(ctx, fsm.SyncOverridden{Group: group, Epoch: e}); err != nil {
		return fmt.Errorf("record the override of synchronous_standby_names: %w", err)
	}
	o.pending.Store(nil)
	return nil
}

// isPending reports whether an override under the given epoch has still to be recorded.
func (o *syncOverrideTracker) isPending(e fsm.Epoch) bool {
	pending := o.pending.Load()
	return pending != nil && *pending == e
}
