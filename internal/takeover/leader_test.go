package takeover

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"matriarch/fsm"
)

// loopProbe is a loop that shows whether it runs.
type loopProbe struct{ isRunning atomic.Bool }

func (p *loopProbe) run(ctx context.Context) error {
	p.isRunning.Store(true)
	defer p.isRunning.Store(false)
	<-ctx.Done()
	return nil
}

func TestLeaderGateLeadsOnlyWithoutPatroni(t *testing.T) {
	for _, sequence := range []stages{
		{""}, {"prepared", "undoing"}, {"prepared", "stopping", "adopting", "begun", "finished", "undoing", "undone"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var state atomic.Pointer[fsm.State]
			var leader loopProbe
			gate := NewLeaderGate()
			for _, stage := range sequence {
				next := &fsm.State{Cluster: fsm.Cluster{Takeover: fsm.Takeover{Stage: stage}}}
				if previous := state.Swap(next); previous != nil {
					gate.OnStateChange(previous, next)
				} else {
					go gate.Run(t.Context(), state.Load, func(ctx context.Context) { _ = leader.run(ctx) })
				}
				want := slices.Contains(stages{"", "adopting", "begun", "finished"}, stage)
				synctest.Wait()
				if leader.isRunning.Load() != want {
					t.Errorf("stage %q: leading is %t", stage, !want)
				}
			}
		})
	}
}
