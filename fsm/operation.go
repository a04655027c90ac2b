package fsm

import (
	"slices"
	"time"
)

func init() {
	register(refuseBadText, OperationPut{})
	register(sanitizeText, OperationMove{})
	register(keepText, OperationDrop{})
}

// Operation is a failover, a switchover or a restart of a group's primary. Most operations are requested by an
// operator.
type Operation struct {
	ID   string        `json:"id"`
	Kind OperationKind `json:"kind"`
	From NodeID        `json:"from,omitempty"` // From is the lease holder when the operation began.
	To   NodeID        `json:"to"`             // To is the candidate. Empty means the best standby.
	// Trust elects To without a quorum of standbys. It is allowed only while the synchronous standby set is unknown.
	Trust bool `json:"trust,omitempty"`
	// AcceptLoss elects To even if other members may have more commits.
	AcceptLoss bool           `json:"accept_loss,omitempty"`
	Force      bool           `json:"force,omitempty"` // Force terminates transactions that block the pause of clients.
	Phase      OperationPhase `json:"phase"`
	Epoch      Epoch          `json:"epoch,omitzero"` // The operation ends when this epoch ends.
	By         Author         `json:"by"`
	At         time.Time      `json:"at"`
	Due        time.Time      `json:"due,omitzero"` // Due is the scheduled time, if any.

	Steps    []Step `json:"steps,omitempty"`     // Steps are the completed phases.
	PausedMS int64  `json:"paused_ms,omitempty"` // PausedMS is how long writes waited.
	Ending          // Ending is zero until the operation is over.

	// WALCompared is set if Trust rests on a comparison of the members' WAL instead of an operator's assertion. Trust
	// is then ignored if To turns out to have lost WAL.
	WALCompared bool `json:"wal_compared,omitempty"`

	// OverridesFailoverOff lets the operation run although automatic_failover is false.
	OverridesFailoverOff bool `json:"overrides_failover_off,omitempty"`
	FromUnhealthy        bool `json:"from_unhealthy,omitempty"` // Matriarch replaces an unhealthy primary.

	// ShardMoveWait is how long the Check phase waits for the running Citus shard moves to end, while it defers further
	// moves. With 0, a running move fails the check.
	ShardMoveWait time.Duration `json:"wait_moves,omitempty"`
}

// Step records how long one phase of a switchover or restart took. DurationMS is 0 (unknown) if the Raft leader changed
// during the phase.
type Step struct {
	Phase      OperationPhase `json:"phase"`
	DurationMS int64          `json:"ms"`
}

// OperationKind says what an operation does.
type OperationKind string

// These are the kinds of operations.
const (
	Failover   OperationKind = "failover"
	Switchover OperationKind = "switchover"
	Restart    OperationKind = "restart" // The primary restarts and stays primary.
)

// OperationPhase is a step of a switchover or a restart.
type OperationPhase string

// These are the phases of a switchover or a restart. The operation can be rolled back only before Demote.
const (
	Check   OperationPhase = "check"
	Pause   OperationPhase = "pause"
	Demote  OperationPhase = "demote"
	Promote OperationPhase = "promote"
	Resume  OperationPhase = "resume"
)

// Describe returns the name under which operators see the phase of an operation of the given kind.
func (p OperationPhase) Describe(kind OperationKind) string {
	switch p {
	case Check:
		return "run checks and a checkpoint"
	case Pause:
		return "pause writes"
	case Demote:
		return "shut down the primary"
	case Promote:
		if kind == Restart {
			return "start the primary"
		}
		return "promote the standby"
	case Resume:
		return "resume writes"
	}
	return string(p)
}

// BlocksClients reports whether the operation is a switchover or a restart, which pause the cluster's clients. It
// returns false for a nil operation.
func (o *Operation) BlocksClients() bool {
	return o != nil && (o.Kind == Switchover || o.Kind == Restart)
}

// isPausing reports whether the operation has begun to make clients wait. Its checks, which can take minutes, do not.
func (o *Operation) isPausing() bool { return o.BlocksClients() && o.Phase != Check }

// IsDemoting reports whether the operation currently requires the lease holder of the given epoch to shut down cleanly.
func (o *Operation) IsDemoting(e Epoch) bool {
	return o.BlocksClients() && o.Phase == Demote && o.Epoch == e
}

// IsIrreversible reports whether a switchover or restart has reached the Demote phase, after which it cannot be rolled
// back.
func (o *Operation) IsIrreversible() bool {
	return o.BlocksClients() && slices.Contains([]OperationPhase{Demote, Promote, Resume}, o.Phase)
}

// isPromoting reports whether the operation is in the Promote phase, with the given node as its candidate.
func (o *Operation) isPromoting(holder NodeID) bool {
	return o.BlocksClients() && o.Phase == Promote && o.To == holder
}

// endOperation clears the group's running operation, and records how the operation ended.
func endOperation(e transition, g *Group, end Ending) {
	op := *g.Op
	g.Op = nil
	recordOperationEnd(e, g, op, EventOperationEnded, end)
}

// recordOperationEnd stores an operation as the group's last one, and adds its ending to the history.
func recordOperationEnd(e transition, g *Group, op Operation, kind EventKind, end Ending) {
	end.Reason.sanitize() // OperationDrop is not sanitized, and a refusal may quote the operation.
	op.Ending, g.LastOp = end, &op
	e.record(*g, Event{Kind: kind, Operation: op.Kind, Node: op.To, By: op.By, Ending: end})
}

// OperationPut is the command that begins a failover, switchover or restart. It schedules a switchover or restart
// instead if Operation.Due is set.
type OperationPut struct {
	Group     GroupID   `json:"group"`
	Operation Operation `json:"operation"`
}

// ImmediateOperation returns the command for an operation that is not scheduled, as an argument for State.Refusals.
// The command has no ID and no author, and must not be submitted. The candidate may be empty. The command overrides the
// setting automatic_failover, as every operator's request does.
func ImmediateOperation(id GroupID, kind OperationKind, to NodeID) OperationPut {
	return OperationPut{Group: id, Operation: Operation{Kind: kind, To: to, OverridesFailoverOff: true}}
}

// Kind implements Command.
func (OperationPut) Kind() string { return "operation_put" }

func (c OperationPut) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	op := c.Operation
	switch {
	case !ok:
		return refuse("group %d does not exist", c.Group)
	case !slices.Contains([]OperationKind{Failover, Switchover, Restart}, op.Kind):
		return refuse("invalid operation %q:\nHINT: use failover, switchover or restart", op.Kind)
	case g.Op != nil && g.Op.ID == op.ID || g.Scheduled != nil && g.Scheduled.ID == op.ID:
		return done
	}
	if refusals := e.Refusals(c); len(refusals) > 0 {
		return refusals[0]
	}
	if !op.isScheduled() {
		return beginOperation(e, g, op)
	}
	op.Phase = ""
	op.Steps = nil
	op.Ending = Ending{}
	g.Scheduled = &op
	return e.store(g, Event{Kind: EventOperationPlanned, Operation: op.Kind, Node: op.To, By: op.By, Time: op.Due})
}

// ReplacesFailingPrimary reports whether the operation is a switchover away from a primary that is unhealthy, or
// whose node is shutting down. If such a switchover is refused, a failover follows. The operation may be nil.
func (o *Operation) ReplacesFailingPrimary() bool {
	return o != nil && (o.FromUnhealthy || o.By.Kind == AuthorNodeStop)
}

func (o *Operation) isScheduled() bool { return o.BlocksClients() && !o.Due.IsZero() }

// listRefusals returns a refusal for each precondition of the command that the group does not meet.
func (c OperationPut) listRefusals(s *State, g Group) []Result {
	if !c.Operation.isScheduled() {
		return s.operationRefusals(g, c.Operation)
	}
	return onlyRefusals(append(s.CheckStart(ActivitySchedule, g.ID), checkCandidate(s, g, c.Operation)))
}

func onlyRefusals(all []Result) []Result {
	return slices.DeleteFunc(all, func(res Result) bool { return res.OK })
}

// checkCandidate returns a refusal if the operation's candidate is not a member of the group, or if the tags of a
// switchover's candidate forbid its promotion.
func checkCandidate(s *State, g Group, op Operation) Result {
	switch n := s.Nodes[op.To]; {
	case op.To == "":
	case !s.IsMember(op.To, g.ID):
		return refuse("node %s is not a member of %s", s.Name(op.To), s.Label(g.ID))
	case s.IsPassive(n):
		return s.checkNotPassive(n)
	case op.Kind == Switchover && s.EffectiveTags(n).NoFailover:
		return refuse("node %s cannot become primary, because it is tagged nofailover", n.Name)
	}
	return done
}

// beginOperation validates an operation and stores it as the group's running operation.
func beginOperation(e transition, g Group, op Operation) Result {
	if refusals := e.operationRefusals(g, op); len(refusals) > 0 {
		return refusals[0]
	}
	if g.Op != nil {
		endOperation(e, &g, Ending{Outcome: Failed, Reason: ReasonReplaced.With(op.By)})
	}
	if op.BlocksClients() {
		op.From = g.Lease.Holder
		op.Epoch = g.Epoch
		op.Phase = Check
		if op.Kind == Restart {
			op.To = op.From
		}
	}
	op.Steps, op.Ending = nil, Ending{}
	g.Op = &op
	event := Event{Kind: EventOperationBegun, Operation: op.Kind, Node: op.To, By: op.By}
	if op.AcceptLoss {
		event.Cause = CauseLossAccepted
	}
	return e.store(g, event)
}

// operationRefusals returns all independent reasons for which an operation cannot begin in the group now.
func (s *State) operationRefusals(g Group, op Operation) []Result {
	all := append(s.CheckStart(Activity(op.Kind), g.ID), checkCandidate(s, g, op))
	if op.Trust && (!g.Sync.Unknown || op.To == "") {
		all = append(all, refuse("--trust requires a candidate, and applies only if 'matriarch recover' has left the "+
			"synchronous standbys%s unknown", s.Label(g.ID).Of()))
	}
	if op.AcceptLoss && (op.Kind != Failover || op.To == "") {
		all = append(all, refuse("data loss can be accepted only for a failover to a named candidate"))
	}
	if g.HasHolder() && g.Lease.Holder == op.To && op.Kind != Restart {
		all = append(all, refuse("node %s is already the primary%s", s.Name(op.To), s.Label(g.ID).Of()))
	}
	if op.BlocksClients() && g.Op == nil { // A running operation may be the reason why the primary is not open.
		all = append(all, checkMayPauseClients(s, g, op))
	}
	return onlyRefusals(all)
}

// checkMayPauseClients returns a refusal unless the group's primary accepts writes, its lease is not revoked, and the
// setting automatic_failover is on or is overridden by the operation.
func checkMayPauseClients(s *State, g Group, op Operation) Result {
	switch {
	case g.AutoFailoverOff && !op.OverridesFailoverOff:
		return refuse("automatic_failover is off%s:"+
			"\nHINT: turn it on with 'matriarch config set%s automatic_failover=true'",
			s.Label(g.ID).In(), s.Label(g.ID).Flag())
	case !g.IsOpen():
		return refuse("%s has no primary that accepts writes;\nHINT: use 'matriarch failover%s' instead", s.Label(g.ID),
			s.Label(g.ID).Flag())
	case g.Lease.Revoked:
		return refuse("%s has a failover in progress: the lease of node %s is revoked", s.Label(g.ID),
			s.Name(g.Lease.Holder))
	}
	return done
}

// OperationMove is the command that advances a switchover or restart from the phase c.From to the phase c.To. If From
// is empty, the command starts an operation that was scheduled. If To is empty, it ends the operation successfully.
type OperationMove struct {
	Group    GroupID        `json:"group"`
	ID       string         `json:"id"`
	From     OperationPhase `json:"from"`
	To       OperationPhase `json:"to"`
	Node     NodeID         `json:"node,omitempty"` // Node is the candidate, if the operator named none.
	Steps    []Step         `json:"steps,omitempty"`
	PausedMS int64          `json:"paused_ms,omitempty"`
	Reason   Reason         `json:"reason,omitzero"` // Reason describes the outcome when To is empty.
}

// Kind implements Command.
func (OperationMove) Kind() string { return "operation_move" }

func (c OperationMove) apply(e transition) Result {
	g := e.Groups[c.Group]
	if c.From == "" {
		return beginScheduledOperation(e, g, c)
	}
	switch {
	case g.Op == nil || g.Op.ID != c.ID:
		return refuse("the operation is not in progress%s", e.Label(c.Group).In())
	case !g.Op.BlocksClients() || g.Op.Phase != c.From:
		return refuse("the %s%s is in phase %s, not %s", g.Op.Kind, e.Label(c.Group).Of(), g.Op.Phase, c.From)
	case g.Op.Epoch != g.Epoch:
		return refuse("the %s%s started under a previous primary (epoch %s)", g.Op.Kind, e.Label(c.Group).Of(),
			g.Op.Epoch)
	}
	op := *g.Op
	if op.To == "" {
		op.To = c.Node
	}
	if !e.IsMember(op.To, g.ID) {
		return refuse("the candidate is not a member of %s", e.Label(c.Group))
	}
	op.Steps = append(slices.Clone(op.Steps), c.Steps...)
	op.PausedMS = max(op.PausedMS, c.PausedMS)
	op.Phase = c.To
	g.Op = &op
	if c.To == "" {
		endOperation(e, &g, Ending{Outcome: Succeeded, Reason: c.Reason})
	}
	return e.store(g)
}

// beginScheduledOperation begins the group's scheduled operation. If the operation cannot begin, it is recorded as
// failed.
func beginScheduledOperation(e transition, g Group, c OperationMove) Result {
	if g.Scheduled == nil || g.Scheduled.ID != c.ID {
		return refuse("the operation is not scheduled%s", e.Label(c.Group).In())
	}
	op := *g.Scheduled
	g.Scheduled = nil
	e.Groups[g.ID] = g
	if res := beginOperation(e, g, op); !res.OK {
		ending := Ending{Outcome: Failed, Reason: Quote(res.Reason)}
		recordOperationEnd(e, &g, op, EventOperationRefused, ending)
		e.Groups[g.ID] = g
	}
	return done
}

// OperationDrop is the command that aborts a running or scheduled operation.
type OperationDrop struct {
	Group  GroupID `json:"group"`
	ID     string  `json:"id"`
	Reason Reason  `json:"reason,omitzero"`
	// Cancel marks an operator's cancellation, which is refused once the operation cannot be rolled back.
	Cancel bool `json:"cancel,omitempty"`
}

// Kind implements Command.
func (OperationDrop) Kind() string { return "operation_drop" }

func (c OperationDrop) apply(e transition) Result {
	g, end := e.Groups[c.Group], Ending{Outcome: Failed, Reason: c.Reason}
	if c.Cancel {
		end.Outcome = Cancelled
	}
	switch {
	case g.Scheduled != nil && g.Scheduled.ID == c.ID:
		recordOperationEnd(e, &g, *g.Scheduled, EventOperationUnplanned, end)
		g.Scheduled = nil
	case g.Op == nil || g.Op.ID != c.ID:
		return refuse("the operation is not in progress%s", e.Label(c.Group).In())
	case c.Cancel && g.Op.IsIrreversible():
		return refuse("the %s%s is at the step %q, and can no longer be cancelled", g.Op.Kind,
			e.Label(c.Group).Of(), g.Op.Phase.Describe(g.Op.Kind))
	default:
		endOperation(e, &g, end)
	}
	return e.store(g)
}
