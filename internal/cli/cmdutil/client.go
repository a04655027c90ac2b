package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Client calls the nodes of a cluster. Tests replace it with a fake.
type Client interface {
	Self() statedir.Identity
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

// Target determines the cluster and the credentials for the command. It uses the saved login context that --context
// names. Without that flag it uses this host's node, if there is one and this account may read its files. Otherwise it
// uses the current login context.
func (f *Factory) Target() (Target, error) {
	name := f.ContextName
	if name == "" {
		cfg, err := f.LoadConfig()
		if err == nil {
			if _, loadErr := statedir.Dir(cfg.StateDir).Load(); errors.Is(loadErr, fs.ErrPermission) {
				err = loadErr
			}
		}
		isNotNode := errors.Is(err, errNotNode)
		if f.hasConfig || !isNotNode && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
			return Target{Node: cfg}, err
		}
		name = CurrentContext()
		if name == "" && isNotNode {
			return Target{}, err
		}
		if name == "" {
			return Target{}, message.Errorf("%w;"+
				"\nHINT: if this machine is not a node, connect it to a cluster with 'matriarch login'", err)
		}
	}
	user, err := ReadContext(name)
	return Target{User: user}, err
}

// Open returns a new client for the target, which the caller must close. If a node denies the user access, the client
// only returns the error. In contrast, the shared client f.Client cancels the whole command in that case. Use Open for
// a command that should continue with the other nodes.
func (f *Factory) Open(target Target) (cl Client, err error) {
	if target.User == nil {
		cl, err = f.OpenAsNode(target.Node)
	} else {
		f.usedContext = target.User.Name
		cl, err = f.OpenAsUser(target.User)
	}
	return guardedClient{cl, f}, err
}

// Connect opens the connection to the cluster, and sets f.Client and f.Ops. It does nothing if f is connected already.
// Execute closes the connection when the command ends.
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
		f.Client = sharedClient{cl, f}
		f.Ops = f.NewRunner(f.Client)
		f.Ops.RecordsRequests = target.User == nil && !target.Node.Node.Arbiter
	}
	return err
}

// LeaderStatus connects to the cluster, and returns the Raft leader's status, or any node's status if there is no
// leader.
func (f *Factory) LeaderStatus(ctx context.Context) (view.Status, error) {
	if err := f.Connect(); err != nil {
		return view.Status{}, err
	}
	return f.Client.Cluster(ctx)
}

// NearestStatus connects to the cluster, and returns the status of the first node that answers.
func (f *Factory) NearestStatus(ctx context.Context) (view.Status, error) {
	if err := f.Connect(); err != nil {
		return view.Status{}, err
	}
	return f.Client.Status(ctx)
}

// sharedClient is the Client in Factory.Client. It sets the local time zone in each cluster status for text output,
// and cancels the command's context when a status request fails because the user's access was revoked.
type sharedClient struct {
	Client

	f *Factory
}

func (w sharedClient) Status(ctx context.Context) (view.Status, error) {
	return w.setZone(w.Client.Status(ctx))
}

func (w sharedClient) setZone(st view.Status, err error) (view.Status, error) {
	if w.f.IsTable() {
		st.Zone = w.f.Now().Location()
	}
	return st, err
}

func (w sharedClient) Cluster(ctx context.Context) (view.Status, error) {
	st, err := w.Client.Cluster(ctx)
	return w.setZone(st, w.checkAccess(err))
}

func (w sharedClient) StatusOf(ctx context.Context, n fsm.Node) (view.Status, error) {
	st, err := w.Client.StatusOf(ctx, n)
	return st, w.checkAccess(err)
}

func (w sharedClient) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	err := w.Client.Send(ctx, to, m, req, resp)
	if m.Name == admin.Status.Name {
		return w.checkAccess(err)
	}
	return err
}

func (w sharedClient) checkAccess(err error) error {
	if refusal, ok := errors.AsType[*transport.Error](err); ok && refusal.Code == transport.CodeNoAccess {
		w.f.onAccessLost(refusal)
	}
	return err
}

// SlowSubmitAfter is how long the CLI waits for the result of a Raft command before it prints that no leader has
// answered yet.
const SlowSubmitAfter = 2 * time.Second

// guardedClient is a Client with two safeguards in Submit. It refuses every Raft command in a dry run, and it prints a
// notice if the Raft leader has not answered within SlowSubmitAfter.
type guardedClient struct {
	Client

	f *Factory
}

func (w guardedClient) Submit(ctx context.Context, cmd fsm.Command) (res fsm.Result, err error) {
	if w.f.DryRun {
		return res, errSubmitInDryRun
	}
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		res, err = w.Client.Submit(ctx, cmd)
	}()
	select {
	case <-answered:
	case <-time.After(SlowSubmitAfter):
		fmt.Fprintf(w.f.Err, "%s: still waiting: changes require a Raft leader, and none has answered yet; "+
			"'matriarch list' shows which nodes are unreachable\n", w.f.Command)
		<-answered
	}
	return res, err
}

// Submit connects to the cluster and proposes a Raft command. A refusal by the state machine is an error that wraps
// *ops.RefusedError.
func (f *Factory) Submit(ctx context.Context, cmd fsm.Command) error {
	if err := f.Connect(); err != nil {
		return err
	}
	return f.WrapOpsError(f.Ops.Submit(ctx, cmd))
}

// Apply connects to the cluster and proposes a Raft command. If the command succeeds, Apply prints the formatted
// sentence as the result.
func (f *Factory) Apply(ctx context.Context, cmd fsm.Command, format string, args ...any) error {
	if err := f.Submit(ctx, cmd); err != nil {
		return err
	}
	return f.Done(format, args...)
}
