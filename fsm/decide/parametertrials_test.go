package decide

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestEndExpiredTrials checks that a parameter trial ends when it expires or when its node becomes primary. Until then,
// other nodes are preferred as primary.
func TestEndExpiredTrials(t *testing.T) {
	end := time.Date(2026, 3, 1, 3, 0, 0, 0, time.UTC)
	s := fsm.NewState()
	s.Cluster.Parameters.Scopes = map[fsm.Scope]fsm.Parameters{fsm.TrialScope("b"): {Until: end}}
	s.Nodes["a"], s.Nodes["b"] = fsm.Node{ID: "a", Name: "a"}, fsm.Node{ID: "b", Name: "b"}
	if got := EndExpiredTrials(s, end.Add(-time.Second)); len(got) != 0 {
		t.Errorf("before its end: %+v", got)
	}
	got := EndExpiredTrials(s, end)
	require.Len(t, got, 1, "at its end")
	require.Equal(t, fsm.TrialScope("b"), got[0].Scope, "at its end")
	require.True(t, got[0].Parameters.Until.IsZero(), "at its end: %+v", got)
	e := fsm.Epoch{N: 1}
	s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "b", Epoch: e}, Epoch: e, Sync: fsm.SyncState{Confirmed: e}}
	if got := EndExpiredTrials(s, end.Add(-time.Hour)); len(got) != 1 {
		t.Errorf("a primary: %+v", got)
	}
	f := GroupFacts{State: s}
	if f.compareCandidates(Recruit{Node: "b", LSN: 2}, Recruit{Node: "a", LSN: 1}) <= 0 {
		t.Error("the election prefers b")
	}
	s.Nodes["b"] = fsm.Node{ID: "b", Name: "b", Report: fsm.Report{Receive: 2}}
	if got := (GroupView{State: s}).bestCandidate([]fsm.Node{s.Nodes["b"], s.Nodes["a"]}); got.ID != "a" {
		t.Errorf("a switchover prefers %s", got.ID)
	}
}
