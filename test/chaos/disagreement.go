package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/internal/cli/demo/workload"
)

// disagreementLimit is how long 'status --check' may contradict the ordinary client without interruption.
const disagreementLimit = 15 * time.Second

// theClient takes the place of a node's number in the observations of the ordinary client.
const theClient = -1

// result is the outcome of one write of the ordinary client, or of one 'status --check'.
type result int

const (
	notAsked result = iota // The host is off, or its disks have a fault, so no operator could run a command there.
	passed
	failed
	// uninformed is a failed check that had no answer, or only that of a node without a Raft leader.
	uninformed
	// commitsAtRisk is a check that failed only because commits may be missing, which a write cannot show.
	commitsAtRisk
)

// observation is a result that holds until the next observation from the same source.
type observation struct {
	at     time.Time
	source int // theClient, or the node on whose host the check ran
	result result
	detail string // why it failed
}

// disagreement is an uninterrupted period in which the check on one host contradicted the client.
type disagreement struct {
	workload.Gap
	node        int
	checkPasses bool   // The check passed while the client failed. Otherwise it failed while the client succeeded.
	detail      string // the last error of the side that failed
}

func (d disagreement) String() string {
	format := "for %s from %s, the client succeeded while 'status --check' on %s failed: %s"
	if d.checkPasses {
		format = "for %s from %s, 'status --check' on %s passed while the client failed: %s"
	}
	return fmt.Sprintf(format, d.Took.Round(100*time.Millisecond), d.From.UTC().Format("15:04:05"), host(d.node),
		d.detail)
}

// contradicts reports whether a check contradicts the client. A check that passes while the client fails always does.
// An uninformed check is excused only while the check passes on another host, because an isolated node cannot know
// more.
func contradicts(check, client result, passesSomewhere bool) bool {
	switch client {
	case failed:
		return check == passed
	case passed:
		return check == failed || check == uninformed && !passesSomewhere
	default:
		return false
	}
}

// findDisagreements returns the disagreements of every host, ordered by their start. The observations must be in
// chronological order, and the last ones hold until end. A change of direction starts a new disagreement.
func findDisagreements(observations []observation, end time.Time) (found []disagreement) {
	latest, open := map[int]observation{}, map[int]disagreement{}
	finish := func(node int, at time.Time) {
		d := open[node]
		d.Took = at.Sub(d.From)
		found = append(found, d)
		delete(open, node)
	}
	for _, o := range observations {
		latest[o.source] = o
		client, passesSomewhere := latest[theClient], false
		for node, check := range latest {
			passesSomewhere = passesSomewhere || node != theClient && check.result == passed
		}
		for node, check := range latest {
			disagrees := node != theClient && contradicts(check.result, client.result, passesSomewhere)
			if d, ok := open[node]; ok && (!disagrees || d.checkPasses != (check.result == passed)) {
				finish(node, o.at)
			}
			if disagrees {
				from := cmp.Or(open[node].From, o.at)
				open[node] = disagreement{
					workload.Gap{From: from}, node, check.result == passed, cmp.Or(client.detail, check.detail),
				}
			}
		}
	}
	for node := range open {
		finish(node, end)
	}
	slices.SortFunc(found, func(a, b disagreement) int { return cmp.Or(a.From.Compare(b.From), a.node-b.node) })
	return slices.DeleteFunc(found, func(d disagreement) bool { return d.Took == 0 })
}

// findClientOutages returns the periods in which the client failed.
func findClientOutages(observations []observation, end time.Time) (outages []workload.Gap) {
	var from time.Time
	for _, o := range append(slices.Clip(observations), observation{at: end, source: theClient}) {
		switch {
		case o.source != theClient:
		case o.result == failed:
			from = cmp.Or(from, o.at)
		case !from.IsZero():
			outages, from = append(outages, workload.Gap{From: from, Took: o.at.Sub(from)}), time.Time{}
		}
	}
	return outages
}

// blameKinds returns the kinds of the faults that overlap a period. If none does, it returns the kind of the fault that
// ended last before the period.
func blameKinds(period workload.Gap, faults []injectedFault) (kinds []string) {
	previous, previousEnd := "before the first fault", time.Time{}
	for _, f := range faults {
		switch end := f.at.Add(f.lasts); {
		case longestOverlap([]workload.Gap{period}, f) > 0:
			kinds = append(kinds, f.kind)
		case !end.After(period.From) && end.After(previousEnd):
			previous, previousEnd = f.kind, end
		}
	}
	if kinds == nil {
		return []string{previous}
	}
	return kinds
}

// formatDisagreements returns a table with the longest outage of the client, and the longest disagreement in each
// direction, for each kind of fault.
func formatDisagreements(found []disagreement, outages []workload.Gap, faults []injectedFault) string {
	const outage, falsePass, falseAlarm = 0, 1, 2
	longest := map[string][3]time.Duration{}
	for _, f := range faults {
		longest[f.kind] = [3]time.Duration{}
	}
	record := func(column int, period workload.Gap) {
		for _, kind := range blameKinds(period, faults) {
			row := longest[kind]
			row[column] = max(row[column], period.Took)
			longest[kind] = row
		}
	}
	for _, o := range outages {
		record(outage, o)
	}
	for _, d := range found {
		if d.checkPasses {
			record(falsePass, d.Gap)
		} else {
			record(falseAlarm, d.Gap)
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%-24s %14s %18s %17s", "longest period, by fault", "client failed", "check passed anyway",
		"only check failed")
	for _, kind := range slices.Sorted(maps.Keys(longest)) {
		row := longest[kind]
		fmt.Fprintf(&b, "\n%-24s %13.1fs %18.1fs %16.1fs", kind, row[outage].Seconds(), row[falsePass].Seconds(),
			row[falseAlarm].Seconds())
	}
	return b.String()
}
