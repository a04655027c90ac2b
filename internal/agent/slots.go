package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// SlotSeen is a replication slot as this node's server has it.
type SlotSeen = decide.SlotSeen

// presenceBox guards which members the leader hears of: keepalives write it, the loop reads it.
type presenceBox struct {
	mu    sync.Mutex
	since time.Time                // no member counts as absent before
	told  time.Time                // when the leader last said whom it hears
	seen  map[fsm.NodeID]time.Time // when the leader last heard of them
}

// last is when the leader last heard of a member, as far as this agent knows. The mutex is held.
func (b *presenceBox) last(n fsm.NodeID) time.Time {
	if at := b.seen[n]; at.After(b.since) {
		return at
	}
	return b.since
}

// missed reports whether leaders have left a member out for some time: a new one has not heard everybody yet. The mutex is held.
func (b *presenceBox) missed(n fsm.NodeID) bool { return b.told.Sub(b.last(n)) > decide.AliveWithin }

// slotInterval is how often permanent slots are looked after: what a consumer has confirmed since then may come again after a failover.
const slotInterval = 2 * time.Second

// keepSlots looks after the group's permanent slots and the idle ones of cascading standbys, beside the loop: no decision waits for it. It costs nothing where there are none.
func (a *Agent) keepSlots(ctx context.Context) {
	t := time.NewTicker(slotInterval)
	defer t.Stop()
	said := ""
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		err := a.lookAtSlots(ctx)
		switch {
		case err == nil:
			said = ""
		case err.Error() != said && ctx.Err() == nil:
			said = err.Error()
			a.cfg.Log.Warn("replication slots need work", "error", err)
		}
	}
}

func (a *Agent) lookAtSlots(ctx context.Context) error {
	snap, s := a.view.Load(), a.cfg.Control.State()
	if snap == nil || snap.View.Job != "" || !snap.View.PG.Reachable {
		return nil
	}
	g := s.Groups[s.Nodes[a.cfg.Self].Group]
	primary, open := s.Primary(g.ID)
	unsynced := slices.ContainsFunc(snap.Slots, func(x SlotSeen) bool { return x.Failover && !x.Synced })
	cascade := slices.ContainsFunc(s.Members(g.ID), func(n fsm.Node) bool { return n.Tags.ReplicateFrom != "" })
	if !open || len(g.Slots) == 0 && !cascade && (!unsynced || primary.ID == a.cfg.Self) {
		return nil
	}
	r := a.roster(s)
	settled := (snap.View.PG.Streaming || snap.View.Conf.NoStream) && snap.View.Conf.Epoch == r.Group.Epoch
	if primary.ID == a.cfg.Self {
		settled = snap.View.Fresh && snap.View.Sentinel.Primary && snap.View.Sentinel.Epoch == r.Group.Epoch
	}
	if !settled {
		return nil
	}
	results, err := a.cfg.Postgres.ReconcileSlots(ctx, r, primary)
	for _, result := range results {
		if serr := a.submit(ctx, result); serr != nil && err == nil {
			err = serr
		}
	}
	return err
}

// present notes which members the leader hears of.
func (a *Agent) present(g []fsm.NodeID) {
	a.presence.mu.Lock()
	defer a.presence.mu.Unlock()
	now := time.Now()
	a.presence.told = now
	if len(g) == 0 { // a leader that does not say
		a.presence.since, a.presence.seen = now, nil
		return
	}
	if a.presence.seen == nil {
		a.presence.seen = map[fsm.NodeID]time.Time{}
	}
	for _, id := range g {
		a.presence.seen[id] = now
	}
}

// MissingMembers tells for how long the leader has not heard the members of this node's group that it keeps leaving out.
func (a *Agent) MissingMembers() map[fsm.NodeID]time.Duration {
	s := a.cfg.Control.State()
	a.presence.mu.Lock()
	defer a.presence.mu.Unlock()
	if a.presence.seen == nil {
		return nil
	}
	out := map[fsm.NodeID]time.Duration{}
	for _, n := range s.Members(s.Nodes[a.cfg.Self].Group) {
		if a.presence.missed(n.ID) {
			out[n.ID] = time.Since(a.presence.last(n.ID))
		}
	}
	return out
}

// absent lists the members that no leader has heard of for longer than their slots are kept, as far as this agent knows.
func (a *Agent) absent(s *fsm.State, members []fsm.Node) (out []fsm.NodeID) {
	ttl := s.Cluster.Settings.MemberSlotsTTL
	a.presence.mu.Lock()
	defer a.presence.mu.Unlock()
	if ttl <= 0 || a.presence.since.IsZero() {
		return nil
	}
	for _, n := range members {
		if time.Since(a.presence.last(n.ID)) >= ttl {
			out = append(out, n.ID)
		}
	}
	return out
}
