package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

func init() {
	register(refuseBadText, MaintenanceSet{})
	register(sanitizeText, MaintenanceOver{})
}

// Maintenance is a period in which operators work on a group's servers and Matriarch does not manage them. During that
// period, the state machine refuses every command that would end the primary's lease. No other member can therefore be
// granted the lease, and the primary does not have to be fenced when it loses contact with the cluster.
type Maintenance struct {
	Number uint64    `json:"number"` // Number is the index of the Raft log entry that began the maintenance.
	By     Author    `json:"by"`
	At     time.Time `json:"at"`
	// Until is the time after which the maintenance is reported as overdue. The maintenance never ends by itself.
	Until time.Time `json:"until"`
	// Ending means that an operator has requested the end, and that the primary must arm its fencing deadline again.
	Ending bool `json:"ending,omitempty"`

	// PromotedByHand lists the members besides the holder of the lease that have reported being a primary.
	PromotedByHand []NodeID `json:"promoted_by_hand,omitempty"`
}

// recordManualPromotion records that an operator has promoted a member during maintenance. It does so if the member
// reports being a primary, but does not hold the lease. The fact is stored in the state, because later reports may show
// the member as a standby again.
func recordManualPromotion(e transition, n Node, r Report) {
	g := e.Groups[n.Group]
	if g.Maintenance == nil || !r.InMaintenance || r.Role != RolePrimary || n.ID == g.Lease.Holder {
		return
	}
	if m := *g.Maintenance; !slices.Contains(m.PromotedByHand, n.ID) {
		m.PromotedByHand, g.Maintenance = append(slices.Clone(m.PromotedByHand), n.ID), &m
		e.Groups = cloneWith(e.Groups, g.ID, g)
	}
}

// MaintenanceSet is the command that turns a group's maintenance mode on or off. If On is true, it starts or extends
// the maintenance. Otherwise it requests the end of the maintenance, and only then are the fields Primary, AcceptLoss
// and Number used.
type MaintenanceSet struct {
	Group GroupID       `json:"group"`
	On    bool          `json:"on,omitempty"`
	For   time.Duration `json:"for,omitempty"`
	// Primary is the member whose data the group keeps. Empty means the lease holder. By naming another member, the
	// operator asserts that the former primary is stopped, and gives up the commits that only the former primary has.
	Primary NodeID `json:"primary,omitempty"`
	By      Author `json:"by"`
	// AcceptLoss allows the loss of commits that other members may have and the next primary does not have. If it is
	// false, the node that receives the request calls decide.CheckMaintenanceEnd before it proposes the command.
	AcceptLoss bool `json:"accept_loss,omitempty"`
	// Number is the Maintenance.Number for which the members' WAL was compared. If it is not 0, the command refuses to
	// end any other maintenance.
	Number uint64 `json:"number,omitempty"`
}

// Kind implements Command.
func (MaintenanceSet) Kind() string { return "maintenance_set" }

func (c MaintenanceSet) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok {
		return refuse("group %d does not exist", c.Group)
	}
	switch m, refusals := g.Maintenance, e.Refusals(c); {
	case len(refusals) > 0:
		return refusals[0]
	case !c.On && c.Number != 0 && c.Number != m.Number:
		return refuse("maintenance mode%s was ended and started again in the meantime:\nHINT: repeat the command",
			e.Label(c.Group).Of())
	case !c.On:
		return endMaintenance(e, g, c)
	case m != nil && !m.Ending:
		longer := *m
		longer.Until, g.Maintenance = e.at.Add(c.For), &longer
		return e.store(g)
	}
	next := Maintenance{Number: e.index, By: c.By, At: e.at, Until: e.at.Add(c.For)}
	if ending := g.Maintenance; ending != nil { // The members have been unmanaged without interruption.
		next.At, next.PromotedByHand = ending.At, ending.PromotedByHand
	}
	g.Maintenance = &next
	return e.store(g, Event{Kind: EventMaintenanceBegun, Node: g.Lease.Holder, By: c.By})
}

// listRefusals returns a refusal for each precondition of the command that the group does not meet.
func (c MaintenanceSet) listRefusals(s *State, g Group) (all []Result) {
	if !c.On && g.Maintenance == nil {
		return []Result{refuse("%s is not in maintenance mode", s.Label(c.Group))}
	}
	if !c.On || g.Maintenance != nil && !g.Maintenance.Ending {
		return nil
	}
	if !g.IsOpen() || g.Lease.Revoked {
		all = append(all, refuse("cannot start maintenance mode:"+
			"\nDETAIL: %s has no primary that accepts writes;"+
			"\nHINT: to prevent an automatic failover, run 'matriarch config set%s automatic_failover=false'",
			s.Label(c.Group),
			s.Label(c.Group).Flag()))
	}
	if g.Maintenance != nil { // A maintenance that is ending has excluded the other activities until now.
		return all
	}
	return append(all, s.CheckStart(ActivityMaintenance, g.ID)...)
}

// NextPrimary returns the member that will be the group's primary after the maintenance: the member that the command
// names, or else the lease holder.
func (c MaintenanceSet) NextPrimary(g Group) NodeID { return cmp.Or(c.Primary, g.Lease.Holder) }

// MaintenanceOver is the command that completes the end of maintenance mode. The primary's node proposes it once
// fencing is active again, so that PostgreSQL is killed if the lease expires. The node also proposes it if PostgreSQL
// is stopped.
type MaintenanceOver struct {
	Group  GroupID `json:"group"`
	Number uint64  `json:"number"`
	// Instance is the holder's current sentinel. After a reboot it differs from the sentinel in the lease.
	Instance string `json:"instance"`
}

// Kind implements Command.
func (MaintenanceOver) Kind() string { return "maintenance_over" }

func (c MaintenanceOver) apply(e transition) Result {
	g := e.Groups[c.Group]
	if m := g.Maintenance; m == nil || m.Number != c.Number || !m.Ending {
		return refuse("the end of maintenance mode was not requested for %s (maintenance number %d)", e.Label(c.Group),
			c.Number)
	}
	g.Maintenance = nil
	// A server that was restarted or reconfigured manually may have acknowledged commits without a standby.
	distrustStandbys(e, &g)
	if g.HasHolder() && c.Instance != "" {
		g.Lease.Instance = c.Instance
	}
	return e.store(g, Event{Kind: EventMaintenanceEnded, Node: g.LastHolder})
}

// endMaintenance handles an operator's request to end a maintenance. If the lease holder stays primary, it marks the
// maintenance as ending. Otherwise it frees the lease and begins a failover to the named member.
func endMaintenance(e transition, g Group, c MaintenanceSet) Result {
	if c.AcceptLoss {
		e.record(g, Event{Kind: EventMaintenanceLossAccepted, Node: c.NextPrimary(g), By: c.By})
	}
	if c.NextPrimary(g) == g.Lease.Holder {
		m := *g.Maintenance
		m.Ending, g.Maintenance = true, &m
		return e.store(g, Event{Kind: EventMaintenanceEnding, Node: g.Lease.Holder, By: c.By})
	}
	if !e.IsMember(c.Primary, g.ID) {
		return refuse("node %s is not a member of %s", e.Name(c.Primary), e.Label(g.ID))
	}
	was := g.Lease.Holder
	g.Maintenance = nil
	g.Lease = Lease{}
	g.Eligible = nil
	g.Sync.Unknown = true
	e.store(g, Event{Kind: EventMaintenanceFailover, Node: was, Subject: e.Name(c.Primary), By: c.By})
	return beginOperation(e, g, Operation{
		ID: fmt.Sprintf("maintenance-%d", e.index), Kind: Failover, To: c.Primary, By: c.By, At: e.at,
		Trust: true, WALCompared: !c.AcceptLoss,
	})
}
