package ops

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/poll"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// localTimeouts shortens the timeouts of calls that go to several nodes, so that a dead node does not delay an HTTP
// answer for long.
var localTimeouts = map[string]time.Duration{
	admin.Status.Name:             2 * time.Second,
	admin.ValidateParameters.Name: 5 * time.Second,
}

// Local is the Client of a front end that runs inside a node. The node itself has the rights of an admin.
type Local struct {
	Node admin.Node
	// Authorize returns an error unless the front end's caller may make the call. It receives each command before its
	// submission, as the request of admin.CheckPermission.
	Authorize func(ctx context.Context, to fsm.Node, m *rpc.Method, req any) error
	// Linearizable makes Cluster read the state through the Raft log. Otherwise the node's copy may be a moment old.
	Linearizable bool
}

// Send implements rpc.Sender.
func (l Local) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	if err := l.Authorize(ctx, to, m, req); err != nil {
		return err
	}
	if timeout, ok := localTimeouts[m.Name]; ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	return l.Node.Send(ctx, to, m, req, resp)
}

// Cluster returns the node's own status, so that a client finds a reported change in its next request to this node.
// Only the record of keepalives comes from the Raft leader.
func (l Local) Cluster(ctx context.Context) (st view.Status, err error) {
	st = l.Node.Status(ctx)
	if leader, ok := st.State.Nodes[st.Raft.Leader]; ok && !st.Raft.Leads && !leader.IsArbiter() {
		leaderStatus, _ := admin.Status.Send(ctx, l, leader, rpc.None{}) // Without an answer, no node counts as alive.
		st.SinceKeepalive = leaderStatus.SinceKeepalive
	}
	if l.Linearizable {
		ctx, cancel := context.WithTimeout(ctx, admin.Snapshot.Timeout)
		defer cancel()
		st.State, err = l.Node.Snapshot(ctx)
	}
	return st, err
}

// Submit implements Client.
func (l Local) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if err := admin.CheckMaySubmit(ctx, l, c); err != nil {
		return fsm.Result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, admin.Submit.Timeout)
	defer cancel()
	return admin.CheckAndSubmit(ctx, l.Node, c)
}

// localApplyTimeout is how long an HTTP answer waits until its node has applied the requested change.
const localApplyTimeout = 2 * time.Second

// AwaitApplied returns the node's status once its state has reached the index. After a timeout the state is older.
func AwaitApplied(ctx context.Context, node admin.Node, index uint64) (st view.Status) {
	_ = poll.Within(ctx, localApplyTimeout, func(ctx context.Context) (bool, error) {
		st = node.Status(ctx)
		return st.State.Index >= index, nil
	})
	return st
}
