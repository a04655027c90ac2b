package ops

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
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

// ListLeaderCandidates is the dry run of TransferLeader. It returns the names of the nodes that could become the Raft
// leader, or only the target's name. It cannot check how far behind a node's Raft log is, which only the leader knows.
func ListLeaderCandidates(st view.Status, target fsm.NodeID) (names []string, err error) {
	if _, ok := st.State.Nodes[st.Raft.Leader]; !ok {
		return nil, errNoLeader
	}
	for _, n := range st.State.Servers() {
		_, isDown := st.Silence(n.ID)
		isWanted := n.ID == target || target == "" && n.ID != st.Raft.Leader
		if isWanted && st.Raft.Suffrage[n.ID] == fsm.Voter && !isDown {
			names = append(names, n.Name)
		}
	}
	switch {
	case names != nil:
		return names, nil
	case target != "":
		return nil, Refusef("node %s cannot become the Raft leader: it must be a reachable Raft voter, and not an "+
			"arbiter", st.State.Name(target))
	}
	return nil, Refusef("no other Raft voter is reachable:\nHINT: see 'matriarch list'")
}
