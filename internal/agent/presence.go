package agent

import (
	"cmp"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// presenceTracker records when the Raft leader last saw each member of the group, according to the answers to
// keepalives.
type presenceTracker struct {
	mu         sync.Mutex
	since      time.Time // when tracking began; a member's absence counts from this time at the earliest
	lastAnswer time.Time
	seen       map[fsm.NodeID]time.Time // It is cleared whenever since changes.
	// silentSince has the last keepalive of each absent member, if a leader has reported it. That precedes the time in
	// seen, because a leader lists a member for some seconds after its last keepalive.
	silentSince map[fsm.NodeID]time.Time
}

// update records the members that the leader sees now. An empty list means that the leader does not report them.
func (p *presenceTracker) update(present []fsm.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.lastAnswer = now
	if len(present) == 0 {
		p.since, p.seen = now, nil
		return
	}
	if p.seen == nil {
		p.seen = map[fsm.NodeID]time.Time{}
	}
	for _, id := range present {
		p.seen[id] = now
		delete(p.silentSince, id)
	}
}

// recordSilences records how long ago the leader has had the last keepalive of each absent member.
func (p *presenceTracker) recordSilences(silences map[fsm.NodeID]time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.silentSince == nil {
		p.silentSince = map[fsm.NodeID]time.Time{}
	}
	for id, ago := range silences {
		p.silentSince[id] = time.Now().Add(-ago)
	}
}

// missing returns the members that the Raft leader has not seen recently, each with the time since it was last seen.
// Absence from a single keepalive answer does not count, because a new leader has not yet had a keepalive from every
// node.
func (p *presenceTracker) missing(members []fsm.Node) map[fsm.NodeID]time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.seen == nil {
		return nil
	}
	missing := map[fsm.NodeID]time.Duration{}
	for _, n := range members {
		if seen := cmp.Or(p.seen[n.ID], p.since); p.lastAnswer.Sub(seen) > decide.AliveWithin {
			missing[n.ID] = time.Since(cmp.Or(p.silentSince[n.ID], seen))
		}
	}
	return missing
}

// absent lists the members that no Raft leader has seen for at least slotTTL. Their replication slots are dropped.
func (p *presenceTracker) absent(members []fsm.Node, slotTTL time.Duration) (ids []fsm.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slotTTL <= 0 || p.since.IsZero() {
		return nil
	}
	for _, n := range members {
		if time.Since(cmp.Or(p.seen[n.ID], p.since)) >= slotTTL {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// MissingMembers returns the members of this node's group that the Raft leader has not seen recently, each with the
// time since it was last seen.
func (a *Agent) MissingMembers() map[fsm.NodeID]time.Duration {
	s := a.control.State()
	return a.control.presence.missing(s.Members(s.Nodes[a.self].Group))
}
