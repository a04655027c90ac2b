package takeover

import (
	"context"
	"sync"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

// LeaderGate keeps the Raft leader from electing primaries and writing the Citus metadata while Patroni may do so.
type LeaderGate struct{ stageChanged poll.Signal }

// NewLeaderGate returns the gate of one node.
func NewLeaderGate() LeaderGate { return LeaderGate{poll.NewSignal()} }

// OnStateChange must be called for every applied Raft entry. It never blocks.
func (g LeaderGate) OnStateChange(prev, next *fsm.State) {
	if prev.Cluster.Takeover.Stage != next.Cluster.Takeover.Stage {
		g.stageChanged.Notify()
	}
}

// Run calls lead once the stage of the takeover allows leases. It cancels lead when an undo begins or ctx ends.
func (g LeaderGate) Run(ctx context.Context, state func() *fsm.State, lead func(context.Context)) {
	awaitStage := func(allowsLeases bool) {
		for ctx.Err() == nil && state().Cluster.Takeover.Stage.AllowsLeases() != allowsLeases {
			select {
			case <-ctx.Done():
			case <-g.stageChanged:
			}
		}
	}
	awaitStage(true)
	if ctx.Err() != nil {
		return
	}
	var leading sync.WaitGroup
	defer leading.Wait()
	leadCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	leading.Go(func() { lead(leadCtx) })
	awaitStage(false)
}
