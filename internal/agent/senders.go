package agent

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// senderTracker measures for how long each standby has not streamed from this primary.
type senderTracker struct {
	primarySince time.Time
	lastStreamed map[fsm.NodeID]time.Time
}

// update returns the observed walsenders with Missing filled in, and adds a row for every synchronous standby that has
// none. It returns nil unless the server is a primary.
func (t *senderTracker) update(v decide.View, g fsm.Group) []decide.Sender {
	isUnmanagedPrimary := v.Local.Unmanaged && v.PG.Reachable && !v.PG.InRecovery
	if !v.Sentinel.Primary && !isUnmanagedPrimary {
		*t = senderTracker{}
		return nil
	}
	now := time.Now()
	if t.primarySince.IsZero() {
		*t = senderTracker{now, map[fsm.NodeID]time.Time{}}
	}
	senders := slices.Clone(v.PG.Senders)
	for _, id := range g.Sync.Target().S {
		if !slices.ContainsFunc(senders, func(s decide.Sender) bool { return s.Node == id }) {
			senders = append(senders, decide.Sender{Node: id})
		}
	}
	for i, s := range senders {
		if s.Streaming {
			t.lastStreamed[s.Node] = now
		}
		senders[i].Missing = now.Sub(cmp.Or(t.lastStreamed[s.Node], t.primarySince))
	}
	return senders
}
