package consensus

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// A node that is cloned has no position in WAL that could move.
func TestProgressIsReplicatedNowAndThen(t *testing.T) {
	s := fsm.NewState()
	s.Nodes["a"] = fsm.Node{Report: fsm.Report{State: "creating replica", Copied: 1, ToCopy: 9}}
	var b beat
	b.Node, b.Report = "a", s.Nodes["a"].Report
	due, early := &term{}, &term{lsnAt: map[fsm.NodeID]time.Time{"a": time.Now().Add(time.Hour)}}
	if due.worth(s, b) {
		t.Error("the same report is replicated again")
	}
	b.Report.Copied++
	if !due.worth(s, b) || early.worth(s, b) {
		t.Errorf("replicated when it is due: %v, before: %v", due.worth(s, b), early.worth(s, b))
	}
}
