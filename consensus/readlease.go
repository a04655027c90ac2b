package consensus

import (
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// grantReadLease renews the read lease of a keepalive's sender, if that node holds the lease l and l is not revoked. It
// returns for how long the sender may answer queries. The TTL counts from the last confirmation of this leadership,
// which precedes the election of any later leader. A grant thus needs no further message.
func (t *term) grantReadLease(k lease.Keepalive, l fsm.Lease) time.Duration {
	if l.Holder != k.Node || l.Instance != k.Instance || l.Revoked {
		return 0
	}
	confirmedAt := t.findLastConfirmation()
	if !t.n.leadsIn(t.number) { // The leader counts itself, so this check comes second.
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.n.State() // The election after a later revocation will see the new deadline.
	if s.Groups[k.Group].Lease != l {
		return 0
	}
	end := confirmedAt.Add(decide.ReadLeaseTTL(s.Cluster.Settings))
	if k.Node == t.n.cfg.ID {
		end = confirmedAt.Add(decide.MinReadLeaseTTL)
	}
	if end.After(t.readLeaseEnds[k.Group]) {
		t.readLeaseEnds[k.Group] = end
	}
	return max(time.Until(end), 0)
}

// ReadLeaseLeft returns for how long a group's lease holder may still rely on a read lease from this Raft leader or an
// earlier one. The boolean is true if the holder has reported that its server will answer no more queries.
func (l Leadership) ReadLeaseLeft(g fsm.Group) (left time.Duration, isGivenUp bool) {
	ttl := decide.ReadLeaseTTL(l.State().Cluster.Settings)
	left = ttl - l.Age()
	if former := l.t.formerLeader; former != nil && *former == g.Lease.Holder && !l.t.formerLeaderContact.IsZero() {
		// The holder has granted itself the newest read leases, and those are short.
		left = max(ttl-time.Since(l.t.formerLeaderContact), decide.MinReadLeaseTTL-l.Age())
	}
	l.t.mu.Lock()
	defer l.t.mu.Unlock()
	last := l.t.lastKeepalives[g.Lease.Holder]
	isGivenUp = last.Instance == g.Lease.Instance && last.StoppedEpoch == g.Lease.Epoch
	return max(left, time.Until(l.t.readLeaseEnds[g.ID])), isGivenUp
}

// HasAgentDied reports whether a node's agent was killed a moment ago, and has sent no keepalive since.
func (l Leadership) HasAgentDied(id fsm.NodeID) bool {
	diedAt := l.t.n.cfg.Mux.FindDeath(string(id))
	last, _ := l.LastKeepalive(id)
	return diedAt.After(last.At) && time.Since(diedAt) < decide.ReadLeaseTTL(l.State().Cluster.Settings)
}
