package switchover

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func TestReadersWaitForReplayButNotForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := viewtest.State()
		standby := s.Nodes[viewtest.Coord2]
		standby.Proxy.StandbyAddress = "10.0.0.2:5434"
		s.Nodes[standby.ID] = standby
		router := rpc.NewRouter(standby.ID, transport.NewRPCServer(nil), nil)
		var stalled error
		WaitReplay.Handle(router, func(ctx context.Context, _ fsm.LSN) (string, error) {
			<-ctx.Done()
			stalled = ctx.Err()
			return "", stalled
		})
		awaitReadersReplay(t.Context(), &env.Env{Router: router}, s)
		synctest.Wait()
		require.ErrorIs(t, stalled, context.DeadlineExceeded)
	})
}
