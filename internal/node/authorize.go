package node

import (
	"errors"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/rpc"
	"matriarch/transport"
)

// authorizeCall checks a node's call against the permission table. The RPC server calls it before every handler.
func (n *node) authorizeCall(from transport.Peer, call string, body []byte) error {
	r := rpc.Request{Caller: n.classifyCaller(from), From: fsm.NodeID(from.NodeID), To: n.id.NodeID}
	r.State = n.consensus.State()
	_, err := authz.CheckCall(r, call, body)
	return err
}

// classifyCaller returns the kind of a calling node. Its certificate identifies an arbiter even if this node's copy of
// the state does not have it yet.
func (n *node) classifyCaller(p transport.Peer) rpc.Caller {
	state, id := n.consensus.State(), fsm.NodeID(p.NodeID)
	_, isRemoved := state.Removed[id]
	switch {
	case isRemoved:
		return rpc.RemovedNode
	case !p.IsArbiter && !state.Nodes[id].Arbiter():
		return rpc.DatabaseNode
	case id == n.id.NodeID:
		return rpc.LocalArbiter
	}
	return rpc.Arbiter
}

// authorizeConnection refuses unknown user keys, and keeps removed nodes out of Raft and gossip. A removed node may
// still connect for calls, because it learns of its removal through one.
func (n *node) authorizeConnection(k transport.Kind, p transport.Peer) error {
	switch {
	case k == transport.KindUser && n.cfg.Node.Arbiter:
		return errors.New("an arbiter does not serve users: connect to a node with a database")
	case k == transport.KindUser && !n.opened.Load():
		return errors.New("the node is starting: try again in a moment")
	case k == transport.KindUser:
		_, err := user(n.consensus.State(), p.Key)
		return err
	case k != transport.KindRPC && n.opened.Load() && n.classifyCaller(p) == rpc.RemovedNode:
		return errors.New("this node was removed from the cluster permanently")
	}
	return nil
}
