package fsm

import (
	"slices"
	"strings"
	"time"
)

func init() { register(sanitizeText, GrantLease{}, Release{}, Expire{}, Revoke{}, ColdStart{}) }

// Lease is the right of one node to run the writable primary of the group.
type Lease struct {
	Holder   NodeID        `json:"holder"`   // Holder is empty while the lease is free.
	Instance string        `json:"instance"` // Instance identifies the holder's sentinel process. See SameBoot.
	Epoch    Epoch         `json:"epoch"`
	TTL      time.Duration `json:"ttl"`
	Revoked  bool          `json:"revoked,omitempty"`
	// Early means that the lease is revoked, and that the next lease may be granted before this lease expires. That is
	// safe because the standbys stop acknowledging the holder's commits when they answer in the election.
	Early bool `json:"early,omitempty"`
}

// SameBoot reports whether two sentinel processes started on the same host during the same boot. The arguments are
// sentinel instance ids of the form BOOT-NUMBER. The result is false if an id has another form.
func SameBoot(a, b string) bool {
	boot, _, ok := strings.Cut(a, "-")
	other, _, also := strings.Cut(b, "-")
	return ok && also && boot == other
}

// IsFromBootOf reports whether the lease was granted to the given sentinel instance, or to another sentinel of the same
// boot. Otherwise the instance's host has rebooted, or is a copy of a host that may still run the primary.
func (l Lease) IsFromBootOf(instance string) bool {
	return l.Instance == instance || SameBoot(l.Instance, instance)
}

// GrantLease is the command that gives a group's lease to the winner of an election, and begins a new epoch. It is
// refused while the previous lease exists, unless that lease was revoked for an early failover (see Lease.Early).
type GrantLease struct {
	Group    GroupID       `json:"group"`
	Prev     Epoch         `json:"prev"` // Prev must be the group's current epoch.
	Holder   NodeID        `json:"holder"`
	Instance string        `json:"instance"`
	TTL      time.Duration `json:"ttl"`
	SyncSet  SyncSet       `json:"sync_set"`
	LSN      LSN           `json:"lsn"` // LSN is the end of the winner's WAL.
	Reason   Reason        `json:"reason,omitzero"`
	Adopt    Timeline      `json:"adopt,omitempty"` // Adopt is the winner's timeline if it is writable already.
	From     Epoch         `json:"from,omitzero"`   // From is the epoch that created the winner's timeline.
}

// Kind implements Command.
func (GrantLease) Kind() string { return "grant" }

// checkAllowed refuses the lease unless the group is free, and the holder may have it.
func (c GrantLease) checkAllowed(e transition) Result {
	if res := e.checkNotSuperseded(); !res.OK {
		return res
	}
	g := e.Groups[c.Group]
	switch {
	case !e.IsMember(c.Holder, c.Group):
		return refuse("cannot grant the lease%s: node %s is not a member", e.Label(c.Group).Of(), c.Holder)
	case g.SystemID == "":
		return refuse("cannot grant the lease: %s is not initialized", e.Label(c.Group))
	case g.Lost:
		return refuse("cannot grant the lease%s: its data was abandoned", e.Label(c.Group).Of())
	case g.HasHolder() && !g.Lease.Early:
		return refuse("cannot grant the lease%s: node %s still holds it (epoch %s)", e.Label(c.Group).Of(),
			e.Name(g.Lease.Holder), g.Lease.Epoch)
	case !g.MayHoldLease(c.Holder):
		return refuse("cannot grant the lease%s:"+
			"\nDETAIL: the last primary may still be running in failsafe mode and does not know node %s, so only %s "+
			"can be promoted", e.Label(c.Group).Of(), e.Name(c.Holder),
			e.JoinNames(g.Eligible))
	case g.Epoch != c.Prev:
		return refuse("cannot grant the lease%s: the current epoch is %s, not %s", e.Label(c.Group).Of(), g.Epoch,
			c.Prev)
	case c.Instance == "" || c.TTL <= 0:
		return refuse("internal error: cannot grant the lease%s: the request has no agent instance or no ttl",
			e.Label(c.Group).Of())
	}
	return e.checkSiteAllows(c)
}

func (c GrantLease) apply(e transition) Result {
	if res := c.checkAllowed(e); !res.OK {
		return res
	}
	g := e.Groups[c.Group]
	c.SyncSet = NewSyncSet(c.SyncSet.K, c.SyncSet.S...)
	if res := checkSyncSet(e, g, c.SyncSet, c.Holder, g.RequiredStandbys()); !res.OK {
		return res
	}
	isFirstPrimary := len(g.Grants) <= 1 // The first entry records initdb or pg_upgrade.
	isUnplanned := g.Op == nil || g.Op.FromUnhealthy
	if isUnplanned && !isFirstPrimary && (c.Holder != g.LastHolder || !g.StoppedCleanly) {
		g.countFailover(e.at)
	}
	g.Epoch = Epoch{Inc: max(e.Cluster.Incarnation, g.Epoch.Inc), N: g.Epoch.N + 1}
	g.Lease = Lease{Holder: c.Holder, Instance: c.Instance, Epoch: g.Epoch, TTL: c.TTL}
	g.Sync.Sets = g.SyncSetsForElection()
	if c.Adopt == 0 || c.Holder != g.LastHolder { // An adopted server may still be the same postmaster.
		g.FalseStandby = nil
	}
	g.LastHolder = c.Holder
	g.StoppedCleanly = false
	g.ColdStartAt = time.Time{}
	if c.SyncSet.K > 0 { // Elections may rely on the set, so commits must wait for exactly its standbys.
		g.InheritedSync = nil
	}
	// The old synchronous standby sets stay in force until the new set is confirmed. Otherwise a second failover could
	// elect a node that satisfies neither the old nor the new set.
	if g.Shutdown != nil && g.Shutdown.Epoch == c.Prev {
		g.Sync.Sets = nil // Group.Shutdown keeps these sets.
	}
	g.Sync.Sets, g.Sync.ProposalIndex = appendSyncSet(g.Sync.Sets, c.SyncSet), e.index
	gr := Grant{Epoch: g.Epoch, Holder: c.Holder, From: c.From, ElectedLSN: c.LSN}
	previous, _ := g.LastGrant() // An unpromoted holder passes AcceptedLoss on to the next lease grant.
	gr.AcceptedLoss = g.Op != nil && g.Op.AcceptLoss || previous.AcceptedLoss && previous.Timeline == 0
	if c.Adopt != 0 {
		gr.Timeline, gr.Parent = c.Adopt, c.Adopt
		last := g.LastPromotion()
		isLastPrimary := last.Holder == c.Holder && last.Timeline == c.Adopt && last.Epoch == c.From
		gr.ContinuesTimeline = isLastPrimary && !g.Sync.Unknown && !gr.AcceptedLoss
	}
	g.Grants = append(makeRoomForGrant(g.Grants), gr)
	recordUpgradeSuccessor(e, g, c)
	if c.Adopt != 0 && g.Sync.Unknown {
		markUnsafeSlots(e, &g, nil) // The server may have been promoted manually, and no Promoted command follows.
	}
	switch {
	case g.Op.isPromoting(c.Holder):
		op := *g.Op
		op.Epoch, g.Op = g.Epoch, &op
	case g.Op.BlocksClients():
		endOperation(e, &g, Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: e.Name(c.Holder)})
	default:
		g.Op = nil
	}
	e.store(g, Event{Kind: EventGranted, Node: c.Holder, LSN: c.LSN, Reason: c.Reason})
	return Result{OK: true, Epoch: g.Epoch}
}

// StablePeriod is how long a primary must last for the next failover to count as a first one again.
const StablePeriod = 30 * time.Second

// countFailover records an unplanned election.
func (g *Group) countFailover(at time.Time) {
	g.RepeatedFailovers++
	if g.FailoverAt.IsZero() || at.Sub(g.FailoverAt) >= StablePeriod {
		g.RepeatedFailovers = 0
	}
	g.FailoverAt = at
}

// Release is the command with which a primary returns its lease voluntarily. The node must propose it only after all of
// its PostgreSQL processes have exited. The Raft leader proposes it after a reboot of the cluster's only node.
type Release struct {
	Group  GroupID `json:"group"`
	Epoch  Epoch   `json:"epoch"`
	Reason Reason  `json:"reason,omitzero"`
	// Timeline and LSN locate the start of the last WAL record after a clean shutdown.
	Timeline Timeline `json:"timeline,omitempty"`
	LSN      LSN      `json:"lsn,omitempty"`
	// StoppedCleanly means that the primary was shut down cleanly. LSN is zero nevertheless if the server has since run
	// as a standby, as after a stop without a Raft majority.
	StoppedCleanly bool `json:"stopped_cleanly,omitempty"`
}

// Kind implements Command.
func (Release) Kind() string { return "release" }

func (c Release) apply(e transition) Result {
	g := e.Groups[c.Group]
	last, _ := g.LastGrant()
	var end *CleanShutdown
	if c.LSN != 0 && last.Epoch == c.Epoch && last.Timeline == c.Timeline && !g.Sync.Unknown {
		end = &CleanShutdown{Epoch: c.Epoch, Timeline: c.Timeline, LSN: c.LSN, SyncSets: g.SyncSetsForElection()}
		if g.Shutdown != nil {
			end.SyncSets = append(slices.Clone(g.Shutdown.SyncSets), end.SyncSets...)
			end.VisibleSince = g.Shutdown.VisibleSince
		}
	}
	if res := endLease(e, c.Group, c.Epoch, EventReleased, c.Reason, end); !res.OK {
		return res
	}
	g = e.Groups[c.Group]
	g.StoppedCleanly = c.StoppedCleanly
	return e.store(g)
}

// ColdStart is the command with which a Raft leader records that it has known no other leader since it started, as
// after a stop of all nodes. The hosts of the last primaries may then still be booting.
// With a standby site, an outage of the Raft majority that has outlasted the leases counts too.
type ColdStart struct{}

// Kind implements Command.
func (ColdStart) Kind() string { return "cold_start" }

func (ColdStart) apply(e transition) Result {
	e.Cluster.Sites.Unconfirmed = e.couldStandbySiteTakeOver()
	for id, g := range e.Groups {
		g.ColdStartAt = e.at
		e.Groups[id] = g
	}
	return done
}

// Expire is the command that frees a lease whose deadline has passed by the Raft leader's clock.
type Expire struct {
	Group GroupID `json:"group"`
	Epoch Epoch   `json:"epoch"`
}

// Kind implements Command.
func (Expire) Kind() string { return "expire" }

func (c Expire) apply(e transition) Result {
	return endLease(e, c.Group, c.Epoch, EventExpired, Reason{}, nil)
}

// endLease frees a lease that was released or has expired. A running switchover or restart that was waiting for a clean
// shutdown then proceeds to the promotion. Any other running switchover or restart fails. The argument shutdown is nil
// unless the primary shut down cleanly.
func endLease(e transition, id GroupID, epoch Epoch, kind EventKind, why Reason, shutdown *CleanShutdown) Result {
	g := e.Groups[id]
	if res := checkMayEndLease(e, id, epoch); !res.OK {
		return res
	}
	holder := g.Lease.Holder
	g.Lease = Lease{}
	if shutdown != nil {
		g.Shutdown = shutdown
	}
	e.record(g, Event{Kind: kind, Node: holder, Reason: why})
	switch {
	case shutdown != nil && g.Op.IsDemoting(epoch):
		op := *g.Op
		op.Phase, g.Op = Promote, &op
	case g.Op.BlocksClients():
		cause := CauseLeaseReleased
		if kind == EventExpired {
			cause = CauseLeaseExpired
		}
		endOperation(e, &g, Ending{
			Outcome: Failed, Cause: cause, Primary: e.Name(holder), InPhase: g.Op.Phase, Reason: why,
		})
	}
	return e.store(g)
}

// Revoke is the command that forbids any further renewal of a lease. It also forbids any change of the synchronous
// standby set in the lease's epoch.
type Revoke struct {
	Group  GroupID `json:"group"`
	Epoch  Epoch   `json:"epoch"`
	Reason Reason  `json:"reason,omitzero"`
	Early  bool    `json:"early,omitempty"` // Early allows the next lease grant before this lease expires.

	Class RuleClass `json:"class,omitempty"`
	Rule  string    `json:"rule,omitempty"` // Rule is the id of the deciding rule, for display.
	// SinceKeepalive is the age of the holder's last keepalive, for display.
	SinceKeepalive time.Duration `json:"since_keepalive,omitempty"`
}

// Kind implements Command.
func (Revoke) Kind() string { return "revoke" }

func (c Revoke) apply(e transition) Result {
	g := e.Groups[c.Group]
	if res := checkMayEndLease(e, c.Group, c.Epoch); !res.OK {
		return res
	}
	switch {
	case c.Early && (g.Mode == Off || g.EarlyFailoverOff):
		return refuse("%s cannot fail over before the primary's lease expires", e.Label(c.Group))
	case g.Lease.Revoked:
		g.Lease.Early = g.Lease.Early || c.Early
		return e.store(g)
	}
	g.Lease.Revoked, g.Lease.Early = true, c.Early
	if g.Op.BlocksClients() {
		endOperation(e, &g, Ending{Outcome: Failed, Cause: CauseLeaseRevoked, Reason: c.Reason})
	}
	return e.store(g, Event{
		Kind: EventRevoked, Node: g.Lease.Holder, Class: c.Class, Duration: c.SinceKeepalive,
		Rule: c.Rule, Reason: c.Reason,
	})
}

// checkMayEndLease returns a refusal unless the group's lease has the given epoch and the group is not under
// maintenance.
func checkMayEndLease(e transition, id GroupID, epoch Epoch) Result {
	g := e.Groups[id]
	if !g.HasHolder() || g.Lease.Epoch != epoch {
		return refuse("%s has no lease of epoch %s", e.Label(id), epoch)
	}
	return e.checkNotRunning(ActivityMaintenance, g)
}

// checkLeaseHolder returns a refusal unless the group's lease has the given epoch and is not revoked.
func checkLeaseHolder(e transition, g Group, epoch Epoch) Result {
	switch {
	case !g.HasHolder() || g.Lease.Epoch != epoch:
		return refuse("%s has no lease of epoch %s", e.Label(g.ID), epoch)
	case g.Lease.Revoked:
		return refuse("the lease%s (epoch %s) is revoked", e.Label(g.ID).Of(), epoch)
	}
	return done
}

// CleanShutdown records the position of the shutdown checkpoint of a primary that stopped cleanly. The checkpoint
// record begins at LSN, and is the last WAL that the primary wrote. Any member that has this record therefore has every
// commit that was acknowledged up to Epoch, even if that member was not a synchronous standby.
type CleanShutdown struct {
	Epoch    Epoch    `json:"epoch"`
	Timeline Timeline `json:"timeline"`
	LSN      LSN      `json:"lsn"`
	// SyncSets were in force at the shutdown. An election must satisfy them if the candidate does not have the shutdown
	// checkpoint.
	SyncSets []SyncSet `json:"sync_sets"`
	// VisibleSince is not zero if clients may have read all WAL up to the shutdown, including commits that were never
	// acknowledged. No election may then lose any of that WAL. If VisibleSince is newer than Epoch, it is the first
	// epoch in which clients could read that WAL.
	VisibleSince Epoch `json:"visible_since,omitzero"`
}

// IsContainedIn reports whether a member has all WAL of a cleanly stopped primary, including its shutdown checkpoint.
// The member's WAL ends at endLSN on timeline tl, which was created in the epoch timelineEpoch. The result is false for
// a nil receiver.
func (e *CleanShutdown) IsContainedIn(tl Timeline, timelineEpoch Epoch, endLSN LSN) bool {
	// A timeline from the epoch VisibleSince or later began with all of that WAL.
	return e != nil && e.Epoch.Less(e.VisibleSince) && !timelineEpoch.Less(e.VisibleSince) ||
		e.isContainedOnSameTimeline(tl, timelineEpoch, endLSN)
}

// isContainedOnSameTimeline reports whether a member has the shutdown checkpoint of a cleanly stopped primary, and is
// still on that primary's timeline. The member's WAL ends at endLSN on timeline tl, which was created in the epoch
// timelineEpoch.
func (e *CleanShutdown) isContainedOnSameTimeline(tl Timeline, timelineEpoch Epoch, endLSN LSN) bool {
	return e != nil && tl == e.Timeline && timelineEpoch == e.Epoch && endLSN > e.LSN
}
