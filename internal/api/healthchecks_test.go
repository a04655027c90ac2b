package api

import (
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

// TestStandbyFromBeforeRestore: readers are not sent to data that was taken back.
func TestStandbyFromBeforeRestore(t *testing.T) {
	st := viewtest.Status(viewtest.Coord2)
	n, _ := st.OwnNode()
	for made, want := range map[fsm.Timeline]bool{st.Self.Report.Timeline: true, st.Self.Report.Timeline + 1: false} {
		g := st.State.Groups[n.Group]
		g.Returns = []fsm.Return{{Fork: &fsm.Fork{Timeline: made, Parent: made - 1}}}
		st.State.Groups[n.Group] = g
		if ok, err := standby(st, nil); err != nil || ok != want {
			t.Errorf("the copy has timeline %d, this standby %d: %v, %v", made, st.Self.Report.Timeline, ok, err)
		}
	}
}
