package sim

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/agent"
)

// Permanent slots and the room on disk are no part of the model.

func (h executor) KeepSlots(context.Context, agent.Roster, fsm.Node) ([]string, error) {
	return nil, nil
}

func (h executor) DropUnready(context.Context, agent.Roster) error { return nil }

func (h executor) CheckCloneSpace(context.Context, fsm.Node, agent.CloneOptions) error { return nil }
