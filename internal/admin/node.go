package admin

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Node is the running node as its REST API and its web page use it. Its methods are safe for concurrent use.
type Node interface {
	rpc.Sender
	// Status does no I/O: health checks ask for it every second.
	Status(ctx context.Context) view.Status
	// Submit proposes a command to the Raft leader, and returns the result.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Snapshot returns the state with every entry that was committed before the call, including the hashes of secrets.
	Snapshot(ctx context.Context) (*fsm.State, error)
}

// decodeCommand returns the command that a client has sent. Only the type, version and body of the envelope count: the
// node that proposes the command makes a new envelope.
func decodeCommand(env fsm.Envelope) (fsm.Command, error) {
	cmd, err := env.Command()
	if err != nil {
		return nil, &transport.Error{
			Code: transport.CodeBadRequest, Message: "decode request: " + err.Error(),
			Hint: "use the same version of matriarch on the command line and on the nodes",
		}
	}
	return cmd, nil
}

// Serve registers the handlers of the calls that need nothing but a Node.
func Serve(r *rpc.Router, n Node) {
	Status.HandleFrom(r, func(ctx context.Context, from transport.Peer, _ rpc.None) (view.Status, error) {
		st := n.Status(ctx).WithoutSecrets()
		if from.IsArbiter {
			st = Status.Redact(st)
		}
		return st, nil
	})
	CheckPermission.Handle(r, func(context.Context, fsm.Envelope) (rpc.None, error) { return rpc.None{}, nil })
	Submit.Handle(r, func(ctx context.Context, req fsm.Envelope) (fsm.Result, error) {
		cmd, err := decodeCommand(req)
		if err != nil {
			return fsm.Result{}, err
		}
		return CheckAndSubmit(ctx, n, cmd)
	})
}

// CheckAndSubmit applies the checks for an operator's command, and then submits it. A refusal is a Result or an error.
func CheckAndSubmit(ctx context.Context, src Node, cmd fsm.Command) (res fsm.Result, err error) {
	switch c := cmd.(type) {
	case fsm.NodePut:
		cmd, err = restrictToTagChange(src.Status(ctx).State, c)
	case fsm.SettingsPut:
		if c.Base == nil {
			err = rpc.Refusef("the settings name no base revision")
		}
	case fsm.GroupSet:
		err = checkEnoughStandbys(src.Status(ctx).State, c)
	case fsm.RestoreMove:
		if c.Done || c.Failed.IsZero() {
			err = rpc.Refusef("an operator can only abort a restore")
		}
	}
	if err != nil {
		return res, err
	}
	res, err = src.Submit(ctx, cmd)
	if put, ok := cmd.(fsm.OperationPut); ok && err == nil && !res.OK && put.Operation.Kind == fsm.Failover {
		return replaceWithFailover(ctx, src, put, res)
	}
	return res, err
}

// replaceWithFailover retries a failover that was refused because another operation is running in a group without a
// primary. The operator's request shows that the other operation makes no progress, so it is aborted.
func replaceWithFailover(ctx context.Context, src Node, put fsm.OperationPut, refusal fsm.Result) (fsm.Result, error) {
	s, err := src.Snapshot(ctx)
	if err != nil {
		return refusal, nil //nolint:nilerr // the refusal says more
	}
	g := s.Groups[put.Group]
	if g.Op == nil || g.HasHolder() {
		return refusal, nil
	}
	why := fsm.ReasonReplaced.With(put.Operation.By)
	drop := fsm.OperationDrop{Group: g.ID, ID: g.Op.ID, Reason: why}
	// An operator may not abort an operation, except to replace it with a failover that will be accepted.
	if res, err := s.Simulate(time.Now(), drop, put); err != nil || !res.OK {
		return res, err
	}
	if res, err := src.Submit(ctx, drop); err != nil || !res.OK {
		return res, err
	}
	return src.Submit(ctx, put)
}

// checkEnoughStandbys refuses settings under which no commit would ever be acknowledged, because the group has fewer
// standbys than must confirm a commit. Standbys that are merely down are counted.
func checkEnoughStandbys(s *fsm.State, c fsm.GroupSet) error {
	if s == nil || c.Values["mode"]+c.Values["strict"]+c.Values["synchronous_node_count"] == "" {
		return nil
	}
	g, known := s.Groups[c.Group]
	if isValid := c.SetValues(&g) == nil; !known || !isValid || !g.IsStrict() {
		return nil
	}
	standbys := 0
	for _, n := range s.Members(g.ID) {
		if n.ID != g.Lease.Holder && !n.Tags.NoSync {
			standbys++
		}
	}
	if standbys >= g.RequiredStandbys() {
		return nil
	}
	return rpc.RefuseWithHint(
		fmt.Sprintf("group %d has %d standbys that can confirm a commit, and each commit would wait for %d",
			g.ID, standbys, g.RequiredStandbys()),
		"add standbys first, or choose a smaller synchronous_node_count")
}

// restrictToTagChange returns a command that changes only the tags of a node, and takes the other fields from the state.
func restrictToTagChange(s *fsm.State, put fsm.NodePut) (fsm.Command, error) {
	if s != nil {
		if n, ok := s.Nodes[put.Node.ID]; ok {
			n.Tags = put.Node.Tags
			return fsm.NodePut{Node: n}, nil
		}
	}
	return nil, rpc.Refusef("node %s is not a member of this cluster", put.Node.ID)
}
