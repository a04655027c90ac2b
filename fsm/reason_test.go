package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestStoredReasonsAreBoundedAndPrintable(t *testing.T) {
	long := strings.Repeat("<\x1b", 4000)
	deep := Quote(long)
	for range 1000 {
		deep = ReasonRemark.With(deep)
	}
	for name, tc := range map[string]struct {
		reason Reason
		args   int
	}{
		"long arguments": {ReasonAbout.With(long, ReasonAbout.With(long, Quote(long))), 2},
		"many arguments": {JoinReasons(slices.Repeat([]Reason{Quote("\x1b")}, 5000)...), 0},
		"deep":           {deep, 0},
	} {
		for _, c := range []Command{
			Revoke{Epoch: ep(1), Reason: tc.reason}, OperationDrop{ID: "op", Reason: tc.reason},
		} {
			s, _ := applyAll(t, NewState(), seq(withSyncSet, requestOp(Switchover, "b"), c)...)
			got := s.Groups[0].LastOp.Reason
			if got.Code != tc.reason.Code || len(got.Args) != tc.args || encodedSize(t, got) > maxReason ||
				strings.Contains(fmt.Sprint(got), "\x1b") {
				t.Errorf("%s, %s: stored %.200q", name, c.Kind(), fmt.Sprint(got))
			}
		}
	}
}
