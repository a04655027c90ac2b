package node

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"matriarch/consensus"
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/obs"
	"matriarch/internal/peer"
	"matriarch/internal/view"
	"matriarch/pgmanager/fence"
	"matriarch/rpc"
	"matriarch/transport"
)

// control is the control plane as the agent sees it.
type control struct{ *consensus.Node }

// HeardLeader implements agent.Control.
func (c control) HeardLeader() time.Duration { return c.Status().LastContact }

func clock() lease.Stamp {
	s := fence.Clock()
	return lease.Stamp{Raw: s.Raw, Boot: s.Boot}
}

// peers are the other members as the agent sees them.
type peers struct{ n *node }

// Pledge implements agent.Peers.
func (p peers) Pledge(ctx context.Context, to fsm.Node, r decide.PledgeRequest) error {
	_, err := peer.Pledge.Send(ctx, p.n.router, to, r)
	if e, ok := errors.AsType[*transport.Error](err); ok {
		return e // what the member said; the call around it says nothing more
	}
	return err
}

// givePledge answers a primary that has no leader.
func (n *node) givePledge(ctx context.Context, from transport.Peer, r decide.PledgeRequest) (struct{}, error) {
	if string(r.Holder) != from.NodeID {
		return struct{}{}, &transport.Error{Code: transport.CodeRefused, Message: fmt.Sprintf("node %s asked for a pledge to node %s", from.NodeID, r.Holder)}
	}
	if err := n.agent.Pledge(ctx, r); err != nil {
		return struct{}{}, &transport.Error{Code: transport.CodeRefused, Message: err.Error()}
	}
	return struct{}{}, nil
}

// lead runs while this node is the Raft leader.
func (n *node) lead(ctx context.Context, l consensus.Leadership) {
	n.metrics.Election()
	if n.arbiter != nil {
		return // it elects no primary, and leads for a moment only
	}
	n.leading.Store(&l)
	defer n.leading.Store(nil)
	n.leader.Run(ctx, leadership{l})
}

// leadership is one term as internal/leader needs it.
type leadership struct{ consensus.Leadership }

// Term rises for the life of the databases that it is written into: a restored control plane counts Raft's terms from the beginning, in
// another incarnation. The first incarnation's are Raft's own.
func (l leadership) Term() uint64 {
	return provenTerm(l.State().Cluster.Incarnation, l.Leadership.Term)
}

func provenTerm(incarnation, term uint64) uint64 { return (max(incarnation, 1)-1)<<40 | term }

func (l leadership) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return l.Propose(ctx, c)
}

// recruiter implements leader.Recruiter.
type recruiter struct{ rpc.Sender }

func (r recruiter) Recruit(ctx context.Context, to fsm.Node, e fsm.Epoch) (decide.Recruit, error) {
	return peer.Recruit.Send(ctx, r, to, e)
}

func (r recruiter) Probe(ctx context.Context, to, primary fsm.Node) (decide.Probe, error) {
	return peer.Probe.Send(ctx, r, to, primary.ID)
}

func sameNode(a, b fsm.Node) bool {
	if len(a.Tags.User) == 0 && len(b.Tags.User) == 0 {
		a.Tags.User, b.Tags.User = nil, nil
	}
	return reflect.DeepEqual(a, b)
}

func (n *node) nodeDecided(p decide.Plan) {
	n.metrics.Decision(p.Rule)
	n.service.status(p.Rule + " " + p.Name + ": " + p.Reason)
}

func (n *node) groupDecided(_ fsm.GroupID, p decide.ClusterPlan) { n.metrics.Decision(p.Rule) }

// historyEvents maps the kinds of a group's history to typed events.
var historyEvents = map[fsm.EventKind]obs.Kind{
	fsm.EventGranted: obs.Granted, fsm.EventPromoted: obs.Promoted, fsm.EventOpened: obs.FailoverDone,
	fsm.EventReleased: obs.Released, fsm.EventExpired: obs.Expired,
	fsm.EventSyncProposed: obs.SyncChanged, fsm.EventSyncOverridden: obs.SyncChanged,
	fsm.EventOperationPlanned: obs.OperatorAsked, fsm.EventOperationUnplanned: obs.OperatorAsked,
	fsm.EventOperationRefused: obs.OperatorAsked, fsm.EventOperationBegun: obs.OperatorAsked,
	fsm.EventOperationEnded: obs.OperatorAsked,
}

// newsAge is how old an entry may be to count as an event.
const newsAge = 30 * time.Second

// observeEvents turns new lines of history into events.
func (n *node) observeEvents(prev, next *fsm.State) {
	for _, id := range next.GroupIDs() {
		for _, h := range next.History[id] {
			if h.Index <= prev.Index || time.Since(h.At) > newsAge { // a starting node replays the past
				continue
			}
			kind, ok := historyEvents[h.Kind]
			if !ok {
				continue
			}
			n.events.Emit(context.Background(), obs.Event{Time: time.Now(), Kind: kind, Node: next.Name(h.Node), Group: id, Epoch: h.Epoch, Message: view.EventText(next, id, h.Event)})
			if kind == obs.FailoverDone {
				n.metrics.Failover(id)
			}
		}
	}
}
