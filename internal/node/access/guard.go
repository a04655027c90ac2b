package access

import (
	"errors"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/node/env"
	"matriarch/rpc"
	"matriarch/transport"
)

// Guard checks the connections and calls that reach a node's peer port.
type Guard struct{ *env.Env }

// AuthorizeCall checks a node's call against the permission table. The RPC server calls it before every handler.
func (n *Guard) AuthorizeCall(from transport.Peer, call string, body []byte) error {
	r := rpc.Request{Caller: n.classifyCaller(from), From: fsm.NodeID(from.NodeID), To: n.Self.NodeID}
	r.State = n.State()
	_, err := authz.CheckCall(r, call, body)
	return err
}

// classifyCaller returns the kind of a calling node. Its certificate identifies an arbiter even if this node's copy of
// the state does not have it yet.
func (n *Guard) classifyCaller(p transport.Peer) rpc.Caller {
	state, id := n.State(), fsm.NodeID(p.NodeID)
	_, isRemoved := state.Removed[id]
	switch {
	case isRemoved:
		return rpc.RemovedNode
	case !p.IsArbiter && !state.Nodes[id].Arbiter():
		return rpc.DatabaseNode
	case id == n.Self.NodeID:
		return rpc.LocalArbiter
	}
	return rpc.Arbiter
}

// AuthorizeConnection refuses unknown user keys, and keeps removed nodes out of Raft and gossip. A removed node may
// still connect for calls, because it learns of its removal through one.
func (n *Guard) AuthorizeConnection(k transport.Kind, p transport.Peer) error {
	switch {
	case k == transport.KindUser && n.Config.Node.Arbiter:
		return errors.New("an arbiter does not serve users: connect to a node with a database")
	case k == transport.KindUser && !n.Opened.Load():
		return errors.New("the node is starting: try again in a moment")
	case k == transport.KindUser:
		_, err := user(n.State(), p.Key)
		return err
	case k != transport.KindRPC && n.Opened.Load() && n.classifyCaller(p) == rpc.RemovedNode:
		return errors.New("this node was removed from the cluster permanently")
	}
	return nil
}
