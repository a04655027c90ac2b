package credentials

import (
	"bytes"
	"context"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/ops"
	"matriarch/transport/rpc"
)

// keysAnswers holds the answers of the database nodes to one admin.KeysRequest.
type keysAnswers = map[fsm.NodeID]admin.KeysAnswer

// ReadNewestState returns the replicated state with every committed entry, from a database node's own copy. It requires
// the admin role and a Raft leader. The leader's status is no substitute, because an arbiter may be the leader.
func ReadNewestState(ctx context.Context, s rpc.Sender) (*fsm.State, error) {
	snapshot, err := admin.Snapshot.Send(ctx, s, rpc.Nearest, rpc.None{})
	if err != nil {
		return nil, err
	}
	return fsm.ReadSnapshot(bytes.NewReader(snapshot))
}

// askKeys sends a request to every node of s except the arbiters. The second result is nil if all answered.
func askKeys(ctx context.Context, c ops.Client, s *fsm.State, req admin.KeysRequest) (keysAnswers, ops.NodeErrors) {
	answers, failed := keysAnswers{}, ops.NodeErrors(nil)
	for _, n := range s.Servers() {
		if a, err := admin.Keys.Send(ctx, c, n, req); err != nil {
			failed = append(failed, err)
		} else {
			answers[n.ID] = a
		}
	}
	return answers, failed
}
