package agent

import (
	"context"
	"fmt"

	"matriarch/fsm"
)

// putRestored checks by the newest state that it is still wanted: somebody may have given the restore up.
func (a *Agent) putRestored(ctx context.Context, r Topology, id string) error {
	s, err := a.cfg.Control.Read(ctx)
	if err != nil {
		return fmt.Errorf("read the newest state first: %w", err)
	}
	if now := s.Groups[r.Group.ID].Restore; now == nil || now.ID != id || !s.Restorable(r.Group.ID) {
		return errNotYet
	}
	if err := a.cfg.Postgres.InstallRestoredCopy(ctx, id); err != nil {
		return err
	}
	return a.submit(ctx, fsm.RestoreMove{Group: r.Group.ID, ID: id, Done: true})
}
