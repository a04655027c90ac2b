package decide

import (
	"cmp"
	"time"

	"matriarch/fsm"
)

// Rule is one row of a table that decides an action A from facts F. The first rule that holds decides.
type Rule[F, A any] struct {
	// ID identifies the rule in logs, metrics and the manual, and is never reused. No code depends on its value.
	ID   string
	Name string
	Why  string
	When func(F) bool
	Then func(F) (action A, reason fsm.Reason)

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
	ClassNeedsOperator     fsm.RuleClass = "needs_operator" // The node leaves its data alone until an operator acts.
	ClassMaintenance       fsm.RuleClass = "maintenance"
	ClassHeld              fsm.RuleClass = "held" // The lease is held, and there is nothing to do.
	ClassProbing           fsm.RuleClass = "probing"
	ClassHolderDead        fsm.RuleClass = "holder_dead"
	ClassHolderUnhealthy   fsm.RuleClass = "holder_unhealthy" // The lease of an unhealthy primary is revoked.
	ClassUnhealthyStays    fsm.RuleClass = "unhealthy_stays"  // An unhealthy primary keeps its lease.
	ClassFailoverRequested fsm.RuleClass = "failover_requested"
	ClassAwaitingLeaseEnd  fsm.RuleClass = "awaiting_lease_end"
	ClassFailoverOff       fsm.RuleClass = "failover_off"
	ClassRecruiting        fsm.RuleClass = "recruiting"
	ClassNoQuorum          fsm.RuleClass = "no_quorum" // An election among the recruits could lose a commit.
	ClassNoCandidate       fsm.RuleClass = "no_candidate"
	ClassElectionDelayed   fsm.RuleClass = "election_delayed" // The election waits for another reason than the above.
)

func rule[F, A any](id, name, why string, when func(F) bool, then func(F) (A, fsm.Reason)) Rule[F, A] {
	return Rule[F, A]{ID: id, Name: name, Why: why, When: when, Then: then}
}

// because returns a reason that is only logged or displayed, and never stored. Package wording has the sentence of each
// code. The code must be a literal, so that a test can check that the sentence exists and takes these arguments.
func because(code fsm.ReasonCode, args ...any) fsm.Reason { return code.With(args...) }

// always is the condition of the last rule of a table.
func always[F any](F) bool { return true }

// fixed is the decision of a node's rule whose action and reason do not depend on the facts.
func fixed(action Action, reason fsm.Reason) func(Facts) (Action, fsm.Reason) {
	return func(Facts) (Action, fsm.Reason) { return action, reason }
}

func (r Rule[F, A]) withClass(class fsm.RuleClass) Rule[F, A] {
	r.Class = class
	return r
}

func (r Rule[F, A]) withInterval(interval time.Duration) Rule[F, A] {
	r.Interval = interval
	return r
}

// Decision is the result of the rule that holds.
type Decision[A any] struct {
	Rule     string // Rule is the rule's id.
	Index    int    // Index is the rule's position in its table. It tells whether two decisions come from the same rule.
	Name     string
	Class    fsm.RuleClass
	Interval time.Duration
	Reason   fsm.Reason // Reason is only displayed.
	Action   A          // Action is nil if there is nothing to do.
}

type (
	// Plan is the decision about a node's PostgreSQL.
	Plan = Decision[Action]
	// ClusterPlan is the decision about a group.
	ClusterPlan = Decision[ClusterAction]
)

// evaluate applies the first rule that holds. The last rule of each table always holds.
func evaluate[F, A any](rules []Rule[F, A], facts F) Decision[A] {
	for i, r := range rules {
		if r.When(facts) {
			action, reason := r.Then(facts)
			return Decision[A]{r.ID, i, r.Name, r.Class, r.Interval, reason, action}
		}
	}
	return Decision[A]{Index: len(rules), Name: "nothing holds", Reason: because("no_rule")}
}

// eventRules has the rule that causes an event, for the kinds of events that only one rule causes.
var eventRules = map[fsm.EventKind]string{
	fsm.EventFenced: "R110", fsm.EventReleased: "R115", fsm.EventPromoted: "R210", fsm.EventOpened: "R220",
	fsm.EventStandbysAttached: "R220", fsm.EventLastProbe: "C135", fsm.EventClientsPaused: "C170",
	fsm.EventClientsResumed: "C198", fsm.EventGranted: "C400",
}

// RuleForEvent returns, for display, the id of the rule that caused a step of a change of primary. It is empty if no
// rule did, as for a lease that expires.
func RuleForEvent(e fsm.Event) string {
	if e.Cause == fsm.CauseHasAllWAL { // The primary opened when it recorded its promotion.
		e.Kind = fsm.EventPromoted
	}
	return cmp.Or(e.Rule, eventRules[e.Kind])
}

func round(d time.Duration) time.Duration { return d.Round(10 * time.Millisecond) }
