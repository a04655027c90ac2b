package metrics

import (
	"matriarch/fsm"
	"matriarch/internal/view"
)

const problemHelp = "1 for each problem that 'matriarch status' lists, 0 for a problem code that does not occur. " +
	"Only the Raft leader exports it, except that a node without a Raft leader exports the code no-leader."

// collectProblems exports the cluster's problems as gauges. The Raft leader exports 1 for each current problem, and 0
// for each kind of problem that is absent. Other nodes may have stale state, so the only problem that they export is
// the absence of a Raft leader.
func collectProblems(e emitter, problems []view.Problem, isLeader bool) {
	labelled := func(p view.Problem) emitter {
		return e.withLabel("code", string(p.Code)).withLabel("grade", string(p.Grade)).
			withLabel("group", groupLabel(p.Group)).withLabel("member", p.Node)
	}
	codes, keys := map[view.ProblemCode]bool{}, map[string]bool{}
	for _, p := range problems {
		// A duplicate series would fail the whole scrape.
		if keys[p.Key()] || !isLeader && p.Code != view.ProblemNoLeader && p.Code != view.ProblemSiteUnreachable {
			continue
		}
		codes[p.Code], keys[p.Key()] = true, true
		labelled(p).boolGauge("matriarch_problem", true, problemHelp)
		if !p.Since.IsZero() {
			labelled(p).gauge("matriarch_problem_since_timestamp_seconds", unixSeconds(p.Since),
				"Unix time at which the problem started, if known.")
		}
	}
	for _, k := range view.ProblemKinds {
		if isLeader && !codes[k.Code] {
			absent := view.Problem{Code: k.Code, Grade: k.Grade, Group: fsm.NoGroup}
			labelled(absent).boolGauge("matriarch_problem", false, problemHelp)
		}
	}
}
