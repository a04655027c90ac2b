// Command summary reads the output of `go test -json` from standard input. It prints the slowest tests, the skipped
// tests by reason, the failed tests, and the totals. A subtest counts as a test. The exit code is 1 if a test has
// failed, or none has passed.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

const (
	slowestCount = 10
	// maxSkippedNames is how many tests are named for each reason.
	maxSkippedNames = 5
)

// event is one line of `go test -json`. Test is empty if the event is about a whole package.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64 // in seconds
}

func (e event) name() string {
	return strings.TrimSpace(strings.TrimPrefix(e.Package, "matriarch/") + " " + e.Test)
}

// logMessage matches the first line of a message that a test has logged. A skipped test logs its reason last.
var logMessage = regexp.MustCompile(`^\s+\S+\.go:\d+: (.+)`)

type summary struct {
	passed   int
	failed   []string
	skipped  map[string][]string // the names of the tests, by reason
	topLevel []event             // the results of all tests except subtests

	running        map[string]string // the last message of each test without a result, by name
	failedPackages map[string]bool   // the packages in which a test has failed
}

func main() {
	s, err := readEvents(os.Stdin)
	if err != nil {
		fmt.Fprintln(os.Stderr, "summary: could not read the test results:", err)
		os.Exit(1) //nolint:forbidigo // a program's main
	}
	fmt.Fprint(os.Stdout, s.format())
	if len(s.failed) > 0 || s.passed == 0 {
		os.Exit(1) //nolint:forbidigo // a program's main
	}
}

func readEvents(r io.Reader) (*summary, error) {
	s := &summary{skipped: map[string][]string{}, running: map[string]string{}, failedPackages: map[string]bool{}}
	for decoder := json.NewDecoder(r); decoder.More(); {
		var e event
		if err := decoder.Decode(&e); err != nil {
			return nil, err
		}
		if e.Test != "" {
			s.addTestEvent(e)
		} else if e.Action == "fail" && !s.failedPackages[e.Package] { // For example, the build or TestMain failed.
			s.failed = append(s.failed, e.name())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.running)) {
		s.failed = append(s.failed, name+" (did not finish)")
	}
	return s, nil
}

func (s *summary) addTestEvent(e event) {
	name := e.name()
	switch e.Action {
	case "run":
		s.running[name] = "no reason given"
		return
	case "pass":
		s.passed++
	case "fail":
		s.failed = append(s.failed, name)
		s.failedPackages[e.Package] = true
	case "skip":
		reason := s.running[name]
		s.skipped[reason] = append(s.skipped[reason], name)
	default:
		if match := logMessage.FindStringSubmatch(e.Output); match != nil && s.running[name] != "" {
			s.running[name] = match[1]
		}
		return
	}
	delete(s.running, name)
	if !strings.Contains(e.Test, "/") {
		s.topLevel = append(s.topLevel, e)
	}
}

func (s *summary) format() string {
	var b strings.Builder
	b.WriteString("The slowest tests:\n")
	slices.SortStableFunc(s.topLevel, func(x, y event) int { return cmp.Compare(y.Elapsed, x.Elapsed) })
	for _, e := range s.topLevel[:min(len(s.topLevel), slowestCount)] {
		fmt.Fprintf(&b, "  %4.0f s  %s\n", e.Elapsed, e.name())
	}
	skipped := 0
	for _, reason := range slices.Sorted(maps.Keys(s.skipped)) {
		names := s.skipped[reason]
		skipped += len(names)
		fmt.Fprintf(&b, "Skipped %d: %s\n", len(names), reason)
		for _, name := range names[:min(len(names), maxSkippedNames)] {
			fmt.Fprintf(&b, "  %s\n", name)
		}
		if len(names) > maxSkippedNames {
			fmt.Fprintf(&b, "  and %d more\n", len(names)-maxSkippedNames)
		}
	}
	for _, name := range s.failed {
		fmt.Fprintf(&b, "Failed: %s\n", name)
	}
	fmt.Fprintf(&b, "%d passed, %d failed, %d skipped\n", s.passed, len(s.failed), skipped)
	return b.String()
}
