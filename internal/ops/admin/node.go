package admin

import (
	"context"
	"fmt"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// Node is the interface through which the REST API and the web UI access the running node. Its methods are safe for
// concurrent use.
type Node interface {
	rpc.Sender
	// Status returns the node's status. It does no I/O, because health checks call it every second.
	Status(ctx context.Context) view.Status
	// Submit proposes a command to the Raft leader, and returns the result.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// Snapshot is a linearizable read of the replicated state. The result includes the hashes of secrets.
	Snapshot(ctx context.Context) (*fsm.State, error)
}

// ReadSettledStatus returns the node's status, for a caller that checks other nodes by it. See AwaitFirstKeepalives.
func ReadSettledStatus(ctx context.Context, n Node) view.Status {
	st, _ := AwaitFirstKeepalives(ctx, func(ctx context.Context) (view.Status, error) { return n.Status(ctx), nil })
	return st
}

// FetchSettledStatus is ReadSettledStatus for another node.
func FetchSettledStatus(ctx context.Context, via rpc.Sender, n fsm.Node) (view.Status, error) {
	return AwaitFirstKeepalives(ctx, func(ctx context.Context) (view.Status, error) {
		return Status.Send(ctx, via, n, rpc.None{})
	})
}

// decodeCommand decodes the Raft command that a client has sent. It uses only the envelope's type, version and body,
// because the node that proposes the command creates a new envelope.
func decodeCommand(env fsm.Envelope) (fsm.Command, error) {
	cmd, err := env.Command()
	if err != nil {
		return nil, &transport.Error{
			Code: transport.CodeBadRequest, Message: "could not decode request: " + err.Error(),
			Hint: "use the same version of matriarch on the command line and on the nodes",
		}
	}
	return cmd, nil
}

// Serve registers the handlers of the RPCs Status, CheckPermission and Submit.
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

// ServeCheckCommand registers the handler of the RPC CheckCommand. The function checkServers runs the checks that
// n.Submit makes against the running servers.
func ServeCheckCommand(r *rpc.Router, n Node, checkServers func(context.Context, fsm.Command) error) {
	CheckCommand.Handle(r, func(ctx context.Context, req fsm.Envelope) (rpc.None, error) {
		cmd, err := decodeCommand(req)
		if err == nil {
			err = validateCommand(ctx, n, cmd)
		}
		if err == nil {
			err = checkServers(ctx, cmd)
		}
		return rpc.None{}, err
	})
}

// validateCommand checks an operator's Raft command against the node's state.
func validateCommand(ctx context.Context, src Node, cmd fsm.Command) error {
	switch c := cmd.(type) {
	case fsm.ConfigChange:
		for _, part := range fsm.Parts(c) {
			if err := validateCommand(ctx, src, part); err != nil {
				return err
			}
		}
	case fsm.SettingsPut:
		if c.Base == nil {
			return rpc.Refusef("the request to change settings does not specify the revision that it is based on, " +
				"which is needed to detect concurrent changes")
		}
	case fsm.GroupSet:
		return CheckEnoughStandbys(src.Status(ctx).State, c)
	case fsm.RestoreMove:
		if c.Done || c.Failed.IsZero() {
			return rpc.Refusef("a user can abort a restore, but cannot advance or complete it")
		}
	}
	return nil
}

// CheckAndSubmit validates an operator's Raft command and then submits it. A command that fails the validation gives an
// error. A command that the state machine refuses gives a Result that is not OK.
func CheckAndSubmit(ctx context.Context, src Node, cmd fsm.Command) (res fsm.Result, err error) {
	if err = validateCommand(ctx, src, cmd); err != nil {
		return res, err
	}
	return src.Submit(ctx, cmd)
}

// CheckEnoughStandbys returns an error if the new settings would enforce strict synchronous replication in a group with
// too few standbys. No commit would then ever be acknowledged. Standbys that are currently down count as available.
func CheckEnoughStandbys(s *fsm.State, c fsm.GroupSet) error {
	if s == nil || c.Values["mode"]+c.Values["strict"]+c.Values["synchronous_node_count"] == "" {
		return nil
	}
	g, known := s.Groups[c.Group]
	if isValid := c.SetValues(&g) == nil; !known || !isValid || !g.IsStrict() {
		return nil
	}
	standbys := len(s.SyncCandidates(g.ID, g.Lease.Holder))
	if standbys >= g.RequiredStandbys() {
		return nil
	}
	return rpc.RefuseWithHint(
		fmt.Sprintf("%s has too few standbys that can acknowledge a commit: it has %d, and each commit would wait "+
			"for %d", s.Label(g.ID), standbys, g.RequiredStandbys()),
		"add standbys first, or choose a smaller synchronous_node_count")
}
