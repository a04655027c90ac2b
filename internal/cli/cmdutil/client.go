package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/view"
	"matriarch/rpc"
	"matriarch/transport"
)

// Client calls the nodes of a cluster. Tests replace it with a fake.
type Client interface {
	Self() identity.Identity
	Status(ctx context.Context) (view.Status, error)
	StatusOf(ctx context.Context, n fsm.Node) (view.Status, error)
	Cluster(ctx context.Context) (view.Status, error)
	Submit(ctx context.Context, r fsm.Command) (fsm.Result, error)
	rpc.Sender
	Close()
}

// Target says which cluster a command works on, and with which credentials.
type Target struct {
	Node config.Config // the configuration of this host, if User is nil
	User *UserContext
}

// Target returns the context that --context names. Without the flag it returns this host, if the host is a node whose
// files this account may read, and otherwise the context in use.
func (f *Factory) Target() (Target, error) {
	name := f.ContextName
	if name == "" {
		cfg, err := f.LoadConfig()
		if err == nil {
			if _, loadErr := identity.Dir(cfg.StateDir).Load(); errors.Is(loadErr, fs.ErrPermission) {
				err = loadErr
			}
		}
		if f.hasConfig || !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
			return Target{Node: cfg}, err
		}
		if name = CurrentContext(); name == "" {
			return Target{}, fmt.Errorf("%w; 'matriarch login' makes a cluster known to a machine that is not a node", err)
		}
	}
	user, err := ReadContext(name)
	return Target{User: user}, err
}

// Open returns a new client for the target, which the caller closes. Most commands use Client instead.
func (f *Factory) Open(target Target) (Client, error) {
	if target.User == nil {
		return f.OpenAsNode(target.Node)
	}
	f.usedContext = target.User.Name
	return f.OpenAsUser(target.User)
}

// Client returns the command's client, which the first call opens and Execute closes.
func (f *Factory) Client() (Client, error) {
	if f.client == nil {
		target, err := f.Target()
		if err != nil {
			return nil, err
		}
		cl, err := f.Open(target)
		if err != nil {
			return nil, err
		}
		f.client = accessWatcher{cl, f.onAccessLost}
	}
	return f.client, nil
}

// Cluster returns the command's client and the Raft leader's status, or any node's if there is no leader.
func (f *Factory) Cluster(ctx context.Context) (Client, view.Status, error) {
	cl, err := f.Client()
	if err != nil {
		return nil, view.Status{}, err
	}
	st, err := cl.Cluster(ctx)
	return cl, st, err
}

// Status returns the command's client and the status of the first node that answers.
func (f *Factory) Status(ctx context.Context) (Client, view.Status, error) {
	cl, err := f.Client()
	if err != nil {
		return nil, view.Status{}, err
	}
	st, err := cl.Status(ctx)
	return cl, st, err
}

// accessWatcher cancels a waiting command when the user's access is revoked.
type accessWatcher struct {
	Client

	cancel context.CancelCauseFunc
}

func (w accessWatcher) Cluster(ctx context.Context) (view.Status, error) {
	return w.checkAccess(w.Client.Cluster(ctx))
}

func (w accessWatcher) StatusOf(ctx context.Context, n fsm.Node) (view.Status, error) {
	return w.checkAccess(w.Client.StatusOf(ctx, n))
}

func (w accessWatcher) checkAccess(st view.Status, err error) (view.Status, error) {
	if refusal, ok := errors.AsType[*transport.Error](err); ok && refusal.Code == transport.CodeNoAccess {
		w.cancel(refusal)
	}
	return st, err
}

// SlowSubmitAfter is how long Submit waits for an answer before it prints a notice.
const SlowSubmitAfter = 2 * time.Second

// Submit proposes a change, and returns a *RefusalError if the state machine refuses it.
func (f *Factory) Submit(ctx context.Context, cl Client, cmd fsm.Command) error {
	var res fsm.Result
	answer := make(chan error, 1)
	go func() {
		var err error
		res, err = cl.Submit(ctx, cmd)
		answer <- err
	}()
	var err error
	select {
	case err = <-answer:
	case <-time.After(SlowSubmitAfter):
		fmt.Fprintf(f.Err, "%s: no answer from a Raft leader yet, and changes need one: "+
			"'matriarch list' shows which nodes are silent\n", f.Command)
		err = <-answer
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", f.Command, err)
	case !res.OK:
		return &RefusalError{Result: res, command: f.Command}
	}
	return nil
}

// Apply is Submit, followed by Done if the change was committed.
func (f *Factory) Apply(ctx context.Context, cl Client, cmd fsm.Command, format string, args ...any) error {
	if err := f.Submit(ctx, cl, cmd); err != nil {
		return err
	}
	return f.Done(format, args...)
}

// RefusalError reports that the state machine refused the proposal of a command.
type RefusalError struct {
	fsm.Result

	command string
}

// Error implements error.
func (e *RefusalError) Error() string { return fmt.Sprintf("%s refused: %s", e.command, e.Reason) }

// Await polls isDone until it reports true or an error, or until the timeout expires.
func Await(ctx context.Context, timeout time.Duration, isDone func(context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return admin.Poll(ctx, admin.Often, func() (bool, error) { return isDone(ctx) })
}

// electionTimeout is how long a command waits for a Raft leader. An election takes a second or two.
const electionTimeout = 10 * time.Second

// CallLeader makes a call to the Raft leader. It repeats the call only if the node answers that it is no longer the
// leader, because then the node has done nothing.
func CallLeader[T any](ctx context.Context, f *Factory, cl Client, call func(fsm.Node) (T, error)) (out T, err error) {
	err = errors.New("there is no Raft leader just now: see 'matriarch list'")
	pollErr := Await(ctx, electionTimeout, func(ctx context.Context) (bool, error) {
		st, statusErr := cl.Cluster(ctx)
		if statusErr != nil {
			return false, statusErr
		}
		leader, ok := st.State.Nodes[st.Raft.Leader]
		if !ok {
			return false, nil
		}
		answer, callErr := call(leader)
		if e, ok := errors.AsType[*transport.Error](callErr); ok && e.Code == transport.CodeNotLeader {
			return false, nil
		}
		out, err = answer, callErr
		return true, nil
	})
	if pollErr != nil && !errors.Is(pollErr, context.DeadlineExceeded) {
		err = pollErr
	}
	if err != nil {
		return out, fmt.Errorf("%s: %w", f.Command, err)
	}
	return out, nil
}
