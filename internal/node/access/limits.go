package access

import (
	"context"
	"encoding/json"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/limit"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

var (
	viewerQuota = transport.Quota{Conns: 32, RequestBytes: 16 << 10}
	// operatorQuota also applies to admins. Some of their commands call all nodes of a large cluster at once.
	operatorQuota = transport.Quota{Conns: 2048, RequestBytes: transport.MaxRequest}
)

// callsPerViewer is how many calls of one viewer a node carries out at once. Further calls wait.
const callsPerViewer = 2

// isViewerOrUnknown reports whether this node's copy of the state gives a key no role above viewer.
func (g *Guard) isViewerOrUnknown(key string) bool {
	u, _ := g.Env.State().UserOf(key)
	return !u.Role.Covers(fsm.Operator)
}

// NewUserServer returns the server for users' calls, with the limits of their roles.
func (g *Guard) NewUserServer() *transport.RPCServer {
	var calls limit.Semaphores
	server := transport.NewRelayServer(g.Env.Log, func(
		ctx context.Context, from transport.Peer, to, call string, body json.RawMessage,
	) (json.RawMessage, error) {
		if g.isViewerOrUnknown(from.Key) {
			release, err := calls.Acquire(ctx, from.Key, callsPerViewer)
			if err != nil {
				return nil, rpc.Refusef("the call has timed out behind other calls of the same user")
			}
			defer release()
			if call == admin.CitusStatus.Name || call == admin.CitusProgress.Name {
				to = string(g.citusReader())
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

// citusReader returns the node that reads the status of Citus for viewers: the Raft leader unless it is an arbiter, and
// otherwise this node. A viewer who could choose the node could make every node connect to the same primary.
func (g *Guard) citusReader() fsm.NodeID {
	if leader, ok := g.Env.State().Nodes[g.Env.Consensus.Status().Leader]; ok && !leader.IsArbiter() {
		return leader.ID
	}
	return g.Env.Self.NodeID
}
