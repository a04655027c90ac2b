package ops

import (
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

func TestReloadWaitsForTheClusterState(t *testing.T) {
	before := viewtest.Status(viewtest.Coord2)
	restarted := before
	restarted.AgentStarted = before.AgentStarted.Add(time.Second)
	withoutState, withoutLeader, isolatedBefore := restarted, restarted, before
	withoutState.State, withoutLeader.Raft.Leader, isolatedBefore.Raft.Leader = fsm.NewState(), "", ""
	if hasReloaded(before, before) || hasReloaded(before, withoutState) || hasReloaded(before, withoutLeader) {
		t.Error("an agent that cannot serve requests yet counts as reloaded")
	}
	if !hasReloaded(before, restarted) || !hasReloaded(isolatedBefore, withoutState) {
		t.Error("a completed reload is not recognized")
	}
}
