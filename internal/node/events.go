package node

import (
	"context"
	"slices"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/node/env"
	"matriarch/internal/obs"
	"matriarch/internal/view"
)

// stateChanged runs after every applied entry and must not block.
func (n *node) stateChanged(prev, next *fsm.State) {
	n.member.Supersede(next.Cluster.Superseded)
	if n.agent != nil {
		n.agent.StateChanged(prev, next)
	}
	if n.backups != nil {
		n.backups.Archiver.Changed()
	}
	if n.leader != nil {
		n.leader.Changed(prev, next)
	}
	if n.proxy != nil {
		n.proxy.OnStateChange()
	}
	if n.disconnector != nil && fsm.Moved(prev, next) {
		n.disconnector.OnPrimaryChange()
	}
	if len(prev.Users) != len(next.Users) {
		n.Mux.Recheck() // what a removed user has begun ends
	}
	if len(prev.Removed) != len(next.Removed) {
		n.Mux.Recheck()
		if n.credentials != nil {
			n.credentials.Keeper.Look()
		}
	}
	if len(prev.Nodes) != len(next.Nodes) || !slices.Equal(env.PeersOf(prev), env.PeersOf(next)) {
		n.member.Refresh()
	}
	n.observeEvents(prev, next)
}

// lead runs while this node is the Raft leader.
func (n *node) lead(ctx context.Context, l consensus.Leadership) {
	n.metrics.Election()
	if n.arbiter != nil {
		return // it elects no primary, and leads for a moment only
	}
	term := &env.Leadership{Leadership: l}
	n.Leading.Store(term)
	defer n.Leading.Store(nil)
	n.leader.Run(ctx, term)
}

func (n *node) nodeDecided(p decide.Plan) {
	n.metrics.Decision(p.Rule)
	n.systemd.Status(p.Rule + " " + p.Name + ": " + p.Reason)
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
