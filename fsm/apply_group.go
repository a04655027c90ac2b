package fsm

import (
	"slices"
)

func init() {
	register(sanitizeText, Claim{}, Initialised{}, GrantCmd{}, Release{}, Expire{}, Revoke{}, Promoted{}, SyncPropose{}, SyncConfirm{})
}

func (c Claim) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	n, member := e.Nodes[c.Node]
	switch {
	case !ok || !member || n.Group != c.Group:
		return refuse("claim group %d: node %s is not a member", c.Group, c.Node)
	case g.SystemID != "":
		return refuse("group %d is initialised already", c.Group)
	}
	g.ClaimedBy = c.Node
	e.Groups[c.Group] = g
	return done
}

func (c Initialised) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	switch {
	case !ok:
		return refuse("group %d is not known", c.Group)
	case g.SystemID == c.SystemID && g.SystemID != "":
		return done
	case g.SystemID != "":
		return refuse("group %d has system identifier %s; the data directory of %s has %s and belongs to another database cluster", c.Group, g.SystemID, e.Name(c.Node), c.SystemID)
	case g.ClaimedBy != c.Node:
		return refuse("group %d may be initialised by %s only", c.Group, e.Name(g.ClaimedBy))
	}
	g.SystemID, g.LastHolder = c.SystemID, c.Node
	e.arrived(c.Group)
	g.Sync.Pairs = []Pair{{}}
	// The zero epoch made the timeline the group begins with.
	g.Grants = []Grant{{Holder: c.Node, Timeline: c.Timeline}}
	e.Groups[c.Group] = g
	e.record(g, Event{Kind: EventInitialised, Node: c.Node, Timeline: c.Timeline})
	return done
}

func (c GrantCmd) apply(e transition) Result {
	if res := e.checkNotSuperseded(); !res.OK {
		return res
	}
	g := e.Groups[c.Group]
	n, ok := e.Nodes[c.Holder]
	switch {
	case !ok || n.Group != c.Group:
		return refuse("grant group %d: node %s is not a member", c.Group, c.Holder)
	case g.SystemID == "":
		return refuse("grant group %d: it is not initialised", c.Group)
	case g.Held() && !g.Lease.Early:
		return refuse("grant group %d: %s holds epoch %s", c.Group, e.Name(g.Lease.Holder), g.Lease.Epoch)
	case !g.MayHold(c.Holder):
		return refuse("grant group %d: %s joined without the last primary's knowledge, which may stay up by failsafe: only %s may take over", c.Group, e.Name(c.Holder), e.names(g.Eligible))
	case g.Epoch != c.Prev:
		return refuse("grant group %d: the epoch is %s, not %s", c.Group, g.Epoch, c.Prev)
	case c.Instance == "" || c.TTL <= 0:
		return refuse("grant group %d: instance or ttl missing", c.Group)
	}
	c.Pair = NewPair(c.Pair.K, c.Pair.S...)
	if res := e.checkPair(g, c.Pair, c.Holder, g.Confirmers()); !res.OK {
		return res
	}
	if g.Op == nil && g.LastHolder != "" && (c.Holder != g.LastHolder || g.Lease.Early) {
		g.Moved, g.MovedEarly = e.at, g.Lease.Early
	}
	g.Epoch = e.nextEpoch(g)
	g.Lease = Lease{Holder: c.Holder, Instance: c.Instance, Epoch: g.Epoch, TTL: c.TTL}
	g.LastHolder = c.Holder
	// The pairs in force stay until the new one is confirmed: two losses in a row must not elect a node that has neither.
	if g.Ended != nil && g.Ended.Epoch == c.Prev {
		g.Sync.Pairs = nil // they are kept with the end
	}
	g.Sync.Pairs, g.Sync.Asked = addPair(g.Sync.Pairs, c.Pair), e.index
	gr := Grant{Epoch: g.Epoch, Holder: c.Holder, From: c.From, Stood: c.LSN}
	previous, _ := g.LastGrant() // A grant that ended without a promotion passes AcceptedLoss on to the next grant.
	gr.AcceptedLoss = g.Op != nil && g.Op.AcceptLoss || previous.AcceptedLoss && previous.Timeline == 0
	if c.Adopt != 0 {
		gr.Timeline, gr.Parent = c.Adopt, c.Adopt
		last, _ := g.Recorded().LastGrant()
		isLastPrimary := last.Holder == c.Holder && last.Timeline == c.Adopt && last.Epoch == c.From
		gr.ContinuesTimeline = isLastPrimary && !g.Sync.Unknown && !gr.AcceptedLoss
	}
	g.Grants = append(roomForGrant(g.Grants), gr)
	if c.Adopt != 0 && g.Sync.Unknown {
		e.markUnsafeSlots(&g) // The server may have been promoted by hand, and no Promoted command follows.
	}
	switch {
	case g.Op.promotes(c.Holder):
		op := *g.Op
		op.Epoch, g.Op = g.Epoch, &op
	case g.Op.Pausing():
		e.endOperation(&g, Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: e.Name(c.Holder)})
	default:
		g.Op = nil
	}
	e.Groups[c.Group] = g
	e.record(g, Event{Kind: EventGranted, Node: c.Holder, LSN: c.LSN, Detail: c.Reason})
	return Result{OK: true, Epoch: g.Epoch}
}

func (e transition) nextEpoch(g Group) Epoch {
	return Epoch{Inc: max(e.Cluster.Incarnation, g.Epoch.Inc), N: g.Epoch.N + 1}
}

// checkPair judges a normalised pair: a node counted twice would be two votes. least is how many a strict group asks for.
func (e transition) checkPair(g Group, p Pair, holder NodeID, least int) Result {
	waits := g.Waits() && p.K >= least
	if p.K < 0 || (p.K > len(p.S) && !waits) || (p.K == 0 && len(p.S) > 0) {
		return refuse("group %d: %d of %d synchronous standbys is not a set that can confirm", g.ID, p.K, len(p.S))
	}
	switch {
	case g.Mode == Off && p.K > 0:
		return refuse("group %d replicates asynchronously: it has no synchronous set", g.ID)
	case g.Waits() && p.K < least:
		return refuse("group %d is strict: %d standbys confirm every commit, not %d", g.ID, least, p.K)
	}
	for _, id := range p.S {
		n, ok := e.Nodes[id]
		if !ok || n.Group != g.ID || id == holder {
			return refuse("group %d: %s cannot be in the synchronous set of %s", g.ID, e.Name(id), e.Name(holder))
		}
	}
	return done
}

func addPair(pairs []Pair, p Pair) []Pair {
	out := slices.DeleteFunc(slices.Clone(pairs), p.Equal)
	return append(out, p)
}

// apply gives a lease back. A holder that stopped cleanly says where.
func (c Release) apply(e transition) Result {
	g := e.Groups[c.Group]
	last, _ := g.LastGrant()
	var end *End
	if c.LSN != 0 && last.Epoch == c.Epoch && last.Timeline == c.Timeline && !g.Sync.Unknown {
		end = &End{Epoch: c.Epoch, Timeline: c.Timeline, LSN: c.LSN, Pairs: slices.Clone(g.Sync.Pairs)}
		if g.Ended != nil {
			end.Pairs, end.Seen = append(slices.Clone(g.Ended.Pairs), end.Pairs...), g.Ended.Seen
		}
	}
	return e.end(c.Group, c.Epoch, EventReleased, c.Reason, end)
}

func (c Expire) apply(e transition) Result {
	return e.end(c.Group, c.Epoch, EventExpired, "", nil)
}

// end frees a lease: released by its holder or expired by the leader.
func (e transition) end(id GroupID, epoch Epoch, kind EventKind, why string, end *End) Result {
	g := e.Groups[id]
	if !g.Held() || g.Lease.Epoch != epoch {
		return refuse("group %d: epoch %s does not hold the lease", id, epoch)
	}
	if res := g.maintained(); !res.OK {
		return res
	}
	holder := g.Lease.Holder
	g.Lease = Lease{}
	if end != nil {
		g.Ended = end
	}
	e.record(g, Event{Kind: kind, Node: holder, Detail: why})
	switch {
	case end != nil && g.Op.Demoting(epoch):
		op := *g.Op
		op.Phase, g.Op = Promote, &op
	case g.Op.Pausing():
		cause := CauseLeaseReleased
		if kind == EventExpired {
			cause = CauseLeaseExpired
		}
		e.endOperation(&g, Ending{Failed, cause, e.Name(holder), g.Op.Phase, why})
	}
	e.Groups[id] = g
	return done
}

func (c Revoke) apply(e transition) Result {
	g := e.Groups[c.Group]
	if !g.Held() || g.Lease.Epoch != c.Epoch {
		return refuse("group %d: epoch %s does not hold the lease", c.Group, c.Epoch)
	}
	if res := g.maintained(); !res.OK {
		return res
	}
	switch {
	case c.Early && (g.Mode == Off || g.NoEarly):
		return refuse("group %d fails over at the end of a lease only", c.Group)
	case c.Early && g.Lease.Revoked && !g.Lease.Early:
		g.Lease.Early = true
		e.Groups[c.Group] = g
	}
	if !g.Lease.Revoked {
		g.Lease.Revoked, g.Lease.Early = true, c.Early
		if c.Sick {
			g.SickMoved = e.at
		}
		if g.Op.Pausing() {
			e.endOperation(&g, Ending{Outcome: Failed, Cause: CauseLeaseRevoked, Detail: c.Reason})
		}
		e.Groups[c.Group] = g
		e.record(g, Event{
			Kind: EventRevoked, Node: g.Lease.Holder, Class: c.Class, Duration: c.Silent, Rule: c.Rule, Detail: c.Reason,
		})
	}
	return done
}

func (c Promoted) apply(e transition) Result {
	g := e.Groups[c.Group]
	last, ok := g.LastGrant()
	switch {
	case !ok || last.Epoch != c.Epoch || c.Epoch.IsZero():
		return refuse("group %d: epoch %s is not the newest grant", c.Group, c.Epoch)
	case c.Timeline == 0:
		return refuse("group %d: no timeline given", c.Group)
	case last.Timeline == c.Timeline:
		return done
	case last.Timeline != 0:
		return refuse("group %d: epoch %s made timeline %d, not %d", c.Group, c.Epoch, last.Timeline, c.Timeline)
	}
	g.Grants = slices.Clone(g.Grants)
	last.Timeline, last.Parent, last.Fork = c.Timeline, c.Parent, c.Fork
	g.Grants[len(g.Grants)-1] = last
	e.record(g, Event{Kind: EventPromoted, Node: last.Holder, Timeline: c.Timeline, Parent: c.Parent, LSN: c.Fork})
	e.markUnsafeSlots(&g)
	if c.Armed && e.holderMayChange(g, c.Epoch).OK && g.Ended.is(c.Parent, last.From, last.Stood) {
		end := *g.Ended
		if !end.Epoch.Less(end.Seen) {
			end.Seen = c.Epoch
		}
		g.Ended = &end
		e.open(&g, CauseHasAllWAL)
	}
	e.Groups[c.Group] = g
	return done
}

// open lets clients in under the newest epoch.
func (e transition) open(g *Group, cause Cause) {
	g.Sync.Confirmed = g.Epoch
	if !g.Failsafe { // it was promoted, so that every pledge to a former primary is over
		g.Eligible = nil
	}
	if g.Op.promotes(g.Lease.Holder) {
		op := *g.Op
		op.Phase, g.Op = Resume, &op
	}
	last, _ := g.LastGrant()
	e.record(*g, Event{Kind: EventOpened, Node: g.Lease.Holder, Timeline: last.Timeline, Cause: cause})
}

// holderMayChange is the guard of every change of a synchronous set: only the holder, and not once it is revoked.
func (e transition) holderMayChange(g Group, epoch Epoch) Result {
	switch {
	case !g.Held() || g.Lease.Epoch != epoch:
		return refuse("group %d: epoch %s does not hold the lease", g.ID, epoch)
	case g.Lease.Revoked:
		return refuse("group %d: epoch %s is revoked", g.ID, epoch)
	}
	return done
}

func (c SyncPropose) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := e.holderMayChange(g, c.Epoch); !res.OK {
		return res
	}
	c.Pair = NewPair(c.Pair.K, c.Pair.S...)
	least := g.Confirmers() // or as one of those in force: a pair that covers the others asks for no less
	for _, p := range g.Sync.Pairs {
		if p.K > 0 {
			least = min(least, p.K)
		}
	}
	if res := e.checkPair(g, c.Pair, g.Lease.Holder, least); !res.OK {
		return res
	}
	if g.Sync.Target().Equal(c.Pair) {
		return done
	}
	if p := g.Through(c.Pair, e.mayConfirm(g)); !p.Equal(c.Pair) {
		return refuse("group %d: the way to %d of %d leads through %d of %d, which covers what may be acknowledged meanwhile", c.Group, c.Pair.K, len(c.Pair.S), p.K, len(p.S))
	}
	g.Sync.Pairs, g.Sync.Asked = addPair(g.Sync.Pairs, c.Pair), e.index
	e.Groups[c.Group] = g
	e.record(g, Event{Kind: EventSyncProposed, Node: g.Lease.Holder, Detail: c.Reason})
	return done
}

// mayConfirm says which members can be in a pair.
func (e transition) mayConfirm(g Group) func(NodeID) bool {
	return func(id NodeID) bool {
		n, ok := e.Nodes[id]
		return ok && n.Group == g.ID && id != g.Lease.Holder
	}
}

func (c SyncConfirm) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := e.holderMayChange(g, c.Epoch); !res.OK {
		return res
	}
	last, _ := g.LastGrant()
	switch {
	case !g.Sync.Target().Equal(NewPair(c.Pair.K, c.Pair.S...)):
		return refuse("group %d: the synchronous set to confirm is not the proposed one", c.Group)
	case c.Asked != 0 && c.Asked != g.Sync.Asked:
		return refuse("group %d: the synchronous set to confirm was proposed again meanwhile", c.Group)
	case c.Pair.K > len(c.Pair.S):
		return refuse("group %d: nothing can be confirmed by %d of %d standbys", c.Group, c.Pair.K, len(c.Pair.S))
	case last.Epoch != c.Epoch || last.Timeline == 0:
		return refuse("group %d: epoch %s has not recorded its promotion", c.Group, c.Epoch)
	}
	opened := g.Opened()
	g.Sync = Sync{Pairs: []Pair{g.Sync.Target()}, Confirmed: c.Epoch, Asked: g.Sync.Asked}
	g.Ended = nil
	if !opened {
		e.open(&g, CauseFirstCommit)
	}
	e.Groups[c.Group] = g
	return done
}
