package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// recordOverrideTimeout limits how long the repair of synchronous_standby_names waits for the Raft log.
const recordOverrideTimeout = 250 * time.Millisecond

// restoreSync records that synchronous_standby_names was overridden, and restores the setting. The record comes first,
// because restoring removes the evidence. The setting is restored even if no Raft leader answers; the agent then
// remembers the override until it is recorded.
func (a *Agent) restoreSync(ctx context.Context, r Topology, x decide.RestoreSync) error {
	recordCtx, cancel := context.WithTimeout(ctx, recordOverrideTimeout)
	defer cancel()
	a.unrecordedOverride.Store(&x.Epoch)
	recordErr := a.recordOverride(recordCtx, r.Group.ID, x.Epoch)
	if err := a.cfg.Postgres.Configure(ctx, r, x.Conf); err != nil {
		return errors.Join(recordErr, fmt.Errorf("restore synchronous_standby_names: %w", err))
	}
	return recordErr
}

// noticeSyncResets treats an ALTER SYSTEM that was undone between two observations as an override. Routine checks and
// reloads undo such settings too, and commits may have returned without a standby in the meantime.
func (a *Agent) noticeSyncResets(v decide.View) {
	if a.obs.SyncResets <= a.seenSyncResets {
		return
	}
	a.seenSyncResets = a.obs.SyncResets
	if v.Sentinel.Primary {
		a.unrecordedOverride.Store(&v.Sentinel.Epoch)
	}
}

// recordOverride proposes the pending override of the given epoch, if there is one. The override stays pending only if
// another attempt can succeed: a refusal means that a newer grant exists.
func (a *Agent) recordOverride(ctx context.Context, group fsm.GroupID, e fsm.Epoch) error {
	if !a.hasUnrecordedOverride(e) {
		return nil
	}
	if _, err := a.propose(ctx, fsm.SyncOverridden{Group: group, Epoch: e}); err != nil {
		return fmt.Errorf("record the override of synchronous_standby_names: %w", err)
	}
	a.unrecordedOverride.Store(nil)
	return nil
}

// hasUnrecordedOverride reports whether the agent has still to record an override under the given epoch.
func (a *Agent) hasUnrecordedOverride(e fsm.Epoch) bool {
	pending := a.unrecordedOverride.Load()
	return pending != nil && *pending == e
}
