package routing

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/proxy"
)

// withdrawAfter is how long a server must stay unusable before the proxy gives it up. A failover ends sooner, so the
// proxies of the surviving nodes hold their new clients meanwhile.
const withdrawAfter = 2 * time.Second

// confirmationInterval is the longest time between two keepalives that the Raft leader answers.
const confirmationInterval = 1500 * time.Millisecond

// withdrawal decides which listed servers the proxy gives up (design/clients.md#a-proxy-that-cannot-serve): those on
// lost hosts and, while its cluster state is stale, the primaries that do not confirm that they can commit.
type withdrawal struct {
	isLost func(fsm.NodeID) bool
	// isUnhealthy reports whether a node is this one, and its health check has found a hang. It may be nil.
	isUnhealthy func(fsm.NodeID) bool
	// confirm returns an error unless a primary can commit. The duration is the age of this node's state.
	confirm func(context.Context, proxy.Target, time.Duration) error

	state         *fsm.State // the newest state
	index         uint64     // the Raft index of the newest state
	currentAt     time.Time  // when that state was last known to be current
	isStale       bool
	unusableSince sync.Map // maps a primaryID to a time.Time
}

// observe records whether the state is stale. It is current when its index advances, and when the Raft leader confirms
// it. Neither happens if this node is cut off, cannot write its log, or has no leader.
func (w *withdrawal) observe(s *fsm.State, confirmedAt time.Time) {
	w.state = s
	if s.Index != w.index || w.currentAt.IsZero() {
		w.index, w.currentAt = s.Index, time.Now()
	} else if confirmedAt.After(w.currentAt) {
		w.currentAt = confirmedAt
	}
	w.isStale = w.untilStale() <= 0
}

// untilStale returns the time until the state becomes stale, unless it advances or is confirmed.
func (w *withdrawal) untilStale() time.Duration {
	return time.Until(w.currentAt.Add(confirmationInterval + w.state.Cluster.Settings.ToleratedSilence()))
}

func (w *withdrawal) hasLostHost() bool { return slices.ContainsFunc(w.state.NodeIDs(), w.isLost) }

// filter returns the servers of one port that keep sessions. It also returns an error if the port should refuse
// clients, because it has no server for them and another node's proxy may have one.
func (w *withdrawal) filter(ctx context.Context, listed []proxy.Target) (kept []proxy.Target, err error) {
	if len(listed) == 0 && w.isStale {
		return nil, errors.New("this node has lost contact with the Raft leader, and knows no PostgreSQL server for " +
			"this port")
	}
	failures := make([]error, len(listed))
	var wg sync.WaitGroup
	for i, t := range listed {
		wg.Go(func() { failures[i] = w.check(ctx, t) })
	}
	wg.Wait()
	for i, t := range listed {
		if failures[i] == nil {
			kept = append(kept, t)
		} else if w.mayContinue(t) {
			t.Draining = true
			t.MayBeReplaced = canFailOverEarly(w.state, w.state.Groups[t.Group])
			kept = append(kept, t)
		}
	}
	if slices.ContainsFunc(kept, func(t proxy.Target) bool { return !t.Draining }) {
		return kept, nil
	}
	return kept, errors.Join(failures...)
}

// mayContinue reports whether an unusable server still has its sessions if the network returns. That is true of a
// healthy primary on this host until its lease ends. Another host terminates the sessions of a host that it has lost.
func (w *withdrawal) mayContinue(t proxy.Target) bool {
	since, isUnusable := w.unusableSince.Load(primaryID{t.Node, t.Epoch})
	if !isUnusable || !t.IsLocal || w.isUnhealthy != nil && w.isUnhealthy(t.Node) {
		return false
	}
	return time.Since(since.(time.Time)) < w.state.Cluster.Settings.TTL || w.state.Groups[t.Group].Maintenance != nil
}

// canFailOverEarly reports whether the other nodes, if they are all up, replace a silent primary before its lease ends.
func canFailOverEarly(s *fsm.State, g fsm.Group) bool {
	v := decide.GroupView{State: s, Group: g, SinceKeepalive: map[fsm.NodeID]time.Duration{}}
	for _, n := range s.Members(g.ID) {
		v.SinceKeepalive[n.ID] = 0
	}
	return g.Maintenance == nil && decide.EarlyFailoverObstacle(v).IsZero()
}

// check returns an error if a server has been unusable for withdrawAfter.
func (w *withdrawal) check(ctx context.Context, t proxy.Target) (err error) {
	if g := w.state.Groups[w.state.Nodes[t.Node].Group]; t.IsLastResort && g.Lease.Holder == t.Node {
		t.Group, t.Epoch = g.ID, g.Epoch // A former primary must not keep the readers from another proxy.
	}
	id, began := primaryID{t.Node, t.Epoch}, time.Now()
	switch {
	case w.isLost(t.Node):
		err = errors.New("its host does not answer")
	case w.isStale && !t.Epoch.IsZero() && w.isUnhealthy != nil && w.isUnhealthy(t.Node):
		// The health check has waited already, and this node will not learn of the successor.
		err = errors.New("it is unhealthy, and this node's cluster state is too stale to name a successor")
		w.unusableSince.Store(id, began.Add(-withdrawAfter))
	case w.isStale && !t.Epoch.IsZero(): // The clients of a standby do not expect current data.
		err = w.confirm(ctx, t, time.Since(w.currentAt))
	}
	if err == nil {
		w.unusableSince.Delete(id)
		return nil
	}
	if since, _ := w.unusableSince.LoadOrStore(id, began); time.Since(since.(time.Time)) < withdrawAfter {
		return nil
	}
	return fmt.Errorf("cannot use %s: %w", t.Name, err)
}
