package sim

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/agent"
)

// Permanent slots and the room on disk are no part of the model.

func (h executor) ReconcileSlots(context.Context, agent.Topology, fsm.Node) ([]fsm.Command, error) {
	return nil, nil
}

func (h executor) PreparePromotion(context.Context, agent.Topology) error { return nil }

func (h executor) WritesShutdownCheckpoint(context.Context) bool { return false }

func (h executor) CheckCloneSpace(context.Context, fsm.Node, agent.CloneOptions) error { return nil }

// TrimWAL is never asked for: a delay here is no setting that the agent sees.
func (h executor) TrimWAL(context.Context, fsm.Timeline, fsm.LSN) error { return nil }
