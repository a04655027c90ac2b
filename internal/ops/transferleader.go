package ops

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
)

// TransferLeader has the Raft leader hand its leadership to a node, and returns the new leader. If to is empty, the
// leader chooses a voter. If to is the leader already, nothing changes.
func TransferLeader(ctx context.Context, c Client, st view.Status, to fsm.NodeID) (fsm.NodeID, error) {
	leader, ok := st.State.Nodes[st.Raft.Leader]
	switch {
	case !ok:
		return "", errNoLeader
	case to == leader.ID:
		return to, nil
	}
	return admin.TransferLeader.Send(ctx, c, leader, to)
}
