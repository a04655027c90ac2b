package handlers

import (
	"context"
	"os"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/authz"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Arbiter answers operators' requests on a node without PostgreSQL. It implements admin.Node.
type Arbiter struct {
	BaseNode
	Agent *agent.Arbiter
}

// HandleCalls registers the handlers of the operators' calls.
func (n *Arbiter) HandleCalls() { n.handleCommonCalls(n) }

// Status returns the arbiter's own status and its copy of the replicated state.
func (n *Arbiter) Status(context.Context) view.Status {
	st := n.baseStatus()
	st.Self = &view.Self{
		Age: n.Agent.SinceLastRound(st.At), Rule: "-", Name: "arbiter", Since: startedAt,
		Reason: "this node is an arbiter: it votes for the Raft leader and runs no PostgreSQL",
		Report: n.Env.AddNodeConditions(agent.ArbiterReport), Processes: view.Processes{Agent: os.Getpid()},
	}
	return st
}

// Submit proposes a Raft command, after checking that an arbiter is permitted to propose it. The Raft leader makes the
// same check for commands that arrive over the network. That is not enough, because the arbiter itself may be the
// leader, and its REST API then submits commands without any RPC.
func (n *Arbiter) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	self := n.Env.Self.NodeID
	r := rpc.Request{Caller: rpc.LocalArbiter, From: self, To: self, State: n.Env.State()}
	if _, err := authz.CheckCommand(r, c); err != nil {
		return fsm.Result{}, err
	}
	return n.Env.Consensus.Submit(ctx, c)
}
