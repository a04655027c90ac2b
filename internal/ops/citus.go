package ops

import (
	"context"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/poll"
	"matriarch/transport/rpc"
)

// ReturnGroup takes a retired group back, and waits until it is in the Citus metadata of every database.
func ReturnGroup(ctx context.Context, r *Runner, id fsm.GroupID, timeout time.Duration) error {
	if err := r.Submit(ctx, fsm.GroupSet{Group: id, Retired: new(false), By: r.By}); err != nil {
		return err
	}
	err := poll.Within(ctx, timeout, func(ctx context.Context) (bool, error) {
		answers, err := admin.CitusStatus.Send(ctx, r.Client, rpc.Nearest, admin.CitusRequest{})
		return err == nil && isRegistered(answers, id), nil
	})
	return orUnfinished(err, "group %d is taken back, but not registered after %s: see 'matriarch citus status'",
		id, timeout)
}

// isRegistered reports whether the coordinator has the group's row in every database.
func isRegistered(answers []admin.CitusAnswer, g fsm.GroupID) bool {
	isPrimary := func(r citus.NodeRow) bool { return r.Group == g && r.Role == plan.RolePrimary && r.Active }
	for _, a := range answers {
		has := false
		for _, n := range a.Status.Nodes {
			has = has || n.Group == 0 && slices.ContainsFunc(n.Rows, isPrimary)
		}
		if !has {
			return false
		}
	}
	return len(answers) > 0
}
