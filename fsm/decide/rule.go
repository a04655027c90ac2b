package decide

import (
	"cmp"
	"fmt"
	"time"

	"matriarch/fsm"
)

// Rule is one entry of an ordered rule table, which derives an action of type A from facts of type F. The first rule
// whose When returns true applies, and its Then returns the action.
type Rule[F, A any] struct {
	// ID identifies the rule in logs, metrics and the manual, and is never reused. No code depends on its value.
	ID   string
	Name string
	Why  string
	When func(F) bool
	Then func(F) (action A, reason fsm.Reason)
	// Action and Reason replace Then in a rule whose decision does not depend on the facts. They are ignored if
	// Then is set.
	Action A
	Reason fsm.Reason

	// Class is set if code outside this package treats the rule's decisions specially.
	Class fsm.RuleClass
	// Interval says how soon an agent decides again if nothing happens in between. Zero means its usual interval.
	Interval time.Duration
}

type (
	// NodeRule decides what a node does about its PostgreSQL.
	NodeRule = Rule[Facts, Action]
	// ClusterRule decides what the Raft leader does about a group.
	ClusterRule = Rule[GroupFacts, ClusterAction]
)

// These are the classes of rules.
const (
	ClassNeedsOperator     fsm.RuleClass = "needs_operator" // The node does not change its data until an operator acts.
	ClassNoData            fsm.RuleClass = "no_data"        // The node has no usable data, and no primary to clone.
	ClassDamagedData       fsm.RuleClass = "damaged_data"   // The node has data that PostgreSQL cannot start on.
	ClassFormerData        fsm.RuleClass = "former_data"    // The node has data from before a major upgrade.
	ClassMaintenance       fsm.RuleClass = "maintenance"
	ClassHeld              fsm.RuleClass = "held" // The lease is held, and there is nothing to do.
	ClassSuspended         fsm.RuleClass = "suspended"
	ClassProbing           fsm.RuleClass = "probing"
	ClassHolderDead        fsm.RuleClass = "holder_dead"
	ClassHolderUnhealthy   fsm.RuleClass = "holder_unhealthy" // The lease of an unhealthy primary is revoked.
	ClassHolderCutOff      fsm.RuleClass = "holder_cut_off"   // No standby can reach the primary's PostgreSQL.
	ClassUnhealthyStays    fsm.RuleClass = "unhealthy_stays"  // An unhealthy primary keeps its lease.
	ClassFailoverRequested fsm.RuleClass = "failover_requested"
	ClassAwaitingLeaseEnd  fsm.RuleClass = "awaiting_lease_end"
	ClassFailoverOff       fsm.RuleClass = "failover_off"
	ClassRecruiting        fsm.RuleClass = "recruiting"
	ClassNoQuorum          fsm.RuleClass = "no_quorum" // An election among the answering members could lose a commit.
	ClassNoCandidate       fsm.RuleClass = "no_candidate"
	ClassElectionDelayed   fsm.RuleClass = "election_delayed" // The election waits for any other reason.
)

// becausef formats the explanation of a decision, for the log and for display.
func becausef(format string, args ...any) fsm.Reason { return fsm.Quote(fmt.Sprintf(format, args...)) }

// always is a Rule.When function that always matches. The last rule of a rule table uses it.
func always[F any](F) bool { return true }

// Decision is the result of evaluating a rule table: the first matching rule, with its action and reason.
type Decision[A any] struct {
	Rule     string // Rule is the rule's id.
	Index    int    // Index is the rule's position in its rule table. It identifies the rule in comparisons.
	Name     string
	Class    fsm.RuleClass
	Interval time.Duration
	Reason   fsm.Reason // Reason is only displayed.
	Action   A          // Action is zero if there is nothing to do.
}

type (
	// Plan is the decision about a node's PostgreSQL.
	Plan = Decision[Action]
	// ClusterPlan is the decision about a group.
	ClusterPlan = Decision[ClusterAction]
)

// evaluate returns the decision of the first rule that matches the facts. If none matches, the action is zero.
func evaluate[F, A any](rules []Rule[F, A], facts F) Decision[A] {
	for i, r := range rules {
		if r.When(facts) {
			if r.Then != nil {
				r.Action, r.Reason = r.Then(facts)
			}
			return Decision[A]{r.ID, i, r.Name, r.Class, r.Interval, r.Reason, r.Action}
		}
	}
	return Decision[A]{Index: len(rules), Name: "no rule matched", Reason: becausef("no rule matched")}
}

// eventRules maps a kind of history event to the id of the rule that causes it. It lists only kinds that a single rule
// causes.
var eventRules = map[fsm.EventKind]string{
	fsm.EventFenced: "R110", fsm.EventReleased: "R115", fsm.EventPromoted: "R210", fsm.EventOpened: "R220",
	fsm.EventStandbysAttached: "R220", fsm.EventLastProbe: "C135", fsm.EventClientsPaused: "C170",
	fsm.EventClientsResumed: "C198", fsm.EventGranted: "C400",
}

// RuleForEvent returns, for display, the id of the decision rule that caused an event during a change of primary. The
// result is empty if no rule caused the event, as when a lease expires.
func RuleForEvent(e fsm.Event) string {
	if e.Cause == fsm.CauseHasAllWAL { // The primary opened when it recorded its promotion.
		e.Kind = fsm.EventPromoted
	}
	if e.Kind == fsm.EventReleased && e.Reason.Has(fsm.ReasonHolderRebooted) { // The Raft leader has released it.
		return "C120"
	}
	return cmp.Or(e.Rule, eventRules[e.Kind])
}

func round(d time.Duration) time.Duration { return d.Round(10 * time.Millisecond) }

func formatRounded(d time.Duration) string { return fsm.FormatDuration(round(d)) }
