package fsm

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm/coded"
)

func TestNoReasonHasTheCodeOfACondition(t *testing.T) {
	for _, code := range reasons.List() {
		if slices.Contains(ListConditionCodes(), ConditionCode(code)) {
			t.Errorf("%s is also the code of a condition", code)
		}
	}
}

func TestArgumentsOfReasonsAndConditionsCannotBeSwapped(t *testing.T) {
	require.Empty(t, reasons.ListAmbiguous())
	require.Empty(t, conditions.ListAmbiguous())
}

// Another version may store fewer or more arguments than this one declares.
func TestDescribeAcceptsAnyNumberOfArguments(t *testing.T) {
	for _, code := range reasons.List() {
		for count := range 12 {
			r := Reason{Code: code, Args: slices.Repeat([]Reason{Quote("1")}, count)}
			require.NotContains(t, r.String(), "%!", "%s with %d arguments", code, count)
		}
	}
}

func TestElectionMessageCountsMembersAndStandbys(t *testing.T) {
	for _, tc := range []struct {
		answered, required, standbys int
		want                         string
	}{
		{1, 0, 0, "1 member answered; commits will not wait for a standby"},
		{2, 1, 1, "2 members answered; commits will wait for 1 of 1 standby"},
		{3, 1, 2, "3 members answered; commits will wait for 1 of 2 standbys"},
	} {
		best := ReasonBestRecruit.With()
		got := ReasonElected.With("db2", 0x130000A0, 2, best, tc.answered, coded.Quorum(tc.required),
			coded.Total(tc.standbys)).String()
		if !strings.HasSuffix(got, tc.want) {
			t.Errorf("got %q, want the ending %q", got, tc.want)
		}
	}
}

func TestDescribeNestedReasons(t *testing.T) {
	probes := JoinReasons(
		ReasonAbout.With("db2", ReasonPortTimeout.With(300)), ReasonAbout.With("db3", Quote("100%s")))
	stop := Author{Kind: AuthorNodeStop, Name: "db1"}
	fault := FaultDiskFull.With("/data", 32)
	for want, r := range map[string]Reason{
		"": {},
		"primary db1 has not responded for 1s, and its standbys cannot reach it " +
			"(db2: the primary's port did not respond within 300 ms; db3: 100%s)": ReasonHolderSilent.With(
			"db1", time.Second, probes),
		"cancelled by the shutdown of db1":    ReasonCancelled.With(stop),
		"db1 is unhealthy: " + fault.String(): ReasonHolderUnhealthy.With("db1", fault),
	} {
		if got := r.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestDescribeDoesNotAmplifyNestedReasons checks that a message grows only linearly with the depth of nesting. A
// compromised node can store any code at any depth, and every node describes the stored reason.
func TestDescribeDoesNotAmplifyNestedReasons(t *testing.T) {
	const depth, maxBytesPerLevel = 16, 1000
	codes := append(reasons.List(), reasonList)
	for _, code := range ListConditionCodes() {
		codes = append(codes, ReasonCode(code))
	}
	for _, code := range codes {
		for position := range 4 {
			reason := Quote(`"`)
			for range depth {
				args := []any{"1", "1", "1", "1"}
				args[position] = reason
				reason = newReason(code, args...)
			}
			if size := len(reason.String()); size > depth*maxBytesPerLevel {
				t.Errorf("%s nested in argument %d: %d bytes", code, position+1, size)
			}
		}
	}
}

func TestRefusalOfRelease010NamesItsAuthor(t *testing.T) {
	got := newReason(ReasonRefused.Code(), "begun by {by}", UserAuthor("ann"), "end_maintenance", "2").String()
	if want := "begun by ann"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
