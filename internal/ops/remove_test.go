package ops

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestRemovalCountsOnlyVotersThatSentKeepalives(t *testing.T) {
	for name, tc := range map[string]struct {
		change    func(*view.Status)
		isAllowed bool
	}{
		"all voters are alive":          {func(*view.Status) {}, true},
		"another voter is silent":       {func(st *view.Status) { delete(st.Heard, viewtest.Coord3) }, false},
		"a new leader has no keepalive": {func(st *view.Status) { clear(st.Heard) }, false},
		"a follower has answered":       {func(st *view.Status) { st.Raft.Leads, st.Heard = false, nil }, false},
	} {
		st := viewtest.Status(viewtest.Coord1)
		st.Raft.Suffrage = map[fsm.NodeID]string{
			viewtest.Coord1: "voter", viewtest.Coord2: "voter", viewtest.Coord3: "voter",
		}
		tc.change(&st)
		if err := checkMajorityWithout(st, st.State.Nodes[viewtest.Coord2]); (err == nil) != tc.isAllowed {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
