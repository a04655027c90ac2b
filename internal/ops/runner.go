package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/poll"
	"matriarch/internal/progress"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Client is a caller's connection to the cluster, with that caller's rights. admin.Client and Local implement it.
type Client interface {
	rpc.Sender

	// Cluster returns the cluster's status, with the Raft leader's record of keepalives if the leader answers.
	Cluster(ctx context.Context) (view.Status, error)
	// Submit proposes a command. A refusal by the state machine is a Result, not an error.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
}

// Runner carries out procedures for one caller. Its callbacks may be nil.
type Runner struct {
	Client Client
	By     string // the author of changes, for the history
	Now    func() time.Time

	Confirm  func(question string) error // An error stops the procedure. Without the callback, the answer is yes.
	Notify   func(message string)
	Progress func(...progress.Task) // Each call replaces the tasks of the previous call.
}

// RefusedError reports that the cluster's state does not permit a request. Nothing was changed.
type RefusedError struct {
	Reason   string
	Conflict bool // A concurrent change caused the refusal.
}

func (e *RefusedError) Error() string { return e.Reason }

func refusef(format string, args ...any) error {
	return &RefusedError{Reason: fmt.Sprintf(format, args...)}
}

// InvalidError reports that a change of the configuration failed its validation. Nothing was changed.
type InvalidError struct{ Err error }

func (e *InvalidError) Error() string { return "nothing was changed: " + e.Err.Error() }
func (e *InvalidError) Unwrap() error { return e.Err }

// UnfinishedError reports that the wait for some work ended before the work did. The work continues.
type UnfinishedError struct {
	Detail string // what was last seen, and how to follow the work
}

func (e *UnfinishedError) Error() string { return e.Detail }

// orUnfinished replaces the error of a timeout or a cancellation by an UnfinishedError, and keeps any other result.
func orUnfinished(err error, format string, args ...any) error {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &UnfinishedError{fmt.Sprintf(format, args...)}
	}
	return err
}

// NodeErrors holds the errors of calls to several nodes.
type NodeErrors []error

func (e NodeErrors) Error() string {
	return strings.ReplaceAll(errors.Join(e...).Error(), "\n", "; ")
}

func (e NodeErrors) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

// hasRefusal reports whether one of the nodes answered with a refusal.
func (e NodeErrors) hasRefusal() bool {
	_, isRefusal := errors.AsType[*transport.Error](errors.Join(e...))
	return isRefusal
}

// Submit proposes a command, and returns a refusal by the state machine as a RefusedError.
func (r *Runner) Submit(ctx context.Context, c fsm.Command) error {
	return AsError(r.Client.Submit(ctx, c))
}

// Check returns an error unless the caller may submit the commands, and the state in st accepts them. It changes
// nothing.
func (r *Runner) Check(ctx context.Context, st view.Status, commands ...fsm.Command) error {
	for _, c := range commands {
		if err := admin.CheckMaySubmit(ctx, r.Client, c); err != nil {
			return err
		}
	}
	return AsError(st.State.Simulate(st.At, commands...))
}

// AsError returns the error of a submission, which is a RefusedError if the state machine has refused the command.
func AsError(res fsm.Result, err error) error {
	if err == nil && !res.OK {
		return &RefusedError{res.Reason, res.Conflict}
	}
	return err
}

func (r *Runner) confirm(format string, args ...any) error {
	if r.Confirm == nil {
		return nil
	}
	return r.Confirm(fmt.Sprintf(format, args...))
}

func (r *Runner) notify(format string, args ...any) {
	if r.Notify != nil {
		r.Notify(fmt.Sprintf(format, args...))
	}
}

func (r *Runner) showProgress(tasks ...progress.Task) {
	if r.Progress != nil {
		r.Progress(tasks...)
	}
}

// pollCluster reads the cluster's status until done returns true or an error, or ctx ends. It ignores failed reads,
// because nodes may be unreachable for a moment.
func (r *Runner) pollCluster(ctx context.Context, every time.Duration, done func(view.Status) (bool, error)) error {
	return poll.Until(ctx, every, func() (bool, error) {
		if st, err := r.Client.Cluster(ctx); err == nil {
			return done(st)
		}
		return false, nil
	})
}

// PollNode reads a database node's status until done returns true or an error, or until the timeout expires. It ignores
// failed reads.
func (r *Runner) PollNode(
	ctx context.Context, n fsm.Node, timeout time.Duration, done func(*view.Self) (bool, error),
) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return poll.Until(ctx, poll.Interval, func() (bool, error) {
		if self := r.fetchSelf(ctx, n); self != nil {
			return done(self)
		}
		return false, nil
	})
}

func fetchStatus(ctx context.Context, s rpc.Sender, n fsm.Node) (view.Status, error) {
	return admin.Status.Send(ctx, s, n, rpc.None{})
}

// fetchSelf returns a database node's description of itself, or nil if the node does not answer.
func (r *Runner) fetchSelf(ctx context.Context, n fsm.Node) *view.Self {
	if st, err := fetchStatus(ctx, r.Client, n); err == nil {
		return st.Self
	}
	return nil
}

// askEach calls ask for all nodes concurrently, and returns the results in the order of the nodes.
func askEach[T any](nodes []fsm.Node, ask func(fsm.Node) T) []T {
	results := make([]T, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { results[i] = ask(n) })
	}
	all.Wait()
	return results
}

// refreshReports returns the nodes with their own reports, which are newer than those in the replicated state. A node
// that does not answer keeps its report.
func (r *Runner) refreshReports(ctx context.Context, nodes []fsm.Node) []fsm.Node {
	return askEach(nodes, func(n fsm.Node) fsm.Node {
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

// CallLeader makes a call to the Raft leader. It repeats the call only if the node answers that it is no longer the
// leader, because then the node has done nothing.
func CallLeader[Req, Resp any](
	ctx context.Context, c Client, call *rpc.Call[Req, Resp], req Req,
) (answer Resp, err error) {
	electionCtx, cancel := context.WithTimeout(ctx, electionTimeout)
	defer cancel()
	askErr := errors.New("there is no Raft leader just now: see 'matriarch list'")
	err = poll.Until(electionCtx, poll.Interval, func() (bool, error) {
		st, err := c.Cluster(electionCtx)
		if err != nil {
			return false, err
		}
		leader, ok := st.State.Nodes[st.Raft.Leader]
		if !ok {
			return false, nil
		}
		answer, err = call.Send(ctx, c, leader, req)
		if e, ok := errors.AsType[*transport.Error](err); ok && e.Code == transport.CodeNotLeader {
			return false, nil
		}
		askErr = err
		return true, nil
	})
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		err = askErr
	}
	return answer, err
}

// checkWithNewLeader returns the result of check for st. It repeats a failed check for a while with newer statuses,
// because a new Raft leader may not have heard from a healthy node yet.
func (r *Runner) checkWithNewLeader(ctx context.Context, st view.Status, check func(view.Status) error) error {
	err := check(st)
	if err != nil {
		ctx, cancel := context.WithTimeout(ctx, keepaliveTimeout)
		defer cancel()
		_ = r.pollCluster(ctx, poll.Interval, func(st view.Status) (bool, error) {
			err = check(st)
			return err == nil, nil
		})
	}
	return err
}

// subtract returns the items that others does not contain.
func subtract[T comparable](items, others []T) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return slices.Contains(others, item) })
}
