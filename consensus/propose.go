package consensus

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	mrand "math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// These are the errors of proposals and reads. A command that the state machine refuses is not an error: see
// fsm.Result.
var (
	// ErrNoLeader means that no leader was found in time. The command was not applied.
	ErrNoLeader = message.Errorf("no Raft leader:" +
		"\nDETAIL: a majority of the Raft voters must be running and able to reach each other;" +
		"\nHINT: see 'matriarch runbook lost-majority'")
	// ErrUnknownOutcome means that the command may have been applied, or may still be.
	ErrUnknownOutcome = message.Errorf("outcome unknown:\nDETAIL: the change may have been applied;" +
		"\nHINT: check 'matriarch status' before you retry; without a Raft leader, see " +
		"'matriarch runbook lost-majority'")
	// errNotLeading means that the command was not applied, and that another node may be the leader.
	errNotLeading = errors.New("this node is not the Raft leader")
)

const (
	attemptTimeout = 3 * time.Second // for one try through one node, unless commits are slow
	firstWait      = 20 * time.Millisecond
	longestWait    = 250 * time.Millisecond
	codeUnknown    = "unknown_outcome"
)

// Submit proposes a command from any node, and returns the command's result. It retries until ctx ends. All attempts
// share one request ID, so the command is applied at most once. The error is ErrNoLeader, ErrUnknownOutcome, or the
// leader's refusal of a request that is not allowed.
func (n *Node) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if err := n.awaitMigration(ctx); err != nil {
		return fsm.Result{}, fmt.Errorf("could not change the cluster state: %w", err)
	}
	return n.SubmitMigration(ctx, c)
}

// awaitMigration waits while the cluster needs a migration. Until then, an old program may apply the log, and would
// drop the fields that it does not know.
func (n *Node) awaitMigration(ctx context.Context) error {
	for s := n.State(); s.NeedsMigration(); {
		var err error
		s, err = n.Wait(ctx, s.Index+1)
		if err != nil {
			return fmt.Errorf("%w (the cluster state of an older release is not migrated yet)", ErrNoLeader)
		}
	}
	return nil
}

// SubmitMigration is like Submit, but does not wait for the cluster's migration. Every release must read the command in
// the same way, or stop at it.
func (n *Node) SubmitMigration(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	data, err := n.encodeProposal(c, rand.Text())
	if newer, ok := errors.AsType[*fsm.ProtocolError](err); ok {
		return newer.Refusal(), nil
	}
	if err != nil {
		return fsm.Result{}, err
	}
	var res fsm.Result
	err = n.retry(ctx, func(ctx context.Context) (err error) {
		res, err = n.proposeOnce(ctx, data)
		return err
	})
	if err != nil {
		return fsm.Result{}, fmt.Errorf("could not change the cluster state: %w", err)
	}
	return res, nil
}

// retry calls attempt, with backoff, until it succeeds, fails permanently, or ctx ends.
func (n *Node) retry(ctx context.Context, attempt func(context.Context) error) error {
	mayBeApplied, timeout := false, attemptTimeout
	for wait := firstWait; ; wait = min(2*wait, longestWait) {
		actx, cancel := n.untilElection(ctx, timeout)
		err := attempt(actx)
		if errors.Is(actx.Err(), context.DeadlineExceeded) { // The commit may need longer, on slow disks.
			timeout = min(2*timeout, maxWriteTime)
		}
		cancel()
		switch {
		case err == nil:
			return nil
		case errors.Is(err, ErrUnknownOutcome):
			mayBeApplied = true
		case !errors.Is(err, errNotLeading):
			return err
		}
		select {
		case <-time.After(wait/2 + mrand.N(wait)):
			continue
		case <-ctx.Done():
		}
		if errors.Is(err, ErrUnknownOutcome) {
			return err
		}
		if mayBeApplied {
			return fmt.Errorf("%w (%w)", ErrUnknownOutcome, err)
		}
		return fmt.Errorf("%w (%w)", ErrNoLeader, err)
	}
}

// untilElection returns a context for a request to the present leader. The context ends when another leader becomes
// known, or after the timeout. The caller must call cancel.
func (n *Node) untilElection(ctx context.Context, timeout time.Duration) (_ context.Context, cancel func()) {
	ctx, cancel = context.WithTimeout(ctx, timeout)
	elected := n.elected.Next()
	go func() {
		select {
		case <-elected:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

func (n *Node) proposeOnce(ctx context.Context, data []byte) (fsm.Result, error) {
	if t := n.workingTerm(); t != nil {
		a, err := t.propose(ctx, data)
		if err != nil {
			return fsm.Result{}, err
		}
		a.Index = a.State.Index
		return a.Result, nil
	}
	return askLeader(ctx, n, Propose, ProposeRequest{data})
}

// encodeProposal encodes a command in a protocol version that every node of the cluster understands. The cluster's
// protocol version never decreases, so reading it from a stale state is safe.
func (n *Node) encodeProposal(c fsm.Command, id string) ([]byte, error) {
	gate := n.State().Cluster.ActiveProtocol
	c, err := fsm.AdaptToProtocol(c, gate)
	if err != nil {
		return nil, err
	}
	data, err := fsm.Encode(c, id, time.Now())
	if err != nil {
		return nil, err
	}
	return data, checkProposal(data, gate)
}

// checkProposal returns an error if an encoded command needs a newer protocol version than clusterProtocol. It also
// refuses commands that only the leader itself may propose, such as the expiry of a lease. The safety of leases depends
// on the order of these commands in the log.
func checkProposal(data []byte, clusterProtocol int) error {
	var env fsm.Envelope
	if err := json.Unmarshal(data, &env); err != nil {
		return &transport.Error{Code: transport.CodeBadRequest, Message: "could not decode the proposed " +
			"command: " + err.Error()}
	}
	switch env.Type {
	case fsm.Expire{}.Kind(), fsm.Tick{}.Kind(), fsm.Recovered{}.Kind(), fsm.Bootstrap{}.Kind(),
		fsm.ColdStart{}.Kind():
		return &transport.Error{
			Code: transport.CodeRefused, Message: env.Type + " can be proposed only by the Raft leader itself",
		}
	case fsm.ProtocolSet{}.Kind():
		return nil
	}
	if clusterProtocol > 0 && env.V > clusterProtocol {
		return &transport.Error{
			Code:    transport.CodeRefused,
			Message: (&fsm.ProtocolError{Kind: env.Type, Required: env.V, Active: clusterProtocol}).Error(),
		}
	}
	return nil
}

// Keepalive sends one keepalive to the Raft leader. It never retries, because the caller computes its lease deadline
// from the time of this one attempt. After any error, the caller must treat the lease as not renewed. Keepalive stops
// waiting when a new leader is elected.
func (n *Node) Keepalive(ctx context.Context, k lease.Keepalive) (lease.KeepaliveAnswer, error) {
	answer, err := n.deliverKeepalive(ctx, k)
	if rf := n.raft.Load(); err == nil && rf != nil && rf.LastIndex() >= answer.Index && !n.isLogStalled() {
		n.confirmedAt.Store(new(time.Now()))
		if n.cfg.OnConfirm != nil {
			n.cfg.OnConfirm(answer)
		}
	}
	return answer, err
}

func (n *Node) deliverKeepalive(ctx context.Context, k lease.Keepalive) (lease.KeepaliveAnswer, error) {
	if t := n.workingTerm(); t != nil {
		return t.keepalive(ctx, k)
	}
	ctx, cancel := n.untilElection(ctx, maxWriteTime)
	defer cancel()
	answer, err := askLeader(ctx, n, keepaliveCall, k)
	if err == nil {
		n.store.health.recordAnswer(n.State().Index, answer.Index)
		n.requestDiskCheck(followerDiskCheckInterval)
		n.outageEndedAt.Store(new(time.Time)) // A leader answers only after it has recorded a cold start.
	} else if errors.Is(err, context.DeadlineExceeded) {
		// A node that can send but not receive would seem alive for as long as it has open connections to try.
		n.cfg.Client.Close()
	}
	return answer, err
}

// Read waits until this node's state includes everything that was committed when Read was called, and returns it.
func (n *Node) Read(ctx context.Context) (*fsm.State, error) {
	var s *fsm.State
	err := n.retry(ctx, func(ctx context.Context) error {
		if t := n.workingTerm(); t != nil {
			a, err := t.read(ctx)
			s = a.State
			return err
		}
		ans, err := askLeader(ctx, n, readCall, rpc.None{})
		if err != nil {
			return err
		}
		s, err = n.Wait(ctx, ans.Index)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("could not read the current cluster state: %w", err)
	}
	return s, nil
}

// Wait waits until this node has applied the log entry at index, and returns the state. It fails when ctx ends.
func (n *Node) Wait(ctx context.Context, index uint64) (*fsm.State, error) {
	for {
		changed := n.applied.Next()
		if s := n.State(); s.Index >= index {
			return s, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: Raft log entry %d has not reached this node: %w",
				errNotLeading, index, ctx.Err())
		}
	}
}

// askLeader sends an RPC to the Raft leader. If this node knows no leader, it asks a random peer, which may redirect
// it. A node that was removed while offline depends on this, because no leader will contact it. The random peer is
// never an arbiter: arbiters are less trusted, and a false answer could extend a lease.
func askLeader[Req, Resp any](ctx context.Context, n *Node, call *rpc.Call[Req, Resp], req Req) (resp Resp, err error) {
	id, send := n.leader(), n.cfg.Client.Call
	if id == "" || id == n.cfg.ID {
		nodes := n.State().Nodes
		peers := slices.DeleteFunc(n.book.peers(), func(id fsm.NodeID) bool { return nodes[id].IsArbiter() })
		if len(peers) == 0 || (id != "" && !n.isLogStalled()) {
			return resp, errNotLeading // This node is alone, or was elected and has not yet passed the Barrier.
		}
		id, send = peers[mrand.N(len(peers))], n.cfg.Client.CallDatabaseNode
	}
	err = n.book.call(ctx, send, id, call.Name, req, &resp)
	e, ok := errors.AsType[*transport.Error](err)
	if ok && e.Code == transport.CodeNotLeader && e.Leader != "" && e.Leader != n.cfg.Advertise {
		err = fromWire(n.cfg.Client.CallDatabaseNode(ctx, e.Leader, "", call.Name, req, &resp))
	}
	return resp, err
}

// workingTerm returns the term in which this node leads, or nil if its requests must go to another node.
func (n *Node) workingTerm() *term {
	if n.isLogStalled() {
		return nil
	}
	return n.term.Load()
}

// isLogStalled reports whether a write to the Raft log hangs, or the application of an entry does. A leader is then
// replaced, but may not learn of that.
func (n *Node) isLogStalled() bool {
	return n.store.writes.isStalledFor(n.cfg.Timing.LogWrite) || n.applies.isStalledFor(n.cfg.Timing.LogWrite)
}

// leader returns the leader that Raft knows, or "".
func (n *Node) leader() fsm.NodeID {
	rf := n.raft.Load()
	if rf == nil {
		return ""
	}
	_, id := rf.LeaderWithID()
	return fsm.NodeID(id)
}

// fromWire classifies the error of an RPC to the leader. The result wraps errNotLeading if the request had no effect
// and may be retried, and ErrUnknownOutcome if it may have been applied. A permanent refusal is returned unchanged.
func fromWire(err error) error {
	if err == nil {
		return nil
	}
	e, answered := errors.AsType[*transport.Error](err)
	op, network := errors.AsType[*net.OpError](err)
	switch {
	case network && op.Op == "dial",
		answered && e.Code == transport.CodeNotLeader, errors.Is(err, transport.ErrArbiter):
		return fmt.Errorf("%w: %w", errNotLeading, err)
	case answered && e.Code != codeUnknown && e.Code != transport.CodeTimeout:
		return err
	case answered && strings.HasPrefix(e.Message, ErrUnknownOutcome.Error()):
		return fmt.Errorf("%w%s", ErrUnknownOutcome, strings.TrimPrefix(e.Message, ErrUnknownOutcome.Error()))
	}
	return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
}
