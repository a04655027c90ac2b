package switchover

import (
	"context"

	"matriarch/fsm"
)

// asRestartOfAllGroups describes the running major upgrade as the proxies see it.
func asRestartOfAllGroups(s *fsm.State) fsm.Group {
	return fsm.Group{ID: fsm.NoGroup, Op: &fsm.Operation{ID: s.Cluster.Upgrade.OperationID(), Kind: fsm.Restart}}
}

// PrepareSessionsForUpgrade makes all proxies read their idle sessions, so that a major upgrade's pause need not.
func (pl Planner) PrepareSessionsForUpgrade(ctx context.Context, s *fsm.State) {
	pl.prepareSessions(ctx, s, asRestartOfAllGroups(s), "")
}

// HoldSessionsForUpgrade makes all proxies park the sessions of all groups, as a switchover does for one.
func (pl Planner) HoldSessionsForUpgrade(ctx context.Context, s *fsm.State) {
	pl.holdSessions(ctx, s, asRestartOfAllGroups(s))
}
