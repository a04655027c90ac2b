package ops

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
)

// TransferLeader asks the Raft leader to transfer its leadership to the target node, and returns the new leader. If
// target is empty, the leader chooses a voter. If target is the leader already, nothing changes.
func TransferLeader(ctx context.Context, c Client, st view.Status, target fsm.NodeID) (fsm.NodeID, error) {
	leader, ok := st.State.Nodes[st.Raft.Leader]
	switch {
	case !ok:
		return "", errNoLeader
	case target == leader.ID:
		return target, nil
	}
	return admin.TransferLeader.Send(ctx, c, leader, target)
}
