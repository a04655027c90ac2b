package node

import (
	"context"
	"errors"
	"time"

	"matriarch/consensus"
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/peer"
	"matriarch/pgmanager/fence"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// control implements agent.Control.
type control struct{ *consensus.Node }

// SinceLeaderContact implements agent.Control.
func (c control) SinceLeaderContact() time.Duration { return c.Status().LastContact }

func clock() lease.Stamp {
	s := fence.Clock()
	return lease.Stamp{Raw: s.Raw, Boot: s.Boot}
}

// peers implements agent.Peers and leader.Recruiter.
type peers struct{ rpc.Sender }

// RequestPledge implements agent.Peers.
func (p peers) RequestPledge(ctx context.Context, to fsm.Node, r decide.PledgeRequest) error {
	_, err := peer.Pledge.Send(ctx, p, to, r)
	if e, ok := errors.AsType[*transport.Error](err); ok {
		return e // The member's reason needs neither the call's name nor the address.
	}
	return err
}

// answerPledge handles peer.Pledge. A primary may ask only for a pledge to itself.
func (n *node) answerPledge(ctx context.Context, from transport.Peer, r decide.PledgeRequest) (_ rpc.None, err error) {
	if string(r.Holder) != from.NodeID {
		err = rpc.Refusef("node %s asked for a pledge to node %s", from.NodeID, r.Holder)
	} else if err = n.agent.Pledge(ctx, r); err != nil {
		err = rpc.Refusef("%v", err)
	}
	return rpc.None{}, err
}

// Recruit implements leader.Recruiter.
func (p peers) Recruit(ctx context.Context, to fsm.Node, e fsm.Epoch) (decide.Recruit, error) {
	return peer.Recruit.Send(ctx, p, to, e)
}

// Probe implements leader.Recruiter.
func (p peers) Probe(ctx context.Context, to, primary fsm.Node) (decide.Probe, error) {
	return peer.Probe.Send(ctx, p, to, primary.ID)
}
