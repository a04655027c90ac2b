package ops

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

func TestReloadWaitsForTheClusterState(t *testing.T) {
	before := viewtest.Status(viewtest.Coord2)
	restarted := before
	restarted.AgentStarted = before.AgentStarted.Add(time.Second)
	withoutState, withoutLeader, isolatedBefore := restarted, restarted, before
	withoutState.State, withoutLeader.Raft.Leader, isolatedBefore.Raft.Leader = fsm.NewState(), "", ""
	require.False(t, hasReloaded(before, before), "an agent that cannot serve requests yet counts as reloaded")
	require.False(t, hasReloaded(before, withoutState))
	require.False(t, hasReloaded(before, withoutLeader))
	if !hasReloaded(before, restarted) || !hasReloaded(isolatedBefore, withoutState) {
		t.Error("a completed reload is not recognized")
	}
}

// stuckAgents is a Client whose nodes accept a reload, but never restart.
type stuckAgents struct {
	Client
	reloads int
}

func (c *stuckAgents) Send(_ context.Context, _ fsm.Node, m *rpc.Method, _, _ any) error {
	if m.Name == admin.Reload.Name {
		c.reloads++
	}
	return nil
}

func TestReloadStopsAtAnAgentThatDoesNotReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := &stuckAgents{}
		_, err := Reload(t.Context(), &Runner{Client: client}, []fsm.Node{{Name: "db1"}, {Name: "db2"}})
		require.Equal(t, 1, client.reloads)
		require.ErrorContains(t, err, "db2 was not reloaded")
	})
}
