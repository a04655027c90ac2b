package sim

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/agent"
)

// The model omits permanent slots and disk space.

func (h executor) ReconcileSlots(context.Context, agent.Topology, fsm.Node) ([]fsm.Command, error) {
	return nil, nil
}

func (h executor) PreparePromotion(context.Context, agent.Topology) error { return nil }

func (h executor) WritesShutdownCheckpoint(context.Context) bool { return false }

func (h executor) ListBackends() []int { return nil }

func (h executor) CountWakeups(int) uint64 { return 0 }

func (h executor) CheckCloneSpace(context.Context, fsm.Node, agent.CloneOptions) error { return nil }

// TrimWAL is never called, because the agent does not see the model's apply delay as a setting.
func (h executor) TrimWAL(context.Context, fsm.Timeline, fsm.LSN) error { return nil }

func (h executor) ListMissingSlots(context.Context, agent.Topology) ([]string, error) {
	return nil, nil
}

func (h executor) DrainSlots(context.Context, *fsm.State) {}
