package credentials

import (
	"bytes"
	"context"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/transport/rpc"
)

// keysAnswers holds each database node's answer to one request about its CA keys or passwords.
type keysAnswers = map[fsm.NodeID]certificates.KeysAnswer

// ReadNewestState returns the cluster state from a database node, including every committed Raft entry. The caller
// needs the admin role, and a Raft leader must exist. The state is not simply read from the leader, because the leader
// may be an arbiter, and arbiters are less trusted than database nodes.
func ReadNewestState(ctx context.Context, s rpc.Sender) (*fsm.State, error) {
	snapshot, err := admin.Snapshot.Send(ctx, s, rpc.Nearest, rpc.None{})
	if err != nil {
		return nil, err
	}
	return fsm.ReadSnapshot(bytes.NewReader(snapshot))
}

// sendKeysRequest sends req to every database node of s, and returns the answers. The second result lists the failed
// calls, and is nil if all nodes answered.
func sendKeysRequest(
	ctx context.Context, c ops.Client, s *fsm.State, req certificates.KeysRequest,
) (keysAnswers, ops.NodeErrors) {
	answers, failed := keysAnswers{}, ops.NodeErrors(nil)
	for _, n := range s.Servers() {
		if a, err := certificates.Keys.Send(ctx, c, n, req); err != nil {
			failed = append(failed, err)
		} else {
			answers[n.ID] = a
		}
	}
	return answers, failed
}
