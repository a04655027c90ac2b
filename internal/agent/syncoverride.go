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
func (a *Agent) restoreSync(ctx context.Context, r Roster, x decide.RestoreSync) error {
	recordCtx, cancel := context.WithTimeout(ctx, recordOverrideTimeout)
	defer cancel()
	a.unrecordedOverride.Store(&x.Epoch)
	recordErr := a.submit(recordCtx, fsm.SyncOverridden{Group: r.Group.ID, Epoch: x.Epoch})
	if recordErr == nil {
		a.unrecordedOverride.Store(nil)
	}
	if err := a.cfg.Postgres.Configure(ctx, r, x.Conf); err != nil {
		return errors.Join(recordErr, fmt.Errorf("restore synchronous_standby_names: %w", err))
	}
	return recordErr
}

// hasUnrecordedOverride reports whether restoreSync has still to record an override under the given epoch.
func (a *Agent) hasUnrecordedOverride(e fsm.Epoch) bool {
	pending := a.unrecordedOverride.Load()
	return pending != nil && *pending == e
}
