package ops

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// FinishUpgrade raises the cluster's command version to the newest that all nodes know, and returns that version. It
// changes nothing if the cluster has the version already.
func FinishUpgrade(ctx context.Context, r *Runner, s *fsm.State) (version int, isRaised bool, err error) {
	u := view.NewUpgrade(s)
	if !u.IsUnfinished() {
		return u.ClusterVersion, false, nil
	}
	return u.CommonVersion, true, r.Submit(ctx, fsm.ProtocolSet{Version: u.CommonVersion})
}
