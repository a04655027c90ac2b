package node

import (
	"context"
	"slices"
	"time"

	"matriarch/consensus"
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/api/metrics"
	"matriarch/internal/local/env"
	"matriarch/internal/view"
)

// onStateChange notifies the node's components after every applied Raft entry. It must not block. Raft already applies
// entries while the node is starting, so onStateChange skips the components that do not exist yet.
func (n *node) onStateChange(prev, next *fsm.State) {
	n.member.Supersede(next.Cluster.Superseded)
	n.leaderGate.OnStateChange(prev, next)
	if fsm.StateChanged(prev, next) {
		n.Env.Changes.Notify()
	}
	if n.agent != nil {
		n.agent.StateChanged(prev, next)
	}
	if n.backups != nil {
		n.backups.Archiver.NotifyStateChanged()
	}
	if n.leader != nil {
		n.leader.StateChanged(prev, next)
	}
	n.updateRoutes()
	if n.disconnector != nil && fsm.StateChanged(prev, next) {
		n.disconnector.OnPrimaryChange()
	}
	wasNodeRemoved := len(prev.Removed) != len(next.Removed)
	if wasNodeRemoved || len(prev.Users) != len(next.Users) {
		n.Env.Mux.Recheck() // This closes the connections of a removed node or user.
	}
	was, is := prev.Cluster, next.Cluster
	affectsCertificates := wasNodeRemoved || was.ID != is.ID || was.Settings.PostgresTLS != is.Settings.PostgresTLS
	if affectsCertificates && n.credentials != nil {
		n.credentials.Keeper.Wake()
	}
	self := n.Env.Self.NodeID
	// Another node changes this node's record when it takes over its address, or migrates the cluster.
	wasChanged := prev.Nodes[self].Postgres != next.Nodes[self].Postgres ||
		prev.Nodes[self].Protocol != next.Nodes[self].Protocol
	if wasChanged || len(prev.Nodes) != len(next.Nodes) || !slices.Equal(env.PeersOf(prev), env.PeersOf(next)) {
		n.member.Refresh()
	}
	n.emitEvents(prev, next)
}

func (n *node) updateRoutes() {
	if n.proxy != nil {
		n.proxy.OnStateChange()
	}
}

func (n *node) onStateConfirmed(answer lease.KeepaliveAnswer) {
	if n.leader != nil {
		n.leader.StateConfirmed(answer)
	}
}

// lead performs the Raft leader's duties. It is called when this node becomes the leader, and ctx ends with the term.
func (n *node) lead(ctx context.Context, l consensus.Leadership) {
	n.metrics.CountElection()
	if n.arbiter != nil {
		return // An arbiter elects no primary, and transfers its leadership at once.
	}
	term := &env.Leadership{Leadership: l}
	n.Env.Leading.Store(term)
	defer n.Env.Leading.Store(nil)
	n.Env.Changes.Notify()
	n.leaderGate.Run(ctx, l.State, func(ctx context.Context) { n.leader.Run(ctx, term) })
}

func (n *node) onNodeDecision(p decide.Plan) {
	n.metrics.CountDecision(p.Rule)
	n.systemd.Status(p.Rule + " " + p.Name + ": " + p.Reason.String())
}

func (n *node) onGroupDecision(_ fsm.GroupID, p decide.ClusterPlan) { n.metrics.CountDecision(p.Rule) }

// historyEvents maps the kind of an entry in a group's history to the kind of event that the node logs and counts.
var historyEvents = map[fsm.EventKind]metrics.Kind{
	fsm.EventGranted: metrics.Granted, fsm.EventPromoted: metrics.Promoted, fsm.EventOpened: metrics.Opened,
	fsm.EventReleased: metrics.Released, fsm.EventExpired: metrics.Expired,
	fsm.EventSyncProposed: metrics.SyncChanged, fsm.EventSyncOverridden: metrics.SyncChanged,
	fsm.EventFalseStandby:     metrics.SyncChanged,
	fsm.EventOperationPlanned: metrics.OperatorAsked, fsm.EventOperationUnplanned: metrics.OperatorAsked,
	fsm.EventOperationRefused: metrics.OperatorAsked, fsm.EventOperationBegun: metrics.OperatorAsked,
	fsm.EventOperationEnded: metrics.OperatorAsked,
}

// maxEventAge is the age above which a history entry is not emitted as an event.
const maxEventAge = 30 * time.Second

// emitEvents logs and counts an event for each entry that was added to a group's history between prev and next.
func (n *node) emitEvents(prev, next *fsm.State) {
	for _, id := range next.GroupIDs() {
		for _, h := range next.History[id] {
			kind, ok := historyEvents[h.Kind]
			// A starting or lagging node replays old entries, which would be logged with the present time.
			if !ok || h.Index <= prev.Index || h.At.Before(n.startedAt) || time.Since(h.At) > maxEventAge {
				continue
			}
			if kind == metrics.Opened {
				n.metrics.CountFailover(id)
				if changes := view.ChangesOf(next, id); len(changes) > 0 && changes[len(changes)-1].IsFailover() {
					kind = metrics.FailoverDone
				}
			}
			n.events.Emit(context.Background(), metrics.Event{
				Kind: kind, Node: next.Name(h.Node), Group: id, Epoch: h.Epoch,
				Message: view.EntryText(next, id, h, nil),
			})
		}
	}
}
