package consensus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/transport"
)

type proposeRequest struct {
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

// View is a node's state as it tells others, and how old it may be.
type View struct {
	State  *fsm.State    `json:"state"`
	Status Status        `json:"status"`
	Age    time.Duration `json:"age"` // since the leader was last heard of; 0 on the leader
}

// register makes this node's calls known.
func (n *Node) register() {
	transport.Register(n.cfg.RPC, "propose", func(ctx context.Context, from transport.Peer, req proposeRequest) (proposeAnswer, error) {
		s := n.State()
		err := submittable(req.Data, s.Cluster.Gate)
		if err == nil && s.Nodes[fsm.NodeID(from.NodeID)].Arbiter() {
			err = ofArbiter(req.Data)
		}
		if err != nil {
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
	})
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
	transport.Register(n.cfg.RPC, "state", func(context.Context, transport.Peer, struct{}) (View, error) { return n.View(), nil })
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

// View is what this node knows, without asking another.
func (n *Node) View() View {
	st := n.Status()
	return View{State: n.State(), Status: st, Age: st.LastContact}
}

// ViewOf asks another node for its View.
func (n *Node) ViewOf(ctx context.Context, id fsm.NodeID) (View, error) {
	v := View{State: fsm.NewState()}
	err := n.book.call(ctx, id, "state", struct{}{}, &v)
	return v, err
}
