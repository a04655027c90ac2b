package localadmin

import (
	"context"
	"os"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/authz"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Arbiter implements admin.Node on an arbiter.
type Arbiter struct {
	BaseNode
	Agent *agent.Arbiter
}

// HandleCalls registers the handlers of the operators' calls.
func (n *Arbiter) HandleCalls() { n.handleCommonCalls(n) }

// Status implements admin.Node.
func (n *Arbiter) Status(context.Context) view.Status {
	st := n.baseStatus()
	st.Self = &view.Self{
		Age: n.Agent.SinceLastRound(st.At), Rule: "-", Name: "arbiter", Since: startedAt,
		Reason: "it votes for the Raft leader, and has no PostgreSQL",
		Report: agent.ArbiterReport, Processes: view.Processes{Agent: os.Getpid()},
	}
	return st
}

// Submit implements admin.Node. The Raft leader checks what an arbiter proposes, but the arbiter itself may be that
// leader, and the HTTP port calls this method directly.
func (n *Arbiter) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	self := n.Env.Self.NodeID
	r := rpc.Request{Caller: rpc.LocalArbiter, From: self, To: self, State: n.Env.State()}
	if _, err := authz.CheckCommand(r, c); err != nil {
		return fsm.Result{}, err
	}
	return n.Env.Consensus.Submit(ctx, c)
}
