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

func TestPreparationContinuesUntilTheProxyIsReady(t *testing.T) {
	const requestTime = 5 * time.Second
	for needed, want := range map[int]int{1: 1, 3: 3, 100: int(preparationBudget / requestTime)} {
		synctest.Test(t, func(t *testing.T) {
			s := viewtest.State()
			g := s.Groups[0]
			g.Op = &fsm.Operation{Kind: fsm.Switchover}
			self := s.Nodes[g.Lease.Holder]
			self.Proxy = fsm.Proxy{RoutesToCoordinator: true, MovesSessions: true}
			s.Nodes[self.ID] = self
			router, requests := rpc.NewRouter(self.ID, transport.NewRPCServer(nil), nil), 0
			proxy.HoldSessions.Handle(router, func(_ context.Context, r proxy.HoldRequest) (proxy.HoldResult, error) {
				if r.Action == proxy.OpenSpares {
					time.Sleep(requestTime)
					requests++
				}
				return proxy.HoldResult{IsUnprepared: requests < needed}, nil
			})
			Planner{Env: &env.Env{Router: router}}.prepareSessions(t.Context(), s, g, "candidate")
			require.Equal(t, want, requests, "the proxy needs %d requests", needed)
		})
	}
}
