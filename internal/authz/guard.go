package authz

import (
	"errors"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Guard authorizes the connections and RPCs that reach a node's peer port.
type Guard struct {
	Env *env.Env

	denials, reads limit.LogRate // for the audit trail
}

// AuthorizeCall checks a node's call against the permission table, runs its handler, and adds it to the audit trail.
func (g *Guard) AuthorizeCall(from transport.Peer, call string, body []byte, handle func() (any, error)) (any, error) {
	r := rpc.Request{
		Caller: g.classifyCaller(from), From: fsm.NodeID(from.NodeID), To: g.Env.Self.NodeID,
		State: g.Env.CommittedState(),
	}
	rule, err := CheckCall(r, call, body)
	if err != nil {
		describeCall(r.State, from, call, body).LogDenial(g.Env.Log, &g.denials)
		return nil, err
	}
	return runAudited(g, from, call, body, rule, handle)
}

// classifyCaller reports whether the caller is a database node, an arbiter or a removed node. An arbiter is also
// recognized by its certificate, because this node's copy of the state may not list it yet.
func (g *Guard) classifyCaller(p transport.Peer) rpc.Caller {
	state, id := g.Env.CommittedState(), fsm.NodeID(p.NodeID)
	_, isRemoved := state.Removed[id]
	switch {
	case isRemoved:
		return rpc.RemovedNode
	case !p.IsArbiter && !state.Nodes[id].IsArbiter():
		return rpc.DatabaseNode
	case id == g.Env.Self.NodeID:
		return rpc.LocalArbiter
	}
	return rpc.Arbiter
}

// AuthorizeConnection decides whether to accept an incoming connection of kind k. It refuses a user whose key is
// unknown, and it refuses Raft and gossip connections from nodes that were removed from the cluster. A removed node may
// still connect for RPCs, because an RPC is how it learns of its removal. A node without a state also refuses Raft and
// gossip from the arbiters that are not among its saved peers.
func (g *Guard) AuthorizeConnection(k transport.Kind, p transport.Peer) error {
	switch {
	case k == transport.KindUser && g.Env.Config.Node.Arbiter:
		return message.Errorf("an arbiter does not accept user connections:\nHINT: connect to a database node")
	case k == transport.KindUser && !g.Env.IsRaftOpen.Load():
		return message.Errorf("the node is starting:\nHINT: try again in a moment")
	case k == transport.KindUser:
		_, err := findUser(g.Env.CommittedState(), p.Key)
		return err
	case k == transport.KindRPC || !g.Env.IsRaftOpen.Load(): // Connections are checked again when Raft is open.
		return nil
	case g.classifyCaller(p) == rpc.RemovedNode:
		return errors.New("this node was removed from the cluster permanently")
	case p.IsArbiter && g.Env.CommittedState().Index == 0 && g.Env.KnownPeers()[fsm.NodeID(p.NodeID)] == "":
		// An empty state, as after a site failover, lists no removed arbiter. Such an arbiter could send a snapshot.
		return message.Errorf("the node does not know this arbiter yet:\nHINT: try again in a moment")
	}
	return nil
}
