package handlers

import (
	"context"
	"fmt"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// endMaintenance takes a group out of maintenance mode. It first asks the group's members where their WAL ends, and
// refuses if resuming with the chosen primary might discard commits. Every request to leave maintenance mode goes
// through this check, whichever client sent it, unless the request has AcceptLoss set.
func (n *DatabaseNode) endMaintenance(ctx context.Context, end fsm.MaintenanceSet) (fsm.Result, error) {
	s, err := n.Env.Consensus.Read(ctx)
	if err != nil {
		return fsm.Result{}, fmt.Errorf("could not read the current cluster state: %w", err)
	}
	g := s.Groups[end.Group]
	if g.Maintenance == nil {
		return fsm.Result{Reason: s.Label(end.Group).String() + " is not in maintenance mode"}, nil
	}
	next := end.NextPrimary(g)
	summaries := agent.CollectWALSummaries(ctx, n.Env.Router, s, g.ID, next, func(member fsm.Node, err error) {
		n.Env.Log.Warn("could not get a member's WAL position, which is needed to check that ending maintenance "+
			"mode loses no commits", "member", member.Name, "error", err)
	})
	if err := decide.CheckMaintenanceEnd(s, end, summaries); err != nil {
		return fsm.Result{Reason: "nothing was changed: " + err.Error()}, nil //nolint:nilerr // A refusal is a Result.
	}
	end.Number = g.Maintenance.Number
	return n.Env.Consensus.Submit(ctx, end)
}
