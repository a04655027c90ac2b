package ops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/audit"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// localTimeouts shortens the timeouts of calls that go to several nodes, so that a dead node does not delay an HTTP
// answer for long.
var localTimeouts = map[string]time.Duration{
	admin.Status.Name:             2 * time.Second,
	admin.ValidateParameters.Name: 5 * time.Second,
}

// Local is the Client for the REST API and the web UI, which run inside a node's process. The node itself has admin
// permissions, so Local checks each request against the HTTP user's permissions by calling its Authorize field.
type Local struct {
	Node admin.Node
	Log  *slog.Logger
	By   fsm.Author // By is the author under which requests are recorded in the history.
	// Request identifies the HTTP request in the audit trail's lines about the settings and rules that it changes.
	Request audit.Entry
	// Authorize returns an error unless the HTTP caller may make the RPC. Before a Raft command is submitted, Authorize
	// receives it as the request of the RPC admin.CheckPermission.
	Authorize func(ctx context.Context, to fsm.Node, m *rpc.Method, req any) error
	// Linearizable makes Cluster read the state through the Raft log. Otherwise Cluster returns the node's local state,
	// which may be slightly stale.
	Linearizable bool
}

// Send implements rpc.Sender.
func (l Local) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	if err := l.Authorize(ctx, to, m, req); err != nil {
		return err
	}
	if rule := m.Rules[len(m.Rules)-1]; rule.Audit != "" { // The last rule is the call's general rule.
		entry := fsm.RecordRequest{What: rule.Audit}
		if rule.AuditNamesNode {
			entry.Node = to.ID
		}
		if entry.Node == rpc.Nearest.ID {
			entry.Node = l.Node.Status(ctx).Node
		}
		if err := l.record(ctx, entry); err != nil {
			if !m.ProceedIfAuditFails {
				return err
			}
			l.Log.Warn("a request was not recorded in the history ('matriarch history'): executing it anyway",
				"call", m.Name, "by", l.By.String(), "error", errors.Unwrap(err))
		}
	}
	if timeout, ok := localTimeouts[m.Name]; ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	return l.Node.Send(ctx, to, m, req, resp)
}

// Cluster returns the cluster's status as the local node knows it, and not the Raft leader's status. A client that has
// made a change through this node therefore sees that change in its next request. Only what the nodes' last
// keepalives have shown is fetched from the leader.
func (l Local) Cluster(ctx context.Context) (st view.Status, err error) {
	st = admin.ReadSettledStatus(ctx, l.Node)
	if leader, ok := st.State.Nodes[st.Raft.Leader]; ok && !st.Raft.Leads && !leader.IsArbiter() {
		leaderStatus, _ := admin.FetchSettledStatus(ctx, l, leader) // Without an answer, no node counts as alive.
		st.SinceKeepalive, st.Lags, st.Clients = leaderStatus.SinceKeepalive, leaderStatus.Lags, leaderStatus.Clients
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
	before := l.Node.Status(ctx).State
	rule, err := authz.CheckCommand(rpc.Request{Caller: rpc.Admin, State: before}, c)
	if err == nil {
		err = l.record(ctx, fsm.RecordRequest{What: rule.Audit, Subject: rule.AuditSubject})
	}
	if err != nil {
		return fsm.Result{}, err
	}
	result, err := admin.CheckAndSubmit(ctx, l.Node, c)
	l.Request.LogChanges(l.Log, authz.ListChanges(before, c), err == nil && result.OK)
	return result, err
}

// recordTimeout limits the wait for a Raft leader, so that a request is not carried out long after its client has left.
const recordTimeout = 5 * time.Second

// record writes an audit entry to the cluster's history before a request is carried out, as nodes do for requests from
// the CLI. It does nothing for kinds of request that are not audited.
func (l Local) record(ctx context.Context, entry fsm.RecordRequest) error {
	if entry.What == "" {
		return nil
	}
	entry.By = l.By
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	if err := AsError(l.Node.Submit(ctx, entry)); err != nil {
		return fmt.Errorf("nothing was done, because the request could not be recorded in the history: %w", err)
	}
	return nil
}

// localApplyTimeout is how long an HTTP answer waits until its node has applied the requested change.
const localApplyTimeout = 2 * time.Second

// AwaitApplied waits until the node's replicated state has reached the given Raft index, and returns the node's status.
// If the wait times out, the returned status has an older state.
func AwaitApplied(ctx context.Context, node admin.Node, index uint64) (st view.Status) {
	_ = poll.Within(ctx, localApplyTimeout, func(ctx context.Context) (bool, error) {
		st = node.Status(ctx)
		return st.State.Index >= index, nil
	})
	return st
}
