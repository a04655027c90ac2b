package consensus

import (
	"context"
	"errors"
	"fmt"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/transport"
)

// CallPropose asks the leader to append a command. The guard of Config.RPC decides who may propose which command.
const CallPropose = "propose"

// ProposeRequest is the request of CallPropose.
type ProposeRequest struct {
	Data []byte `json:"data"` // an encoded command with its request id
}

type proposeAnswer struct {
	Result fsm.Result `json:"result"`
	Index  uint64     `json:"index"`
}

type readAnswer struct {
	Index uint64 `json:"index"` // everything committed at the time of the call is in the state of this index
	Term  uint64 `json:"term"`  // of the entry at Index
}

// register makes this node's calls known.
func (n *Node) register() {
	propose := func(ctx context.Context, from transport.Peer, req ProposeRequest) (proposeAnswer, error) {
		if err := submittable(req.Data, n.State().Cluster.Gate); err != nil {
			return proposeAnswer{}, err
		}
		t, err := n.leading()
		if err != nil {
			return proposeAnswer{}, err
		}
		a, err := t.propose(ctx, req.Data)
		if err != nil {
			return proposeAnswer{}, toWire(err)
		}
		n.net.tell(a.State.Index, fsm.NodeID(from.NodeID))
		return proposeAnswer{a.Result, a.State.Index}, nil
	}
	transport.Register(n.cfg.RPC, CallPropose, propose)
	transport.Register(n.cfg.RPC, "keepalive", func(ctx context.Context, from transport.Peer, k lease.Keepalive) (lease.KeepaliveAnswer, error) {
		if string(k.Node) != from.NodeID {
			return lease.KeepaliveAnswer{}, &transport.Error{Code: transport.CodeRefused, Message: fmt.Sprintf("node %s sent a keepalive of node %s", from.NodeID, k.Node)}
		}
		t, err := n.leading()
		if err != nil {
			return lease.KeepaliveAnswer{}, err
		}
		ans, err := t.keepalive(ctx, k)
		return ans, toWire(err)
	})
	transport.Register(n.cfg.RPC, "read", func(ctx context.Context, from transport.Peer, _ struct{}) (readAnswer, error) {
		t, err := n.leading()
		if err != nil {
			return readAnswer{}, err
		}
		a, err := t.read(ctx)
		if err != nil {
			return readAnswer{}, toWire(err)
		}
		n.net.tell(a.State.Index, fsm.NodeID(from.NodeID))
		return readAnswer{Index: a.State.Index, Term: t.number}, nil
	})
}

// leading is the term of this node, or the error that tells who leads.
func (n *Node) leading() (*term, error) {
	if t := n.term.Load(); t != nil {
		return t, nil
	}
	return nil, n.notLeader()
}

func (n *Node) notLeader() *transport.Error {
	e := &transport.Error{Code: transport.CodeNotLeader, Message: "this node does not lead"}
	switch id := n.leader(); id {
	case "":
		e.Message = ErrNoLeader.Error()
	case n.cfg.ID:
	default:
		e.Leader = n.book.addr(id)
	}
	return e
}

// toWire keeps the difference between "not done" and "perhaps done".
func toWire(err error) error {
	switch {
	case errors.Is(err, errNotLeading):
		return &transport.Error{Code: transport.CodeNotLeader, Message: err.Error()}
	case errors.Is(err, ErrUnknownOutcome):
		return &transport.Error{Code: codeUnknown, Message: err.Error()}
	}
	return err
}
