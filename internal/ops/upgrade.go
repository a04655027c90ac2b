package ops

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// FinishUpgrade ends a rolling upgrade of Matriarch. It raises the version of the Raft commands that the cluster uses
// to the newest version that all nodes support, and returns that version. If the cluster uses the version already,
// nothing changes and isRaised is false.
func FinishUpgrade(ctx context.Context, r *Runner, s *fsm.State) (version int, isRaised bool, err error) {
	u := view.NewUpgrade(s)
	if !u.IsUnfinished() {
		return u.ClusterVersion, false, nil
	}
	return u.CommonVersion, true, r.Submit(ctx, fsm.ProtocolSet{Version: u.CommonVersion})
}
