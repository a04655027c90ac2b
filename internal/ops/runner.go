package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Client is a connection to the cluster that has the permissions of one user or node. admin.Client and Local implement
// it.
type Client interface {
	rpc.Sender

	// Cluster returns the cluster's status. If the Raft leader answers, the status includes how long ago the leader
	// received each node's last keepalive.
	Cluster(ctx context.Context) (view.Status, error)
	// Submit proposes a command to Raft. A refusal by the state machine is returned as a Result, not as an error.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
}

// Runner carries out operator procedures, such as a switchover or a restart, on behalf of one user. Its callbacks may
// be nil.
type Runner struct {
	Client Client
	By     fsm.Author
	Now    func() time.Time
	// RecordsRequests is set if Client acts as a database node. No node then adds the requests to the history.
	RecordsRequests bool

	// Confirm asks the operator a question. An error stops the procedure. If Confirm is nil, the answer is yes.
	Confirm  func(question string) error
	Notify   func(message string)
	Progress func(...progress.Task) // Each call replaces the tasks of the previous call.

	minStateIndex uint64 // the lowest state index that includes every command submitted so far
}

// Submit proposes a command, and returns a refusal by the state machine as a RefusedError.
func (r *Runner) Submit(ctx context.Context, c fsm.Command) error {
	res, err := r.Client.Submit(ctx, c)
	r.minStateIndex = max(r.minStateIndex, res.Index)
	return AsError(res, err)
}

// recordRequest adds a request to the history, unless the node that receives it does so. A failure does not stop the
// request. The entry goes directly to the Raft leader, because Submit accepts only the commands of users.
func (r *Runner) recordRequest(ctx context.Context, request fsm.RecordRequest) {
	if !r.RecordsRequests {
		return
	}
	request.By = r.By
	data, err := fsm.Encode(request, "", r.Now())
	if err == nil {
		err = AsError(CallLeader(ctx, r.Client, consensus.Propose, consensus.ProposeRequest{Data: data}))
	}
	if err != nil {
		r.Notifyf("could not record the request in the history: %v", err)
	}
}

// recordCommand adds a command to the history as a node would for a user. The command was applied to the state before.
func (r *Runner) recordCommand(ctx context.Context, before *fsm.State, c fsm.Command) {
	rule, err := authz.CheckCommand(rpc.Request{Caller: rpc.Admin, State: before}, c)
	if err == nil && rule.Audit != "" {
		r.recordRequest(ctx, fsm.RecordRequest{What: rule.Audit, Subject: rule.AuditSubject})
	}
}

// catchUpTimeout is how long a node may take to apply a committed command.
const catchUpTimeout = 10 * time.Second

// ReadCluster returns a cluster status that reflects every Raft command that r has submitted. It retries if a lagging
// Raft follower answers with an older state, because the caller could otherwise take the outcome of an earlier
// operation for the outcome of its own.
func ReadCluster(ctx context.Context, r *Runner) (st view.Status, err error) {
	err = poll.Within(ctx, catchUpTimeout, func(context.Context) (bool, error) {
		st, err = r.Client.Cluster(ctx)
		return err == nil && (r.minStateIndex == 0 || st.State != nil && st.State.Index >= r.minStateIndex), err
	})
	if err != nil && st.State != nil {
		return view.Status{}, fmt.Errorf("could not read the outcome, because node %s has not applied the last "+
			"change to the cluster state yet: %w",
			st.Name, err)
	}
	return st, err
}

// CheckCommands does a dry run of the commands. It returns an error if the caller has no permission to submit a
// command. Otherwise it returns the refusals of all commands that the state machine would refuse in the state of st.
func (r *Runner) CheckCommands(ctx context.Context, st view.Status, commands ...fsm.Command) error {
	_, refusals, err := r.simulateEach(ctx, st, commands)
	return cmp.Or(err, errlist.Join(refusals...))
}

// maxRefusals bounds the work for a request with very many invalid parts.
const maxRefusals = 20

// simulateEach applies the commands to a copy of the state, and continues without those that are refused. The result
// err reports a missing permission or a failed call.
func (r *Runner) simulateEach(
	ctx context.Context, st view.Status, commands []fsm.Command,
) (accepted []fsm.Command, refusals []error, err error) {
	for _, c := range commands {
		if err := admin.CheckMaySubmit(ctx, r.Client, c); err != nil {
			return nil, nil, err
		}
		refusal := AsError(st.State.Simulate(st.At, append(slices.Clip(accepted), c)...))
		if refusal == nil {
			accepted = append(accepted, c)
			continue
		}
		refusals = append(refusals, WithRefusals(refusal, st.State, c))
		if len(refusals) == maxRefusals {
			break
		}
	}
	return accepted, refusals, nil
}

// Confirmf calls Confirm, if it is set, with a formatted question.
func (r *Runner) Confirmf(format string, args ...any) error {
	if r.Confirm == nil {
		return nil
	}
	return r.Confirm(fmt.Sprintf(format, args...))
}

// Notifyf calls Notify, if it is set, with a formatted message.
func (r *Runner) Notifyf(format string, args ...any) {
	if r.Notify != nil {
		r.Notify(message.Format(format, args...).Lines())
	}
}

// ShowProgress calls Progress, if it is set.
func (r *Runner) ShowProgress(tasks ...progress.Task) {
	if r.Progress != nil {
		r.Progress(tasks...)
	}
}

// awaitCluster reads the cluster's status until isDone returns true or the timeout expires. It ignores failed reads,
// because nodes may be unreachable for a moment. It also ignores a read that the timeout has cut short, whose status
// omits what only the Raft leader knows.
func (r *Runner) awaitCluster(ctx context.Context, timeout time.Duration, isDone func(view.Status) bool) error {
	return poll.Within(ctx, timeout, func(ctx context.Context) (bool, error) {
		st, err := ReadCluster(ctx, r)
		return err == nil && ctx.Err() == nil && isDone(st), nil
	})
}

// WatchCluster reads the cluster's status until isDone returns true or an error, or until ctx ends. The pause between
// two reads grows to one second, so that it adds little to a short job. WatchCluster ignores failed reads, and clears
// the progress display when it returns.
func (r *Runner) WatchCluster(ctx context.Context, isDone func(view.Status) (bool, error)) error {
	defer r.ShowProgress()
	for began := time.Now(); ; {
		if st, err := ReadCluster(ctx, r); err == nil {
			if ok, err := isDone(st); ok || err != nil {
				return err
			}
		}
		if !poll.Sleep(ctx, min(poll.Interval+time.Since(began)/30, time.Second)) {
			return ctx.Err()
		}
	}
}

// awaitNode reads a database node's status until done returns true or an error, or until its server has made no
// progress for the timeout. It ignores failed reads.
func (r *Runner) awaitNode(
	ctx context.Context, n fsm.Node, timeout time.Duration, done func(*view.Self) (bool, error),
) error {
	server := r.watchServer()
	return server.await(ctx, timeout, func(ctx context.Context) error {
		return poll.Until(ctx, poll.Interval, func() (bool, error) {
			server.refresh(ctx, n)
			if self := r.fetchSelf(ctx, n); self != nil {
				return done(self)
			}
			return false, nil
		})
	})
}

// FetchStatus returns the status of one node.
func (r *Runner) FetchStatus(ctx context.Context, n fsm.Node) (view.Status, error) {
	return admin.Status.Send(ctx, r.Client, n, rpc.None{})
}

// fetchSelf returns what a database node reports about its own agent and PostgreSQL, or nil if the node does not
// answer.
func (r *Runner) fetchSelf(ctx context.Context, n fsm.Node) *view.Self {
	if st, err := r.FetchStatus(ctx, n); err == nil {
		return st.Self
	}
	return nil
}

// queryNodes calls query for all nodes concurrently, and returns the results in the order of the nodes.
func queryNodes[T any](nodes []fsm.Node, query func(fsm.Node) T) []T {
	results := make([]T, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { results[i] = query(n) })
	}
	all.Wait()
	return results
}

// refreshReports returns copies of the nodes in which Report is fetched from the node itself, because the report in the
// replicated state may be older. A node that does not answer keeps its old report.
func (r *Runner) refreshReports(ctx context.Context, nodes []fsm.Node) []fsm.Node {
	return queryNodes(nodes, func(n fsm.Node) fsm.Node {
		if self := r.fetchSelf(ctx, n); self != nil {
			n.Report = self.Report
		}
		return n
	})
}

const (
	// electionTimeout is how long a call waits for a Raft leader. An election takes a second or two.
	electionTimeout = 10 * time.Second
	// keepaliveTimeout is how long a new Raft leader may take to receive a keepalive from every member.
	keepaliveTimeout = 3 * time.Second
)

var errNoLeader = message.Errorf("there is currently no Raft leader:" +
	"\nHINT: see 'matriarch list' and 'matriarch runbook lost-majority'")

// CallLeader sends an RPC to the Raft leader, and waits for an election if there is no leader. It repeats the RPC only
// if the receiver answers that it is no longer the leader, because the receiver has then done nothing.
func CallLeader[Req, Resp any](
	ctx context.Context, c Client, call *rpc.Call[Req, Resp], req Req,
) (answer Resp, err error) {
	callErr := errNoLeader
	err = poll.Within(ctx, electionTimeout, func(electionCtx context.Context) (bool, error) {
		st, err := c.Cluster(electionCtx)
		if err != nil {
			return false, err
		}
		leader, ok := st.State.Nodes[st.Raft.Leader]
		if !ok || leader.IsArbiter() { // An arbiter transfers its leadership at once.
			return false, nil
		}
		answer, err = call.Send(ctx, c, leader, req)
		if e, ok := errors.AsType[*transport.Error](err); ok && e.Code == transport.CodeNotLeader {
			return false, nil
		}
		callErr = err
		return true, nil
	})
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		err = callErr
	}
	return answer, err
}

// CheckWithRetries calls check with st. While check fails, it is called again with newer statuses for a few seconds,
// and its last result is returned. A check can fail spuriously after an election, because the new Raft leader may not
// have received a keepalive from every healthy node yet.
func (r *Runner) CheckWithRetries(ctx context.Context, st view.Status, check func(view.Status) error) error {
	err := check(st)
	if err != nil {
		_ = r.awaitCluster(ctx, keepaliveTimeout, func(next view.Status) bool {
			err = check(next)
			return err == nil
		})
	}
	return err
}

// Subtract returns a copy of items without the elements that occur in excluded.
func Subtract[T comparable](items, excluded []T) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return slices.Contains(excluded, item) })
}

// AwaitWrites waits until the Raft leader knows of no problem that keeps clients from writing. After the timeout, the
// error describes the most severe problem.
func AwaitWrites(ctx context.Context, r *Runner, timeout time.Duration) error {
	defer r.ShowProgress()
	outage := errNoLeader
	_ = r.awaitCluster(ctx, timeout, func(st view.Status) bool {
		problems := slices.DeleteFunc(view.NewCluster(st).Problems, func(p view.Problem) bool {
			g := st.State.Groups[p.Group]
			return p.Grade != view.Down || g.Retired || g.Lost || g.ID > 0 && g.SystemID == ""
		})
		if len(problems) > 0 {
			outage = message.Errorf("%s;\nHINT: see 'matriarch status'", problems[0].Text)
		} else if st.Raft.Leads {
			outage = nil
			return true
		}
		r.ShowProgress(progress.Task{Name: "waiting", Activity: outage.Error()})
		return false
	})
	return cmp.Or(ctx.Err(), outage)
}
