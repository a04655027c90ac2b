package ops

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/test/harness/rpctest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// checkpointingCluster runs a switchover whose checkpoint takes an hour, unless it stalls earlier.
type checkpointingCluster struct {
	began       time.Time
	stallsAfter time.Duration
	op          fsm.Operation
}

func (c *checkpointingCluster) Submit(_ context.Context, command fsm.Command) (fsm.Result, error) {
	c.op = command.(fsm.OperationPut).Operation
	c.op.Phase = fsm.Check
	return fsm.Result{OK: true}, nil
}

func (c *checkpointingCluster) Cluster(context.Context) (view.Status, error) {
	time.Sleep(10 * time.Second)
	st, op := viewtest.Status(viewtest.Coord1), c.op
	g := st.State.Groups[1]
	g.Op = &op
	if min(time.Since(c.began), c.stallsAfter) >= time.Hour {
		op.Outcome = fsm.Succeeded
		g.Op, g.LastOp = nil, &op
	}
	st.State.Groups[1] = g
	return st, nil
}

func (c *checkpointingCluster) Send(_ context.Context, _ fsm.Node, _ *rpc.Method, _, resp any) error {
	written := int64(min(time.Since(c.began), c.stallsAfter).Seconds())
	st := view.Status{Checkpoint: pgmanager.CheckpointProgress{IsAwaited: true, Written: written}}
	return rpctest.Answer(resp, st, nil)
}

func TestSwitchoverWaitsWhileCheckpointAdvances(t *testing.T) {
	for stallsAfter, isFinished := range map[time.Duration]bool{time.Hour: true, time.Hour / 2: false} {
		synctest.Test(t, func(t *testing.T) {
			var shown int64
			r := &Runner{Client: &checkpointingCluster{began: time.Now(), stallsAfter: stallsAfter}, Now: time.Now}
			r.Progress = func(tasks ...progress.Task) {
				for _, task := range tasks {
					shown = task.Done
				}
			}
			plan, err := r.PlanSwitchover(viewtest.Healthy().State.Groups[1], SwitchoverOptions{Timeout: time.Minute})
			require.NoError(t, err)
			_, err = plan.Run(t.Context())
			require.Equal(t, isFinished, err == nil, err)
			require.Equal(t, !isFinished, IsError[*UnfinishedError](err), err)
			require.InDelta(t, stallsAfter.Seconds(), shown, 60)
		})
	}
}

func TestReplayDoesNotExcuseStalledCheckpoint(t *testing.T) {
	w := (&Runner{}).watchServer()
	observe := func(isCheckpointAwaited bool, replayed int64) serverProgress {
		w.show(view.Status{
			State:      fsm.NewState(),
			Node:       "a",
			Self:       &view.Self{Report: fsm.Report{Replayed: replayed, ToReplay: 10}},
			Checkpoint: pgmanager.CheckpointProgress{IsAwaited: isCheckpointAwaited},
		})
		return w.latest
	}
	require.Equal(t, observe(true, 1), observe(true, 2))
	require.NotEqual(t, observe(false, 1), observe(false, 2))
}
