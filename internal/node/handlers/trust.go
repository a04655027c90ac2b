package handlers

import (
	"context"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/transport/rpc"
)

// checkTrust refuses 'failover --trust' while a running member has more WAL than the candidate.
func (n *DatabaseNode) checkTrust(ctx context.Context, cmd fsm.Command) error {
	put, isOperation := cmd.(fsm.OperationPut)
	if !isOperation || !put.Operation.Trust {
		return nil
	}
	s, candidate := n.Env.State(), put.Operation.To
	g := s.Groups[put.Group]
	if !g.Sync.Unknown || !s.IsMember(candidate, g.ID) {
		return nil // The state machine refuses the command.
	}
	summaries := agent.CollectWALSummaries(ctx, n.Env.Router, s, g.ID, candidate, func(member fsm.Node, err error) {
		n.Env.Log.Warn("could not compare a member's WAL with that of the trusted candidate", "member", member.Name,
			"error", err)
	})
	if err := decide.CheckTrust(s, g, candidate, summaries); err != nil {
		return rpc.Refusef("%v", err)
	}
	return nil
}
