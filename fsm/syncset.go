package fsm

import "slices"

func init() { register(sanitizeText, SyncPropose{}, SyncConfirm{}, SyncOverridden{}) }

// SyncSet is a synchronous set: a commit is acknowledged when K of the standbys in S have flushed it. If K exceeds the
// size of S, no commit is acknowledged.
type SyncSet struct {
	K int      `json:"k"`
	S []NodeID `json:"s"`
}

// NewSyncSet returns a pair with a sorted copy of the set, without duplicates.
func NewSyncSet(k int, s ...NodeID) SyncSet {
	s = slices.Clone(s)
	slices.Sort(s)
	return SyncSet{K: k, S: slices.Compact(s)}
}

// Equal reports whether two pairs from NewSyncSet are the same.
func (p SyncSet) Equal(o SyncSet) bool { return p.K == o.K && slices.Equal(p.S, o.S) }

// Has reports whether the node is in the set.
func (p SyncSet) Has(n NodeID) bool { return slices.Contains(p.S, n) }

// SyncState records which members must have an acknowledged commit. During a change there are several pairs, and an election
// must satisfy all of them.
type SyncState struct {
	Sets      []SyncSet `json:"pairs"`     // The last pair is the Target.
	Confirmed Epoch     `json:"confirmed"` // Confirmed is the newest epoch that was opened to clients.
	// Unknown means that the pairs prove nothing, as after 'matriarch recover'.
	Unknown bool `json:"unknown,omitempty"`
	// ProposalIndex is the index of the entry that proposed the last pair.
	ProposalIndex uint64 `json:"asked,omitempty"`
	// Overridden is true from a SyncOverridden command until the next barrier has passed.
	Overridden bool `json:"overridden,omitempty"`
}

// Target returns the pair that PostgreSQL is configured with, or is about to be.
func (s SyncState) Target() SyncSet {
	if len(s.Sets) == 0 {
		return SyncSet{}
	}
	return s.Sets[len(s.Sets)-1]
}

// IsJoint reports whether a change is under way.
func (s SyncState) IsJoint() bool { return len(s.Sets) > 1 }

// Has reports whether commits may wait for a member: it is in one of the pairs in force.
func (s SyncState) Has(n NodeID) bool {
	return slices.ContainsFunc(s.Sets, func(p SyncSet) bool { return p.Has(n) })
}

// allSyncSets returns every pair that an election may have to satisfy.
func (g Group) allSyncSets() []SyncSet {
	if g.Shutdown == nil {
		return g.Sync.Sets
	}
	return append(slices.Clone(g.Shutdown.SyncSets), g.Sync.Sets...)
}

func appendSyncSet(pairs []SyncSet, p SyncSet) []SyncSet {
	out := slices.DeleteFunc(slices.Clone(pairs), p.Equal)
	return append(out, p)
}

// checkSyncSet validates a pair from NewSyncSet, which has removed duplicates. least is the lowest K that a strict group
// accepts.
func checkSyncSet(e transition, g Group, p SyncSet, holder NodeID, least int) Result {
	waits := g.IsStrict() && p.K >= least
	if p.K < 0 || (p.K > len(p.S) && !waits) || (p.K == 0 && len(p.S) > 0) {
		return refuse("group %d: %d of %d synchronous standbys is not a set that can confirm", g.ID, p.K, len(p.S))
	}
	switch {
	case g.Mode == Off && p.K > 0:
		return refuse("group %d replicates asynchronously: it has no synchronous set", g.ID)
	case g.IsStrict() && p.K < least:
		return refuse("group %d is strict: %d standbys confirm every commit, not %d", g.ID, least, p.K)
	}
	for _, id := range p.S {
		if !e.IsMember(id, g.ID) || id == holder {
			return refuse("group %d: %s cannot be in the synchronous set of %s", g.ID, e.Name(id), e.Name(holder))
		}
	}
	return done
}

// SyncPropose begins the change to another synchronous set. The earlier pairs stay in force until SyncConfirm.
type SyncPropose struct {
	Group   GroupID `json:"group"`
	Epoch   Epoch   `json:"epoch"`
	SyncSet SyncSet `json:"pair"`
	Reason  Reason  `json:"reason,omitzero"`
}

// Kind implements Command.
func (SyncPropose) Kind() string { return "sync_propose" }

func (c SyncPropose) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkLeaseHolder(g, c.Epoch); !res.OK {
		return res
	}
	c.SyncSet = NewSyncSet(c.SyncSet.K, c.SyncSet.S...)
	least := g.RequiredStandbys() // A pair that covers those in force may have the lowest K among them.
	for _, p := range g.Sync.Sets {
		if p.K > 0 {
			least = min(least, p.K)
		}
	}
	if res := checkSyncSet(e, g, c.SyncSet, g.Lease.Holder, least); !res.OK {
		return res
	}
	if g.Sync.Target().Equal(c.SyncSet) {
		return done
	}
	isStandby := func(id NodeID) bool { return e.IsMember(id, g.ID) && id != g.Lease.Holder }
	if p := g.NextSyncSetTowards(c.SyncSet, isStandby); !p.Equal(c.SyncSet) {
		return refuse("group %d: the way to %d of %d leads through %d of %d, which covers what may be acknowledged "+
			"meanwhile", c.Group, c.SyncSet.K, len(c.SyncSet.S), p.K, len(p.S))
	}
	g.Sync.Sets, g.Sync.ProposalIndex = appendSyncSet(g.Sync.Sets, c.SyncSet), e.index
	return e.store(g, Event{Kind: EventSyncProposed, Node: g.Lease.Holder, Reason: c.Reason})
}

// NextSyncSetTowards returns the pair to propose on the way to next. That is next itself, or a pair that covers every
// commit that may be acknowledged during the change.
//
// Each walsender reads a new synchronous_standby_names at its own time. It releases commits with the k that it has
// read, and counts every standby whose walsender has found itself in a list (SyncRepGetSyncRecPtr). During the change
// from 1 of (a) to 2 of (a, b), a commit may therefore be acknowledged by b alone. Elections must allow for that, so
// some pair in force must have the lowest k and all members of the pairs.
func (g Group) NextSyncSetTowards(next SyncSet, member func(NodeID) bool) SyncSet {
	all := append(slices.Clone(g.Sync.Sets), next)
	k, ids := next.K, []NodeID{}
	for _, p := range all {
		if p.K == 0 { // Only the last primary satisfies this pair, so it covers all others.
			return next
		}
		k = min(k, p.K)
		for _, id := range p.S {
			if member(id) {
				ids = append(ids, id)
			}
		}
	}
	cover := NewSyncSet(k, ids...)
	if slices.ContainsFunc(all, cover.isCoveredBy) {
		return next
	}
	return cover
}

// isCoveredBy reports whether an election that satisfies q also satisfies p.
func (p SyncSet) isCoveredBy(q SyncSet) bool {
	return q.K <= p.K && !slices.ContainsFunc(p.S, func(id NodeID) bool { return !q.Has(id) })
}

// SyncConfirm completes the change, once the proposed set has flushed all WAL from before it. The first SyncConfirm of
// an epoch opens the group to clients.
type SyncConfirm struct {
	Group   GroupID `json:"group"`
	Epoch   Epoch   `json:"epoch"`
	SyncSet SyncSet `json:"pair"`
	// ProposalIndex is the Sync.ProposalIndex of the confirmed proposal, because the same pair may have been proposed
	// again since. 0 skips that check.
	ProposalIndex uint64 `json:"asked,omitempty"`
}

// Kind implements Command.
func (SyncConfirm) Kind() string { return "sync_confirm" }

func (c SyncConfirm) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkLeaseHolder(g, c.Epoch); !res.OK {
		return res
	}
	switch {
	case !g.Sync.Target().Equal(NewSyncSet(c.SyncSet.K, c.SyncSet.S...)):
		return refuse("group %d: the synchronous set to confirm is not the proposed one", c.Group)
	case c.ProposalIndex != 0 && c.ProposalIndex != g.Sync.ProposalIndex:
		return refuse("group %d: the synchronous set to confirm was proposed again meanwhile", c.Group)
	case c.SyncSet.K > len(c.SyncSet.S):
		return refuse("group %d: nothing can be confirmed by %d of %d standbys", c.Group, c.SyncSet.K, len(c.SyncSet.S))
	case !g.IsPromotedIn(c.Epoch):
		return refuse("group %d: epoch %s has not recorded its promotion", c.Group, c.Epoch)
	}
	opened := g.IsOpen()
	g.Sync = SyncState{Sets: []SyncSet{g.Sync.Target()}, Confirmed: c.Epoch, ProposalIndex: g.Sync.ProposalIndex}
	g.Shutdown = nil
	if !opened {
		openToClients(e, &g, CauseFirstCommit)
	}
	return e.store(g)
}

// SyncOverridden records that the primary's effective synchronous_standby_names matched no pair in force, so that
// commits may have been acknowledged without the recorded standbys. See decision 79.
type SyncOverridden struct {
	Group GroupID `json:"group"`
	Epoch Epoch   `json:"epoch"` // the epoch under which the primary ran
}

// Kind implements Command.
func (SyncOverridden) Kind() string { return "sync_overridden" }

// apply also accepts a lease that is revoked or has ended, because the command only makes elections stricter.
func (c SyncOverridden) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok || c.Epoch.IsZero() || g.Epoch != c.Epoch {
		return refuse("group %d: epoch %s is not the newest grant", c.Group, c.Epoch)
	}
	if g.Sync.Target().K == 0 {
		return done
	}
	if !g.Sync.Overridden {
		e.record(g, Event{Kind: EventSyncOverridden, Node: g.LastHolder})
	}
	distrustStandbys(e, &g)
	g.Sync.Overridden = true
	return e.store(g)
}

// distrustStandbys puts the empty pair in force, which only the primary satisfies. Until a barrier that begins after
// this entry has passed, no standby counts as having every commit.
func distrustStandbys(e transition, g *Group) {
	if g.Sync.Target().Equal(SyncSet{}) {
		return
	}
	g.Sync.Sets = slices.Insert(slices.DeleteFunc(slices.Clone(g.Sync.Sets), SyncSet{}.Equal), 0, SyncSet{})
	g.Sync.ProposalIndex = e.index
}
