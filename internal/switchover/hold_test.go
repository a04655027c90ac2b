package switchover

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/proxy"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func TestSessionsArePreparedWhileThatAdvances(t *testing.T) {
	const sessions = 1000
	for perRequest, requests := range map[int]int{sessions: 1, 100: 10, minPreparations - 1: 2, 0: 2} {
		synctest.Test(t, func(t *testing.T) {
			s := viewtest.State()
			g := s.Groups[0]
			g.Op = &fsm.Operation{Kind: fsm.Switchover}
			self := s.Nodes[g.Lease.Holder]
			self.Proxy = fsm.Proxy{RoutesToCoordinator: true, MovesSessions: true}
			s.Nodes[self.ID] = self
			router := rpc.NewRouter(self.ID, transport.NewRPCServer(nil), nil)
			var candidates []fsm.NodeID
			done := map[fsm.NodeID]int{}
			proxy.HoldSessions.Handle(router, func(_ context.Context, r proxy.HoldRequest) (proxy.HoldResult, error) {
				if r.Action == proxy.OpenSpares {
					done[r.Candidate] += perRequest
					candidates = append(candidates, r.Candidate)
				}
				return proxy.HoldResult{Unfinished: sessions - done[r.Candidate]}, nil
			})
			Planner{Env: &env.Env{Router: router}}.prepareSessions(t.Context(), s, g, "candidate")
			want := append(make([]fsm.NodeID, requests), slices.Repeat([]fsm.NodeID{"candidate"}, requests)...)
			require.Equal(t, want, candidates, "with %d sessions in each request", perRequest)
		})
	}
}
