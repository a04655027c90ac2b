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
	for _, c := range []struct {
		perRequest, requests   int
		isForced, isOldRelease bool
	}{
		{perRequest: sessions, requests: 1},
		{perRequest: 100, requests: 10},
		{perRequest: minPreparations - 1, requests: 2},
		{perRequest: 0, requests: 2},
		{perRequest: minPreparations, requests: maxHastyRequests, isForced: true},
		{perRequest: sessions / 2, requests: 2, isOldRelease: true},
		{perRequest: 0, requests: maxHastyRequests, isOldRelease: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := viewtest.State()
			g := s.Groups[0]
			g.Op = &fsm.Operation{Kind: fsm.Switchover, Force: c.isForced}
			self := s.Nodes[g.Lease.Holder]
			self.Proxy = fsm.Proxy{RoutesToCoordinator: true, MovesSessions: true}
			s.Nodes[self.ID] = self
			router := rpc.NewRouter(self.ID, transport.NewRPCServer(nil), nil)
			var candidates []fsm.NodeID
			done := map[fsm.NodeID]int{}
			proxy.HoldSessions.Handle(router, func(_ context.Context, r proxy.HoldRequest) (proxy.HoldResult, error) {
				if r.Action == proxy.OpenSpares {
					done[r.Candidate] += c.perRequest
					candidates = append(candidates, r.Candidate)
				}
				result := proxy.HoldResult{HasUnread: done[r.Candidate] < sessions}
				if !c.isOldRelease {
					result.Unfinished = sessions - done[r.Candidate]
				}
				return result, nil
			})
			Planner{Env: &env.Env{Router: router}}.prepareSessions(t.Context(), s, g, "candidate")
			want := append(make([]fsm.NodeID, c.requests), slices.Repeat([]fsm.NodeID{"candidate"}, c.requests)...)
			require.Equal(t, want, candidates, "%+v", c)
		})
	}
}
