package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"matriarch/test/harness/driver"
)

const (
	slowestCount = 10
	// maxSkippedNames is how many tests are named for each reason.
	maxSkippedNames = 5
)

// event is one line of `go test -json`. Test is empty if the event is about a whole package.
type event struct {
	Action, Package, Test, Output string
	Key, Value                    string  // of an attribute
	Elapsed                       float64 // in seconds
}

// testID names a test or a subtest. An empty test stands for the package's build and its TestMain.
type testID struct{ dir, test string }

func (id testID) String() string { return strings.TrimSpace(id.dir + " " + id.test) }

func (id testID) topLevel() testID {
	test, _, _ := strings.Cut(id.test, "/")
	return testID{id.dir, test}
}

type outcome string

// The first three outcomes are actions of `go test -json`.
const (
	passed     outcome = "pass"
	failed     outcome = "fail"
	skipped    outcome = "skip"
	unfinished outcome = "unfinished"
	notReached outcome = "not reached"
)

type result struct {
	outcome     outcome
	elapsed     float64 // in seconds
	lastMessage string  // A skipped test logs its reason last.
	starvation  string
}

// results has the latest result of each test.
type results map[testID]*result

// readResults reads files with the output of `go test -json`, the oldest first.
func readResults(files []string) (results, error) {
	r := results{}
	for _, file := range files {
		events, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		r.addEvents(events)
	}
	return r, nil
}

// logMessage matches the first line of a message that a test has logged.
var logMessage = regexp.MustCompile(`^\s+\S+\.go:\d+: (.+)`)

// addEvents adds the output of one `go test -json`. It replaces the earlier results of the same tests.
func (r results) addEvents(lines []byte) {
	added, repeated := results{}, map[testID]bool{}
	for line := range bytes.Lines(lines) {
		var e event
		if json.Unmarshal(line, &e) != nil || e.Package == "" { // An interruption can cut off the last line.
			continue
		}
		id := testID{strings.TrimPrefix(e.Package, modulePrefix), e.Test}
		if added[id] == nil {
			added[id] = &result{outcome: unfinished, lastMessage: "no reason given"}
			repeated[id.topLevel()] = true
		}
		added[id].addEvent(e)
	}
	maps.DeleteFunc(r, func(id testID, _ *result) bool { return repeated[id.topLevel()] })
	maps.Copy(r, added)
}

func (r *result) addEvent(e event) {
	switch action := outcome(e.Action); {
	case action == passed || action == failed || action == skipped:
		r.outcome, r.elapsed = action, e.Elapsed
	case e.Action == "pause": // A parallel test waits for its turn.
		r.outcome = notReached
	case e.Action == "cont":
		r.outcome = unfinished
	case e.Key == driver.StarvedAttribute:
		r.starvation = e.Value
	default:
		if match := logMessage.FindStringSubmatch(e.Output); match != nil {
			r.lastMessage = match[1]
		}
	}
}

// addMissing records the planned tests that have no result.
func (r results) addMissing(planned []testPackage) {
	for _, p := range planned {
		for _, test := range p.Tests {
			if id := (testID{p.Dir, test}); r[id] == nil {
				r[id] = &result{outcome: notReached}
			}
		}
	}
}

func (r results) isDone(id testID) bool {
	return r[id] != nil && (r[id].outcome == passed || r[id].outcome == skipped)
}

// listUnfinished returns the tests that have neither passed nor been skipped. If a package has failed although none of
// its tests did, it returns all its planned tests.
func (r results) listUnfinished(planned []testPackage) (out []testPackage) {
	for _, p := range planned {
		tests := slices.Clone(p.Tests)
		for id := range r { // A test also runs if a planned test of another package has its name.
			if id.dir == p.Dir && id.test != "" && id == id.topLevel() && !slices.Contains(tests, id.test) {
				tests = append(tests, id.test)
			}
		}
		left := slices.DeleteFunc(tests, func(test string) bool { return r.isDone(testID{p.Dir, test}) })
		if len(left) > 0 {
			out = append(out, testPackage{p.Dir, left, p.IsPartial || len(left) < len(p.Tests)})
		} else if !r.isDone(testID{dir: p.Dir}) {
			out = append(out, p)
		}
	}
	return out
}

func (r results) sortIDs() []testID {
	return slices.SortedFunc(maps.Keys(r), func(a, b testID) int {
		return cmp.Or(cmp.Compare(a.dir, b.dir), cmp.Compare(a.test, b.test))
	})
}

// formatTable returns one line for each package, test and subtest, with columns that are separated by tabs.
func (r results) formatTable() []byte {
	table := []byte("seconds\tresult\tpackage\ttest\n")
	for _, id := range r.sortIDs() {
		table = fmt.Appendf(table, "%.2f\t%s\t%s\t%s\n", r[id].elapsed, r[id].outcome, id.dir, id.test)
	}
	return table
}

// formatSummary returns the slowest tests, the skipped tests by reason, the failed tests, and the totals. A subtest
// counts as a test.
func (r results) formatSummary() string {
	var failures []string
	passes, skips, missing := 0, 0, 0
	skippedByReason, hasFailedTest := map[string][]testID{}, map[string]bool{}
	for _, id := range slices.Backward(r.sortIDs()) { // A package comes after its tests.
		switch result := r[id]; {
		case id.test == "" && (r.isDone(id) || hasFailedTest[id.dir]):
		case result.outcome == passed:
			passes++
		case result.outcome == skipped:
			skips++
			skippedByReason[result.lastMessage] = append(skippedByReason[result.lastMessage], id)
		case result.outcome == notReached:
			missing++
		default:
			hasFailedTest[id.dir] = true
			failures = append(failures, "Failed: "+id.String()+result.explainFailure()+"\n")
		}
	}
	slices.Reverse(failures)
	summary := r.formatSlowest() + formatSkipped(skippedByReason) + strings.Join(failures, "")
	if missing > 0 {
		summary += fmt.Sprintf("Not reached: %d tests\n", missing)
	}
	return summary + fmt.Sprintf("%d passed, %d failed, %d skipped\n", passes, len(failures), skips)
}

func (r *result) explainFailure() string {
	switch {
	case r.outcome == unfinished:
		return " (did not finish)"
	case r.starvation != "":
		return " (the machine was starved: " + r.starvation + ")"
	}
	return ""
}

// formatSlowest lists the tests that took longest. Go reports a test's time without that of its parallel subtests, so
// a subtest is listed if it took longer than its top-level test. The simulation is left out, because it spends most of
// its time waiting for an idle CPU.
func (r results) formatSlowest() string {
	ids := slices.DeleteFunc(r.sortIDs(), func(id testID) bool {
		isPartOfParent := id != id.topLevel() && r[id].elapsed <= r[id.topLevel()].elapsed
		return id.test == "" || id.dir == simulationDir || isPartOfParent || r[id].outcome == notReached
	})
	slices.SortStableFunc(ids, func(a, b testID) int { return cmp.Compare(r[b].elapsed, r[a].elapsed) })
	var b strings.Builder
	b.WriteString("The slowest tests:\n")
	for _, id := range ids[:min(len(ids), slowestCount)] {
		fmt.Fprintf(&b, "  %4.0f s  %s\n", r[id].elapsed, id)
	}
	return b.String()
}

func formatSkipped(byReason map[string][]testID) string {
	var b strings.Builder
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		ids := byReason[reason]
		slices.Reverse(ids)
		fmt.Fprintf(&b, "Skipped %d: %s\n", len(ids), reason)
		for _, id := range ids[:min(len(ids), maxSkippedNames)] {
			fmt.Fprintf(&b, "  %s\n", id)
		}
		if len(ids) > maxSkippedNames {
			fmt.Fprintf(&b, "  and %d more\n", len(ids)-maxSkippedNames)
		}
	}
	return b.String()
}
