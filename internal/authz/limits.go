package authz

import (
	"context"
	"encoding/json"

	"matriarch/fsm"
	"matriarch/internal/util/limit"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

var (
	viewerQuota = transport.Quota{Conns: 32, RequestBytes: 16 << 10}
	// operatorQuota limits the connections and the request size of a user with the role operator or admin. It is large
	// because some commands call all nodes of a large cluster at once.
	operatorQuota = transport.Quota{Conns: 2048, RequestBytes: transport.MaxRequest}
)

// callsPerViewer is how many RPCs of one user with the role viewer a node handles at once. Further RPCs wait.
const callsPerViewer = 2

// isViewerOrUnknown reports whether a user's key is unknown or belongs to a user with the read-only role viewer. It
// consults this node's copy of the cluster state.
func (g *Guard) isViewerOrUnknown(key string) bool {
	u, _ := g.Env.CommittedState().UserOf(key)
	return !u.Role.Covers(fsm.Operator)
}

// NewUserServer returns the server that authorizes and relays users' RPCs. It limits each user's connections, request
// size and concurrency according to the user's role.
func (g *Guard) NewUserServer() *transport.RPCServer {
	var calls limit.Semaphores
	server := transport.NewRelayServer(g.Env.Log, func(
		ctx context.Context, from transport.Peer, to, call string, body json.RawMessage,
	) (json.RawMessage, error) {
		if g.isViewerOrUnknown(from.Key) {
			release, err := calls.Acquire(ctx, from.Key, callsPerViewer)
			if err != nil {
				return nil, rpc.Refusef("the request timed out while waiting for other requests of the same user")
			}
			defer release()
			if m := rpc.Lookup(call); m != nil && m.ViewersAskLeader {
				to = string(g.leaderOrSelf())
			}
		}
		return g.relay(ctx, from, to, call, body)
	})
	server.LimitUsers(func(from transport.Peer) transport.Quota {
		if g.isViewerOrUnknown(from.Key) {
			return viewerQuota
		}
		return operatorQuota
	})
	return server
}

// leaderOrSelf returns the Raft leader, or this node if the leader is unknown or an arbiter.
func (g *Guard) leaderOrSelf() fsm.NodeID {
	if leader, ok := g.Env.State().Nodes[g.Env.Consensus.Status().Leader]; ok && !leader.IsArbiter() {
		return leader.ID
	}
	return g.Env.Self.NodeID
}
