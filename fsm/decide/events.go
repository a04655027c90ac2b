package decide

import "matriarch/fsm"

// eventRules has the rule that causes an event, for the kinds of events that only one rule causes.
var eventRules = map[fsm.EventKind]string{
	fsm.EventFenced: "R110", fsm.EventReleased: "R115", fsm.EventPromoted: "R210", fsm.EventOpened: "R220",
	fsm.EventStandbysAttached: "R220", fsm.EventLastProbe: "C135", fsm.EventClientsPaused: "C170",
	fsm.EventClientsResumed: "C198", fsm.EventGranted: "C400",
}

// RuleBehind returns, for display, the id of the rule that caused a step of a change of primary. It is empty if no
// rule did, as for a lease that expires.
func RuleBehind(e fsm.Event) string {
	if e.Cause == fsm.CauseHasAllWAL { // The primary opened when it recorded its promotion.
		e.Kind = fsm.EventPromoted
	}
	return orElse(e.Rule, eventRules[e.Kind])
}
