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
	"matriarch/transport"
	"matriarch/transport/rpc"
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
			return Target{}, fmt.Errorf("%w; 'matriarch login' makes a cluster known to a machine that is not a node",
				err)
		}
	}
	user, err := ReadContext(name)
	return Target{User: user}, err
}

// Open returns a new client for the target, which the caller closes. Unlike the client of Connect, it does not cancel
// the command when a node denies the user access, so it suits commands that go on without such a node.
func (f *Factory) Open(target Target) (cl Client, err error) {
	if target.User == nil {
		cl, err = f.OpenAsNode(target.Node)
	} else {
		f.usedContext = target.User.Name
		cl, err = f.OpenAsUser(target.User)
	}
	return slowSubmitNotifier{cl, f}, err
}

// Connect sets f.Client and f.Ops, unless they are set already. Execute closes the client.
func (f *Factory) Connect() error {
	if f.Client != nil {
		return nil
	}
	target, err := f.Target()
	if err != nil {
		return err
	}
	cl, err := f.Open(target)
	if err == nil {
		f.Client = accessWatcher{localTimes{cl, f}, f.onAccessLost}
		f.Ops = f.NewRunner(f.Client)
	}
	return err
}

// LeaderStatus connects, and returns the Raft leader's status, or any node's if there is no leader.
func (f *Factory) LeaderStatus(ctx context.Context) (view.Status, error) {
	if err := f.Connect(); err != nil {
		return view.Status{}, err
	}
	return f.Client.Cluster(ctx)
}

// NearestStatus connects, and returns the status of the first node that answers.
func (f *Factory) NearestStatus(ctx context.Context) (view.Status, error) {
	if err := f.Connect(); err != nil {
		return view.Status{}, err
	}
	return f.Client.Status(ctx)
}

// localTimes gives the local time zone to each status whose views are printed as text.
type localTimes struct {
	Client

	f *Factory
}

func (l localTimes) Cluster(ctx context.Context) (view.Status, error) {
	return l.setZone(l.Client.Cluster(ctx))
}

func (l localTimes) Status(ctx context.Context) (view.Status, error) {
	return l.setZone(l.Client.Status(ctx))
}

func (l localTimes) setZone(st view.Status, err error) (view.Status, error) {
	if l.f.IsTable() {
		st.Zone = l.f.Now().Location()
	}
	return st, err
}

// accessWatcher cancels a waiting command when the user's access is revoked.
type accessWatcher struct {
	Client

	cancel context.CancelCauseFunc
}

func (w accessWatcher) Cluster(ctx context.Context) (view.Status, error) {
	st, err := w.Client.Cluster(ctx)
	return st, w.checkAccess(err)
}

func (w accessWatcher) StatusOf(ctx context.Context, n fsm.Node) (view.Status, error) {
	st, err := w.Client.StatusOf(ctx, n)
	return st, w.checkAccess(err)
}

func (w accessWatcher) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	err := w.Client.Send(ctx, to, m, req, resp)
	if m.Name == admin.Status.Name {
		return w.checkAccess(err)
	}
	return err
}

func (w accessWatcher) checkAccess(err error) error {
	if refusal, ok := errors.AsType[*transport.Error](err); ok && refusal.Code == transport.CodeNoAccess {
		w.cancel(refusal)
	}
	return err
}

// SlowSubmitAfter is how long a submission waits for an answer before it prints a notice.
const SlowSubmitAfter = 2 * time.Second

// slowSubmitNotifier tells the user why a submission takes long.
type slowSubmitNotifier struct {
	Client

	f *Factory
}

func (w slowSubmitNotifier) Submit(ctx context.Context, cmd fsm.Command) (res fsm.Result, err error) {
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		res, err = w.Client.Submit(ctx, cmd)
	}()
	select {
	case <-answered:
	case <-time.After(SlowSubmitAfter):
		fmt.Fprintf(w.f.Err, "%s: no answer from a Raft leader yet, and changes need one: "+
			"'matriarch list' shows which nodes are silent\n", w.f.Command)
		<-answered
	}
	return res, err
}

// Submit connects and proposes a change. A refusal by the state machine is an error that wraps *ops.RefusedError.
func (f *Factory) Submit(ctx context.Context, cmd fsm.Command) error {
	if err := f.Connect(); err != nil {
		return err
	}
	return f.NameError(f.Ops.Submit(ctx, cmd))
}

// Apply is Submit, followed by Done if the change was committed.
func (f *Factory) Apply(ctx context.Context, cmd fsm.Command, format string, args ...any) error {
	if err := f.Submit(ctx, cmd); err != nil {
		return err
	}
	return f.Done(format, args...)
}
