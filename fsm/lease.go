package fsm

import (
	"slices"
	"strings"
	"time"
)

func init() { register(sanitizeText, GrantCmd{}, Release{}, Expire{}, Revoke{}) }

// Lease is the right of one node to run the writable primary of the group.
type Lease struct {
	Holder   NodeID        `json:"holder"`   // empty: free
	Instance string        `json:"instance"` // the holder's sentinel, as SameBoot reads it
	Epoch    Epoch         `json:"epoch"`
	TTL      time.Duration `json:"ttl"`
	Revoked  bool          `json:"revoked,omitempty"`
	Early    bool          `json:"early,omitempty"` // revoked, and the next Grant need not wait for its end: the standbys recruited confirm nothing for it any more
}

// SameBoot reports whether two sentinel instances were drawn on one host since its last boot. An instance is BOOT-NUMBER; one
// without a boot is like no other.
func SameBoot(a, b string) bool {
	boot, _, ok := strings.Cut(a, "-")
	other, _, also := strings.Cut(b, "-")
	return ok && also && boot == other
}

// GrantCmd gives the free lease of a group away.
type GrantCmd struct {
	Group    GroupID       `json:"group"`
	Prev     Epoch         `json:"prev"` // compare-and-set: the group's epoch as the proposer saw it
	Holder   NodeID        `json:"holder"`
	Instance string        `json:"instance"`
	TTL      time.Duration `json:"ttl"`
	Pair     Pair          `json:"pair"`
	LSN      LSN           `json:"lsn"` // position the winner answered
	Reason   string        `json:"reason"`
	Adopt    Timeline      `json:"adopt,omitempty"` // a server that is already writable, on this timeline
	From     Epoch         `json:"from,omitzero"`   // the epoch that made the timeline it stands on, by its own record
}

// Kind implements Command.
func (GrantCmd) Kind() string { return "grant" }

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
		return refuse("grant group %d: %s joined without the last primary's knowledge, which may stay up by failsafe: only %s may take over", c.Group, e.Name(c.Holder), joinNodeNames(e, g.Eligible))
	case g.Epoch != c.Prev:
		return refuse("grant group %d: the epoch is %s, not %s", c.Group, g.Epoch, c.Prev)
	case c.Instance == "" || c.TTL <= 0:
		return refuse("grant group %d: instance or ttl missing", c.Group)
	}
	c.Pair = NewPair(c.Pair.K, c.Pair.S...)
	if res := checkPair(e, g, c.Pair, c.Holder, g.Confirmers()); !res.OK {
		return res
	}
	if g.Op == nil && g.LastHolder != "" && (c.Holder != g.LastHolder || g.Lease.Early) {
		g.Moved, g.MovedEarly = e.at, g.Lease.Early
	}
	g.Epoch = nextEpoch(e, g)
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
	g.Grants = append(makeRoomForGrant(g.Grants), gr)
	if c.Adopt != 0 && g.Sync.Unknown {
		markUnsafeSlots(e, &g) // The server may have been promoted by hand, and no Promoted command follows.
	}
	switch {
	case g.Op.promotes(c.Holder):
		op := *g.Op
		op.Epoch, g.Op = g.Epoch, &op
	case g.Op.Pausing():
		endOperation(e, &g, Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: e.Name(c.Holder)})
	default:
		g.Op = nil
	}
	e.Groups[c.Group] = g
	e.record(g, Event{Kind: EventGranted, Node: c.Holder, LSN: c.LSN, Detail: c.Reason})
	return Result{OK: true, Epoch: g.Epoch}
}

func nextEpoch(e transition, g Group) Epoch {
	return Epoch{Inc: max(e.Cluster.Incarnation, g.Epoch.Inc), N: g.Epoch.N + 1}
}

// Release gives a lease back: no process of that PostgreSQL is left.
type Release struct {
	Group    GroupID  `json:"group"`
	Epoch    Epoch    `json:"epoch"`
	Reason   string   `json:"reason"`
	Timeline Timeline `json:"timeline,omitempty"` // with LSN: it stopped cleanly, and its last record begins there
	LSN      LSN      `json:"lsn,omitempty"`
}

// Kind implements Command.
func (Release) Kind() string { return "release" }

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
	return endLease(e, c.Group, c.Epoch, EventReleased, c.Reason, end)
}

// Expire ends a lease whose deadline has passed on the leader.
type Expire struct {
	Group GroupID `json:"group"`
	Epoch Epoch   `json:"epoch"`
}

// Kind implements Command.
func (Expire) Kind() string { return "expire" }

func (c Expire) apply(e transition) Result {
	return endLease(e, c.Group, c.Epoch, EventExpired, "", nil)
}

// endLease frees a lease: released by its holder or expired by the leader.
func endLease(e transition, id GroupID, epoch Epoch, kind EventKind, why string, end *End) Result {
	g := e.Groups[id]
	if !g.Held() || g.Lease.Epoch != epoch {
		return refuse("group %d: epoch %s does not hold the lease", id, epoch)
	}
	if res := g.checkNotInMaintenance(); !res.OK {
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
		endOperation(e, &g, Ending{Failed, cause, e.Name(holder), g.Op.Phase, why})
	}
	e.Groups[id] = g
	return done
}

// Revoke forbids every further renewal of a lease and every change of sync under it.
type Revoke struct {
	Group  GroupID `json:"group"`
	Epoch  Epoch   `json:"epoch"`
	Reason string  `json:"reason"`
	Early  bool    `json:"early,omitempty"` // the next Grant does not wait for the end of the lease
	Sick   bool    `json:"sick,omitempty"`  // the holder is taken off for sickness

	Class  RuleClass     `json:"class,omitempty"`
	Rule   string        `json:"rule,omitempty"`   // that decided it, for people
	Silent time.Duration `json:"silent,omitempty"` // since the holder's last keepalive, for people
}

// Kind implements Command.
func (Revoke) Kind() string { return "revoke" }

func (c Revoke) apply(e transition) Result {
	g := e.Groups[c.Group]
	if !g.Held() || g.Lease.Epoch != c.Epoch {
		return refuse("group %d: epoch %s does not hold the lease", c.Group, c.Epoch)
	}
	if res := g.checkNotInMaintenance(); !res.OK {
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
			endOperation(e, &g, Ending{Outcome: Failed, Cause: CauseLeaseRevoked, Detail: c.Reason})
		}
		e.Groups[c.Group] = g
		e.record(g, Event{
			Kind: EventRevoked, Node: g.Lease.Holder, Class: c.Class, Duration: c.Silent, Rule: c.Rule, Detail: c.Reason,
		})
	}
	return done
}

// checkLeaseHolder is the guard of every change of a synchronous set: only the holder, and not once it is revoked.
func checkLeaseHolder(g Group, epoch Epoch) Result {
	switch {
	case !g.Held() || g.Lease.Epoch != epoch:
		return refuse("group %d: epoch %s does not hold the lease", g.ID, epoch)
	case g.Lease.Revoked:
		return refuse("group %d: epoch %s is revoked", g.ID, epoch)
	}
	return done
}

// End is where a holder was shut down cleanly: its last record begins at LSN. A member with that record has everything that was ever
// acknowledged up to that epoch, whatever the pairs in force then would say.
type End struct {
	Epoch    Epoch    `json:"epoch"`
	Timeline Timeline `json:"timeline"`
	LSN      LSN      `json:"lsn"`
	Pairs    []Pair   `json:"pairs"` // in force then, for recruits that lack the record
	// Seen: clients may have read all of it, what was never acknowledged included, so that no election may lose it, whatever the pairs say. If it is
	// newer than Epoch, it is the first that they read it under. Zero: they have not.
	Seen Epoch `json:"seen,omitzero"`
}

// In reports whether a log that ends at lsn on a timeline made by an epoch has all that the holder had when it stopped.
func (e *End) In(tl Timeline, made Epoch, lsn LSN) bool {
	if e == nil {
		return false
	}
	after := e.Epoch.Less(e.Seen) && !made.Less(e.Seen) // what began with all of it
	return after || e.endsExactlyAt(tl, made, lsn)
}

// endsExactlyAt reports whether such a log has that and nothing else.
func (e *End) endsExactlyAt(tl Timeline, made Epoch, lsn LSN) bool {
	return e != nil && tl == e.Timeline && made == e.Epoch && lsn > e.LSN
}
