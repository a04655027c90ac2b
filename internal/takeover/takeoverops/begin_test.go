package takeoverops

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/takeover"
)

func TestBeginDoesNotWarnOfFailoverSlots(t *testing.T) {
	var warnings []string
	p := newRecordingProcedure(&warnings)
	p.hosts = takeover.Surveys{{
		Node:   fsm.Node{ID: "a", Name: "a"},
		Server: takeover.Server{Slots: []string{"copied", "stray"}, FailoverSlots: []string{"copied"}},
	}}
	plan := fsm.TakeoverPlan{Groups: make([]fsm.TakeoverGroup, 1)}
	plan.Groups[0].Primary.Node = "a"
	p.warnOfUnknownSlots(plan)
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], "slot stray")
}
