package consensus

import (
	"context"
	"errors"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Propose is the RPC that asks the Raft leader to append a command. The RPC server's permission check decides which
// caller may propose which command.
var Propose = rpc.Declare(rpc.Call[ProposeRequest, fsm.Result]{
	Name: "propose", Purpose: "propose a command to the Raft leader", Allowed: rpc.Members,
	Command:   func(r ProposeRequest) (fsm.Command, error) { return fsm.Decode(r.Data) },
	HasFailed: func(r fsm.Result) bool { return !r.OK },
})

// The Raft leader answers these RPCs. Send them with askLeader, which finds the leader.
var (
	keepaliveCall = rpc.Declare(rpc.Call[lease.Keepalive, lease.KeepaliveAnswer]{
		Name: "keepalive", Purpose: "report the caller's status and renew its lease", Allowed: rpc.Members,
	})
	readCall = rpc.Declare(rpc.Call[rpc.None, readAnswer]{
		Name: "read", Purpose: "read the Raft leader's commit index", Allowed: rpc.Members,
	})
)

// ProposeRequest is the request of Propose.
type ProposeRequest struct {
	Data []byte `json:"data"` // an encoded command with its request id
}

type readAnswer struct {
	Index uint64 `json:"index"` // the state at this index includes everything committed before the call
	Term  uint64 `json:"term"`  // of the entry at Index
}

// register registers the handlers of the calls that the leader answers.
func (n *Node) register() {
	router := rpc.NewRouter(n.cfg.ID, n.cfg.RPC, n.cfg.Client)
	Propose.HandleFrom(router, func(
		ctx context.Context, from transport.Peer, req ProposeRequest,
	) (fsm.Result, error) {
		if err := checkProposal(req.Data, n.State().Cluster.ActiveProtocol); err != nil {
			return fsm.Result{}, err
		}
		t, err := n.currentLeaderTerm()
		if err != nil {
			return fsm.Result{}, err
		}
		a, err := t.propose(ctx, req.Data)
		if err != nil {
			return fsm.Result{}, toWire(err)
		}
		n.net.expedite(a.State.Index, fsm.NodeID(from.NodeID))
		a.Index = a.State.Index
		return a.Result, nil
	})
	keepaliveCall.HandleFrom(router, func(
		ctx context.Context, from transport.Peer, k lease.Keepalive,
	) (lease.KeepaliveAnswer, error) {
		if string(k.Node) != from.NodeID {
			return lease.KeepaliveAnswer{}, rpc.Refusef("node %s cannot send a keepalive on behalf of node %s",
				from.NodeID, k.Node)
		}
		transport.WatchCaller(ctx)
		t, err := n.currentLeaderTerm()
		if err != nil {
			return lease.KeepaliveAnswer{}, err
		}
		ans, err := t.keepalive(ctx, k)
		return ans, toWire(err)
	})
	readCall.HandleFrom(router, func(ctx context.Context, from transport.Peer, _ struct{}) (readAnswer, error) {
		t, err := n.currentLeaderTerm()
		if err != nil {
			return readAnswer{}, err
		}
		a, err := t.read(ctx)
		if err != nil {
			return readAnswer{}, toWire(err)
		}
		n.net.expedite(a.State.Index, fsm.NodeID(from.NodeID))
		return readAnswer{Index: a.State.Index, Term: t.number}, nil
	})
}

// currentLeaderTerm returns the Raft term in which this node currently leads. If this node does not lead, the error
// carries the leader's address, if known.
func (n *Node) currentLeaderTerm() (*term, error) {
	if t := n.term.Load(); t != nil {
		return t, nil
	}
	e := &transport.Error{Code: transport.CodeNotLeader, Message: "this node is not the Raft leader"}
	switch id := n.leader(); id {
	case "":
		e.Message = ErrNoLeader.Error()
	case n.cfg.ID:
	default:
		e.Leader = n.book.addr(id)
	}
	return nil, e
}

// toWire converts an error to an RPC error. Its code shows the remote caller whether the command was not applied or its
// outcome is unknown.
func toWire(err error) error {
	switch {
	case errors.Is(err, errNotLeading):
		return &transport.Error{Code: transport.CodeNotLeader, Message: err.Error()}
	case errors.Is(err, ErrUnknownOutcome):
		return &transport.Error{Code: codeUnknown, Message: err.Error()}
	}
	return err
}
