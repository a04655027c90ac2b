package wording_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/fsm/wording"
)

func TestEveryReasonHasWording(t *testing.T) {
	source, err := os.ReadFile("../../fsm/reason.go")
	if err != nil {
		t.Fatal(err)
	}
	conditions, err := os.ReadFile("../../fsm/condition.go")
	if err != nil {
		t.Fatal(err)
	}
	codes := regexp.MustCompile(`ReasonCode = ("(\w+)")`).FindAllStringSubmatch(string(source), -1)
	if len(codes) == 0 {
		t.Fatal("no codes found")
	}
	for _, m := range codes {
		if strings.Contains(string(conditions), m[1]) {
			t.Errorf("%s is also the code of a condition", m[1])
		}
		code := fsm.ReasonCode(m[2])
		for _, r := range []fsm.Reason{code.With(), code.With(1, 2, 3, 4, 5, 6, 7, 8, 9)} {
			if text := wording.Describe(r); strings.Contains(text, "%") ||
				strings.Contains(text, "unknown to this version") {
				t.Errorf("%s: %s", code, text)
			}
		}
	}
}

func TestDescribeNestedReasons(t *testing.T) {
	probes := fsm.ReasonList.With(
		fsm.ReasonAbout.With("db2", fsm.ReasonPortTimeout.With(300)), fsm.ReasonAbout.With("db3", "100%s"))
	stop := fsm.Author{Kind: fsm.AuthorNodeStop, Name: "db1"}
	fault := fsm.FaultDiskFull.With("/data", 32)
	for want, r := range map[string]fsm.Reason{
		"": {},
		"primary db1 has not responded for 1s, and its standbys cannot reach it " +
			"(db2: the primary's port did not respond within 300 ms; db3: 100%s)": fsm.ReasonHolderSilent.With(
			"db1", "1s", probes),
		"cancelled by the shutdown of db1":             fsm.ReasonCancelled.With(stop),
		"db1 is unhealthy: " + wording.Describe(fault): fsm.ReasonHolderUnhealthy.With("db1", fault),
	} {
		if got := wording.Describe(r); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestSentinelsReasonsMatchItsLog checks the sentinel's own copies of some messages. The sentinel needs them for its
// log, because it cannot import this package.
func TestSentinelsReasonsMatchItsLog(t *testing.T) {
	calls := 0
	for _, name := range []string{"sentinel.go", "handle.go"} {
		source, err := os.ReadFile("../../pgmanager/fence/" + name)
		if err != nil {
			t.Fatal(err)
		}
		call := regexp.MustCompile(`setReason\("(\w+)", "([^"]+)"`)
		for _, m := range call.FindAllStringSubmatch(string(source), -1) {
			calls++
			if got := wording.Describe(fsm.ReasonCode(m[1]).With("%s", "%s")); got != m[2] {
				t.Errorf("%s: the history says %q, and the sentinel's log %q", m[1], got, m[2])
			}
		}
	}
	if calls == 0 {
		t.Error("no reasons found")
	}
}

// TestDescribeDoesNotAmplifyNestedReasons checks that a message grows only linearly with the depth of nesting. A
// compromised node can store any code at any depth, and every node describes the stored reason.
func TestDescribeDoesNotAmplifyNestedReasons(t *testing.T) {
	const depth, maxBytesPerLevel = 16, 1000
	var source []byte
	for _, file := range []string{"../../fsm/reason.go", "../../fsm/condition.go", "decisions.go"} {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		source = append(source, content...)
	}
	for _, code := range regexp.MustCompile(`"(\w+)"`).FindAllSubmatch(source, -1) {
		for position := range 4 {
			reason := fsm.Quote(`"`)
			for range depth {
				args := []any{"1", "1", "1", "1"}
				args[position] = reason
				reason = fsm.ReasonCode(code[1]).With(args...)
			}
			if size := len(wording.Describe(reason)); size > depth*maxBytesPerLevel {
				t.Errorf("%s nested in argument %d: %d bytes", code[1], position+1, size)
			}
		}
	}
}

func TestStoredRefusalKeepsItsHint(t *testing.T) {
	res := fsm.Result{
		Reason: "begun by {by}", By: fsm.UserAuthor("ann"), Hint: fsm.Hint{Code: fsm.HintEndMaintenance, Arg: "2"},
	}
	got := wording.Describe(fsm.ReasonRefused.With(res.Reason, res.By, res.Hint.Code, res.Hint.Arg))
	if want := "begun by ann (matriarch maintenance end --group 2)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
