package switchover

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/pgmanager"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func TestLockHolderCannotBlockRestartAfterFalseStandby(t *testing.T) {
	s := viewtest.State()
	g := s.Groups[0]
	router := rpc.NewRouter(g.Lease.Holder, transport.NewRPCServer(nil), nil)
	AwaitLockHolders.Handle(router, func(context.Context, time.Duration) ([]pgmanager.LockHolder, error) {
		return []pgmanager.LockHolder{{PID: 42}}, nil
	})
	pl := Planner{Env: &env.Env{Router: router}}
	require.ErrorContains(t, pl.checkLockHolders(t.Context(), s, g), "process 42")
	g.FalseStandby = new(fsm.FalseStandby)
	require.NoError(t, pl.checkLockHolders(t.Context(), s, g))
}
