package switchover

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/proxy"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func TestIdleSessionsAreReadBeforeOneRoundOfLogins(t *testing.T) {
	const requestTime = 5 * time.Second
	for needed, want := range map[int]int{1: 1, 2: 2, 100: int(readAheadBudget / requestTime)} {
		synctest.Test(t, func(t *testing.T) {
			s := viewtest.State()
			g := s.Groups[0]
			g.Op = &fsm.Operation{Kind: fsm.Switchover}
			self := s.Nodes[g.Lease.Holder]
			self.Proxy = fsm.Proxy{RoutesToCoordinator: true, MovesSessions: true}
			s.Nodes[self.ID] = self
			router := rpc.NewRouter(self.ID, transport.NewRPCServer(nil), nil)
			var candidates []fsm.NodeID
			proxy.HoldSessions.Handle(router, func(_ context.Context, r proxy.HoldRequest) (proxy.HoldResult, error) {
				if r.Action == proxy.OpenSpares {
					time.Sleep(requestTime)
					candidates = append(candidates, r.Candidate)
				}
				return proxy.HoldResult{HasUnread: len(candidates) < needed}, nil
			})
			Planner{Env: &env.Env{Router: router}}.prepareSessions(t.Context(), s, g, "candidate")
			require.Equal(t, append(make([]fsm.NodeID, want), "candidate"), candidates, "%d reads are needed", needed)
		})
	}
}
