package switchover

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func TestFetchAndFirstRestartAreProgress(t *testing.T) {
	type observation struct {
		name             string
		state            fsm.NodeState
		fetched, written int64
		replay           fsm.LSN
		isProgress       bool
	}
	synctest.Test(t, func(t *testing.T) {
		var current atomic.Pointer[observation]
		router := rpc.NewRouter("b", transport.NewRPCServer(nil), nil)
		CopySlots.Handle(router, func(_ context.Context, e fsm.Epoch) (SlotCopies, error) {
			if !e.IsZero() {
				t.Error("watching a standby has requested copies")
			}
			return SlotCopies{Progress: current.Load().fetched}, nil
		})
		admin.Status.Handle(router, func(context.Context, rpc.None) (view.Status, error) {
			o := current.Load()
			return view.Status{
				Self:       &view.Self{Report: fsm.Report{State: o.state, Replay: o.replay}},
				Checkpoint: pgmanager.CheckpointProgress{IsAwaited: o.written > 0, Written: o.written},
			}, nil
		})
		var steps atomic.Int64
		go CountCopySteps(t.Context(), router, fsm.Node{ID: "b", Postgres: "b:5432"}, &steps)
		time.Sleep(copyWatchInterval / 2)
		for _, o := range []observation{
			{"ordinary replay", fsm.StateStreaming, 0, 0, 1, false},
			{"a fetch", fsm.StateStreaming, 1, 0, 2, true},
			{"a shutdown", fsm.StateRestarting, 1, 10, 2, true},
			{"its checkpoint writes", fsm.StateRestarting, 1, 20, 2, true},
			{"its checkpoint hangs", fsm.StateRestarting, 1, 20, 3, false},
			{"a start", fsm.StateStarting, 1, 0, 0, true},
			{"recovery", fsm.StateReplaying, 1, 0, 3, true},
			{"recovery advances", fsm.StateReplaying, 1, 0, 4, true},
			{"a crash loop", fsm.StateStarting, 1, 0, 0, false},
			{"streaming again", fsm.StateStreaming, 1, 0, 5, false},
			{"another restart", fsm.StateRestarting, 1, 30, 6, false},
		} {
			current.Store(&o)
			time.Sleep(copyWatchInterval)
			require.Equal(t, o.isProgress, steps.Swap(0) > 0, o.name)
		}
	})
}
