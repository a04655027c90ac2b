package authz

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// stateReadTimeout is how long a user's RPC that changes something may wait for a Raft leader. Without a leader, no
// node knows whether the user still has access. The client's own timeout is 5 seconds.
const stateReadTimeout = 3 * time.Second

// findUser returns the user to whom the key belongs. It returns an error if there is no such user, or if the user's
// access has expired.
func findUser(s *fsm.State, key string) (fsm.User, error) {
	u, known := s.UserOf(key)
	switch {
	case !known:
		return u, noAccess("no user has this key: the user was removed, or has logged in on another machine; " +
			"create a new login token with 'matriarch user add' on a node")
	case !u.Expires.IsZero() && time.Now().After(u.Expires):
		return u, noAccess("the access of user %s expired at %s: renew it with 'matriarch user add' on a node",
			u.Name, u.Expires.Format(time.RFC3339))
	}
	return u, nil
}

func noAccess(format string, args ...any) error {
	return &transport.Error{Code: transport.CodeNoAccess, Message: fmt.Sprintf(format, args...)}
}

// relay checks a user's RPC against the permission table, forwards it, and adds it to the audit trail.
func (g *Guard) relay(
	ctx context.Context, from transport.Peer, to, call string, body json.RawMessage,
) (json.RawMessage, error) {
	// This node's own address needs no name resolution.
	dest := fsm.Node{
		ID: g.Env.Self.NodeID, Peer: cmp.Or(config.LocalDialAddress(g.Env.Config.Listen), g.Env.Config.Advertise),
	}
	if other, known := g.Env.State().Nodes[fsm.NodeID(to)]; known && other.ID != dest.ID {
		dest = other
	} else if !known && to != "" {
		return nil, rpc.Refusef("the requested node is not a member of this cluster")
	}
	u, rule, err := g.authorizeUser(ctx, from.Key, dest.ID, call, &body)
	if err != nil {
		describeCall(g.Env.CommittedState(), from, call, body).LogDenial(g.Env.Log, &g.denials)
		return nil, err
	}
	forward := func() (json.RawMessage, error) { return g.forward(ctx, u, rule, dest, call, body) }
	return runAudited(g, from, call, body, rule, forward)
}

// forward sends a user's RPC to dest under this node's identity, and removes from the answer what the user may not see.
func (g *Guard) forward(
	ctx context.Context, u fsm.User, rule rpc.Rule, dest fsm.Node, call string, body json.RawMessage,
) (answer json.RawMessage, err error) {
	if rule.Audit != "" {
		entry := fsm.RecordRequest{What: rule.Audit, Subject: rule.AuditSubject, By: fsm.UserAuthor(u.Name)}
		if rule.AuditNamesNode {
			entry.Node = dest.ID
		}
		if _, err := g.Env.Consensus.Submit(ctx, entry); err != nil {
			return nil, fmt.Errorf("nothing was done: could not record the request in the history: %w", err)
		}
	}
	method := rpc.Lookup(call) // The call is declared, because a rule has allowed it.
	if method.SetAuthor != nil {
		body, err = method.SetAuthor(u.Name, body)
		if err != nil {
			return nil, err
		}
	}
	// The call gets a new connection, because the last step of a CA rotation closes older ones.
	client := rpc.Client{Client: transport.NewClient(g.Env.Dialer)}
	defer client.Close()
	if err := client.Send(ctx, dest, method, body, &answer); errors.Is(err, transport.ErrArbiter) {
		return nil, rpc.Refusef("%v", err)
	} else if err != nil {
		return nil, err
	}
	return RedactAnswer(rpc.CallerWithRole(u.Role), call, answer)
}

// authorizeUser returns the user to whom the key belongs, and the permission rule that allows the call. It may
// replace the body; see checkOperatorCall.
//
// A call that is open to the read-only role viewer is checked against this node's copy of the cluster state. Any other
// call is checked against the latest committed state, because a partitioned node may not know that the user was removed
// or given a lower role. Reading the latest state appends an entry to the Raft log. To keep viewers from causing such
// entries, their forbidden calls are refused before that read.
func (g *Guard) authorizeUser(
	ctx context.Context, key string, to fsm.NodeID, call string, body *json.RawMessage,
) (u fsm.User, rule rpc.Rule, err error) {
	r := rpc.Request{Caller: rpc.Viewer, To: to, State: g.Env.CommittedState()}
	if _, err := CheckCall(r, call, *body); err != nil && !g.isViewerOrUnknown(key) {
		ctx, cancel := context.WithTimeout(ctx, stateReadTimeout)
		defer cancel()
		r.State, err = g.Env.Consensus.Read(ctx)
		if err != nil {
			return u, rule, rpc.Refusef("nothing was done: node %s cannot reach a Raft leader, so it refuses "+
				"changes by remote users (%v);"+
				"\nHINT: connect to another node, or run the command on a node", g.Env.Self.Name, err)
		}
	}
	u, err = findUser(r.State, key)
	if err != nil {
		return u, rule, err
	}
	r.Caller = rpc.CallerWithRole(u.Role)
	if r.Caller == rpc.Operator {
		rule, err = checkOperatorCall(r, call, body)
	} else {
		rule, err = CheckCall(r, call, *body)
	}
	return u, rule, err
}
