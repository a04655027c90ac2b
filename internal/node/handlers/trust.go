package handlers

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

// checkTrust refuses 'failover --trust' while a running member has, or may have, more WAL than the candidate.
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
	sinceKeepalive, err := n.fetchKeepalives(ctx)
	if err != nil {
		return fmt.Errorf("could not ask the Raft leader which members are running: %w", err)
	}
	if err := decide.CheckTrust(s, g, candidate, summaries, sinceKeepalive); err != nil {
		return rpc.Refusef("%v", err)
	}
	return nil
}

// fetchKeepalives waits until a database node leads Raft, and returns how long ago it got each node's last keepalive.
func (n *DatabaseNode) fetchKeepalives(ctx context.Context) (since map[fsm.NodeID]time.Duration, err error) {
	err = poll.Until(ctx, poll.Interval, func() (bool, error) {
		leader, isKnown := n.Env.State().Nodes[n.Env.Consensus.Status().Leader]
		if !isKnown || leader.IsArbiter() {
			return false, nil
		}
		st, err := admin.FetchSettledStatus(ctx, n.Env.Router, leader)
		since = st.SinceKeepalive
		return st.Raft.Leads, err
	})
	return since, err
}
