package takeoverops

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops"
)

// newRecordingProcedure returns a procedure that appends its messages to the list.
func newRecordingProcedure(messages *[]string) *procedure {
	notify := func(text string) { *messages = append(*messages, text) }
	return &procedure{Runner: &ops.Runner{Notify: notify}, state: fsm.NewState()}
}

func TestUndoNamesSlotsThatPatroniDoesNotManage(t *testing.T) {
	var warnings []string
	p := newRecordingProcedure(&warnings)
	p.state.Groups[0] = fsm.Group{
		Slots: []fsm.Slot{
			{Name: "plain"}, {Name: "added", Failover: true}, {Name: "dropped", Failover: true, Dropped: true},
		},
		OtherSlots: []fsm.Slot{{Name: "subscription", Failover: true}},
	}
	p.warnOfUnmanagedSlots()
	require.Len(t, warnings, 3)
	require.Contains(t, warnings[0], "may drop logical slot subscription")
	require.Contains(t, warnings[1], "does not manage slot added")
	require.Contains(t, warnings[1], dropFormerSlotsSQL)
	require.Contains(t, warnings[2], "does not manage slot subscription")
}
