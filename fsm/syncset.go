package fsm

import "slices"

func init() { register(sanitizeText, SyncPropose{}, SyncConfirm{}, SyncOverridden{}) }

// SyncSet is a synchronous standby set: a commit is acknowledged when K of the standbys in S have flushed it. With K =
// 0, commits wait for no standby. If K exceeds the size of S, no commit is acknowledged. The manual also calls this the
// pair (K, S).
type SyncSet struct {
	K int      `json:"k"`
	S []NodeID `json:"s"`
}

// NewSyncSet returns the synchronous standby set in which k of the standbys s must acknowledge a commit. It sorts a
// copy of s and removes duplicates.
func NewSyncSet(k int, s ...NodeID) SyncSet {
	s = slices.Clone(s)
	slices.Sort(s)
	return SyncSet{K: k, S: slices.Compact(s)}
}

// Equal reports whether two synchronous standby sets have the same K and the same standbys. Both lists must be sorted,
// as NewSyncSet leaves them.
func (p SyncSet) Equal(o SyncSet) bool { return p.K == o.K && slices.Equal(p.S, o.S) }

// Has reports whether the node is one of the set's standbys.
func (p SyncSet) Has(n NodeID) bool { return slices.Contains(p.S, n) }

// SyncState records a group's synchronous standby sets. An election uses them to determine which members are certain to
// have every acknowledged commit. During a change, the old and the new set both apply, as in Raft's joint consensus,
// and an election has to satisfy each of them.
type SyncState struct {
	Sets      []SyncSet `json:"sets"`      // Sets are the sets in force, oldest first.
	Confirmed Epoch     `json:"confirmed"` // Confirmed is the newest epoch that was opened to clients.
	// Unknown means that Sets do not say which members have the acknowledged commits, as after 'matriarch recover'.
	Unknown bool `json:"unknown,omitempty"`
	// ProposalIndex is the index of the Raft log entry that proposed the newest set.
	ProposalIndex uint64 `json:"proposal_index,omitempty"`
	// Overridden is true from a SyncOverridden command until the next SyncConfirm.
	Overridden bool `json:"overridden,omitempty"`
}

// Target returns the newest synchronous standby set. The primary's synchronous_standby_names has this value, or is
// about to get it.
func (s SyncState) Target() SyncSet {
	if len(s.Sets) == 0 {
		return SyncSet{}
	}
	return s.Sets[len(s.Sets)-1]
}

// IsJoint reports whether a change of the synchronous standby set is in progress. The old and the new set then both
// apply, as in Raft's joint consensus.
func (s SyncState) IsJoint() bool { return len(s.Sets) > 1 }

// Has reports whether a member is in any synchronous standby set in force, so that commits may wait for the member.
func (s SyncState) Has(n NodeID) bool {
	return slices.ContainsFunc(s.Sets, func(p SyncSet) bool { return p.Has(n) })
}

// allSyncSets returns every synchronous standby set that an election may have to satisfy, including the sets that were
// in force at the last clean shutdown.
func (g Group) allSyncSets() []SyncSet {
	if g.Shutdown == nil {
		return g.Sync.Sets
	}
	return append(slices.Clone(g.Shutdown.SyncSets), g.Sync.Sets...)
}

// appendSyncSet returns a copy of the list with p at its end, and without any earlier occurrence of p.
func appendSyncSet(pairs []SyncSet, p SyncSet) []SyncSet {
	out := slices.DeleteFunc(slices.Clone(pairs), p.Equal)
	return append(out, p)
}

// checkSyncSet returns a refusal unless p is a valid synchronous standby set for the group and its lease holder. The
// caller must have removed duplicates from the set. In strict mode, the set has to require at least minK
// acknowledgements.
func checkSyncSet(e transition, g Group, p SyncSet, holder NodeID, minK int) Result {
	needsStandby := e.MinStandbys(g, holder) > 0
	waits := g.IsStrict() && p.K >= minK || !g.IsStrict() && needsStandby && p.K == 1
	if p.K < 0 || (p.K > len(p.S) && !waits) || (p.K == 0 && len(p.S) > 0) {
		return refuse("invalid synchronous set for %s: commits cannot wait for %d of %d standbys", e.Label(g.ID), p.K,
			len(p.S))
	}
	switch {
	case g.Mode == Off && p.K > 0:
		return refuse("%s replicates asynchronously, so it cannot have synchronous standbys", e.Label(g.ID))
	case g.IsStrict() && p.K < minK:
		return refuse("%s is in strict mode: the number of standbys that acknowledge a commit must be at least %d, "+
			"not %d", e.Label(g.ID), minK, p.K)
	case needsStandby && p.K == 0:
		return refuse("%s has two or more standbys, so at least one must acknowledge a commit", e.Label(g.ID))
	}
	for _, id := range p.S {
		if !e.IsMember(id, g.ID) || id == holder {
			return refuse("node %s cannot be a synchronous standby of %s%s", e.Name(id), e.Name(holder),
				e.Label(g.ID).In())
		}
	}
	return done
}

// SyncPropose is the command that begins the change to another synchronous standby set. The earlier sets stay in force
// until SyncConfirm.
type SyncPropose struct {
	Group   GroupID `json:"group"`
	Epoch   Epoch   `json:"epoch"`
	SyncSet SyncSet `json:"sync_set"`
	Reason  Reason  `json:"reason,omitzero"`
}

// Kind implements Command.
func (SyncPropose) Kind() string { return "sync_propose" }

func (c SyncPropose) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkLeaseHolder(e, g, c.Epoch); !res.OK {
		return res
	}
	c.SyncSet = NewSyncSet(c.SyncSet.K, c.SyncSet.S...)
	wasInherited := g.InheritedSync != nil
	g.InheritedSync = nil
	least := g.RequiredStandbys() // An intermediate set may have the lowest K of the sets in force.
	for _, p := range g.Sync.Sets {
		if p.K > 0 {
			least = min(least, p.K)
		}
	}
	if res := checkSyncSet(e, g, c.SyncSet, g.Lease.Holder, least); !res.OK {
		return res
	}
	if g.Sync.Target().Equal(c.SyncSet) && !wasInherited {
		return done
	}
	isStandby := func(id NodeID) bool { return e.IsMember(id, g.ID) && id != g.Lease.Holder }
	if p := g.NextSyncSetTowards(c.SyncSet, isStandby); !p.Equal(c.SyncSet) {
		return refuse("cannot change the synchronous set%s directly to %d of %d standbys:"+
			"\nDETAIL: it must be %d of %d first, so that no acknowledged commit can be lost",
			e.Label(c.Group).Of(), c.SyncSet.K, len(c.SyncSet.S), p.K,
			len(p.S))
	}
	g.Sync.Sets, g.Sync.ProposalIndex = appendSyncSet(g.Sync.Sets, c.SyncSet), e.index
	return e.store(g, Event{Kind: EventSyncProposed, Node: g.Lease.Holder, Reason: c.Reason})
}

// NextSyncSetTowards returns the synchronous standby set that the primary must propose next in order to reach the
// target set. The result is either the target or an intermediate set. An intermediate set contains only nodes for which
// isStandby is true.
//
// The intermediate set is needed because each walsender reloads synchronous_standby_names at its own time. A walsender
// releases commits using the number of standbys (K) from its own copy of the parameter. But it counts every standby
// whose walsender finds that standby listed, possibly in a newer copy (SyncRepGetSyncRecPtr). During a change from 1 of
// (a) to 2 of (a, b), a commit may therefore be acknowledged by b alone. So that an election finds such a commit, one
// recorded set must have the lowest K and all standbys of the old and new sets.
func (g Group) NextSyncSetTowards(target SyncSet, isStandby func(NodeID) bool) SyncSet {
	all := append(slices.Clone(g.Sync.Sets), target)
	k, ids := target.K, []NodeID{}
	for _, p := range all {
		if p.K == 0 { // Only the last primary satisfies this set, so it covers all other sets.
			return target
		}
		k = min(k, p.K)
		for _, id := range p.S {
			if isStandby(id) {
				ids = append(ids, id)
			}
		}
	}
	cover := NewSyncSet(k, ids...)
	if slices.ContainsFunc(all, cover.isCoveredBy) {
		return target
	}
	return cover
}

// isCoveredBy reports whether an election that finds every commit acknowledged under the synchronous standby set q also
// finds every commit acknowledged under p. That is so if q contains all standbys of p, and q requires at most as many
// acknowledgements as p.
func (p SyncSet) isCoveredBy(q SyncSet) bool {
	return q.K <= p.K && !slices.ContainsFunc(p.S, func(id NodeID) bool { return !q.Has(id) })
}

// SyncConfirm is the command that completes a change of the synchronous standby set. The primary proposes it once the
// new set has flushed all WAL from before the change. The first SyncConfirm of an epoch opens the group to clients.
type SyncConfirm struct {
	Group   GroupID `json:"group"`
	Epoch   Epoch   `json:"epoch"`
	SyncSet SyncSet `json:"sync_set"`
	// ProposalIndex identifies the proposal that is confirmed, because the same set may have been proposed again since.
	// It must equal SyncState.ProposalIndex; 0 skips that check.
	ProposalIndex uint64 `json:"proposal_index,omitempty"`
}

// Kind implements Command.
func (SyncConfirm) Kind() string { return "sync_confirm" }

func (c SyncConfirm) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkLeaseHolder(e, g, c.Epoch); !res.OK {
		return res
	}
	switch {
	case !g.Sync.Target().Equal(NewSyncSet(c.SyncSet.K, c.SyncSet.S...)):
		return refuse("cannot activate a synchronous set for %s that differs from the proposed set", e.Label(c.Group))
	case c.ProposalIndex != 0 && c.ProposalIndex != g.Sync.ProposalIndex:
		return refuse("cannot activate the synchronous set%s: it was proposed again in the meantime",
			e.Label(c.Group).Of())
	case c.SyncSet.K > len(c.SyncSet.S):
		return refuse("cannot activate the synchronous set%s: commits cannot wait for %d of %d standbys",
			e.Label(c.Group).Of(), c.SyncSet.K, len(c.SyncSet.S))
	case !g.IsPromotedIn(c.Epoch):
		return refuse("the primary%s (epoch %s) has not recorded its promotion yet", e.Label(c.Group).Of(), c.Epoch)
	}
	opened := g.IsOpen()
	g.Sync = SyncState{Sets: []SyncSet{g.Sync.Target()}, Confirmed: c.Epoch, ProposalIndex: g.Sync.ProposalIndex}
	g.Shutdown = nil
	if !opened {
		openToClients(e, &g, CauseFirstCommit)
	}
	g.AwaitsStandby = g.AwaitsStandby && c.SyncSet.K == 0
	inheritStrict(e, &g)
	return e.store(g)
}

// FalseStandby describes a replication client that is no member, but that the primary has counted as a synchronous
// standby. PostgreSQL never forgets the WAL position that such a client has confirmed, so commits may not wait until
// the primary restarts (design/elections.md#false-standbys). The fields are empty if only the effect was seen.
type FalseStandby struct {
	Role    string `json:"role,omitempty"`
	Address string `json:"address,omitempty"`
}

// SyncSetsForElection returns the synchronous standby sets in force. After a false standby it adds the empty set, which
// only the last primary satisfies.
func (g Group) SyncSetsForElection() []SyncSet {
	if g.FalseStandby == nil || slices.ContainsFunc(g.Sync.Sets, SyncSet{}.Equal) {
		return slices.Clone(g.Sync.Sets)
	}
	return append([]SyncSet{{}}, g.Sync.Sets...)
}

// SyncOverridden is the command that reports that the primary ran with a value of synchronous_standby_names that
// Matriarch had not set. Commits may then have been acknowledged without reaching the recorded synchronous standbys
// (design/elections.md#overrides).
type SyncOverridden struct {
	Group GroupID `json:"group"`
	Epoch Epoch   `json:"epoch"` // the epoch under which the primary ran
	// FalseStandby is set if the cause was a false standby instead of the parameter's value.
	FalseStandby *FalseStandby `json:"false_standby,omitempty"`
}

// Kind implements Command.
func (SyncOverridden) Kind() string { return "sync_overridden" }

// apply records that synchronous_standby_names was overridden on the primary. It accepts the command even if the
// primary's lease is revoked or has ended, because the record can only make elections stricter.
func (c SyncOverridden) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok || c.Epoch.IsZero() || g.Epoch != c.Epoch {
		return refuse("the current epoch%s is not %s", e.Label(c.Group).Of(), c.Epoch)
	}
	if c.FalseStandby != nil {
		return recordFalseStandby(e, g, c.FalseStandby)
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

// recordFalseStandby stores the first false standby of a primary. It replaces only one whose role is unknown.
func recordFalseStandby(e transition, g Group, found *FalseStandby) Result {
	if !found.IsNewTo(g) {
		return done
	}
	g.FalseStandby = found
	return e.store(g, Event{Kind: EventFalseStandby, Node: g.LastHolder, Subject: found.Role, Detail: found.Address})
}

// IsNewTo reports whether f adds anything to what the group has recorded. It returns false for a nil receiver.
func (f *FalseStandby) IsNewTo(g Group) bool {
	return f != nil && (g.FalseStandby == nil || g.FalseStandby.Role == "" && f.Role != "")
}

// distrustStandbys records that no standby is known to have every acknowledged commit, so that only the last primary
// can be elected safely. It does so by adding an empty synchronous standby set. The next SyncConfirm removes that set,
// provided that the primary began to wait for its standbys after this Raft log entry.
func distrustStandbys(e transition, g *Group) {
	if g.Sync.Target().Equal(SyncSet{}) {
		return
	}
	g.Sync.Sets = slices.Insert(slices.DeleteFunc(slices.Clone(g.Sync.Sets), SyncSet{}.Equal), 0, SyncSet{})
	g.Sync.ProposalIndex = e.index
}
