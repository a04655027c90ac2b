package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

const (
	leaderTimeout = 2 * time.Second
	hedgeDelay    = 300 * time.Millisecond // After this delay without an answer, the next node is queried too.
)

// Client sends RPCs to the cluster's nodes. It authenticates with this host's node certificate, or with a user's key.
type Client struct {
	self  statedir.Identity
	peers []statedir.Peer // this node first
	conn  *transport.Client
	// relayAddr is the address of the node that answered last, through which a user's client sends all RPCs. It holds
	// nil in a client that uses a node certificate.
	relayAddr atomic.Pointer[string]
}

// Send makes an RPC to the given node, and decodes the answer into resp. It implements rpc.Sender. Its errors are
// worded for users of the command line.
func (c *Client) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	if to.ID == rpc.Nearest.ID {
		r, err := c.queryFirstResponder(ctx)
		if err != nil {
			return err
		}
		to = fsm.Node{ID: r.peer.ID, Name: r.st.Name, Peer: r.peer.Addr}
	}
	err := c.send(ctx, fsm.Node{ID: to.ID, Peer: c.addr(to)}, *m, req, resp)
	_, isAnswer := errors.AsType[*transport.Error](err)
	switch {
	case err != nil && m.WrapError != nil:
		return m.WrapError(to.Name, err)
	case err != nil && !isAnswer && m.NoAnswerHint != "":
		return message.Errorf("%w: the request may or may not have been carried out;\nHINT: check with %s",
			err, m.NoAnswerHint)
	}
	return err
}

// send makes one RPC to the address to.Peer. Arbiters are generally not trusted to answer, but the node on this host is
// trusted even if it is an arbiter.
func (c *Client) send(ctx context.Context, to fsm.Node, m rpc.Method, req, resp any) error {
	m.ToArbiter = m.ToArbiter || to.ID != "" && to.ID == c.self.NodeID
	return rpc.Client{Client: c.conn}.Send(ctx, to, &m, req, resp)
}

// Open returns a client that authenticates with the node certificate in cfg.StateDir. The client tries the local node
// first, then the nodes listed in the state directory and in cfg.Peers.
func Open(cfg config.Config) (*Client, error) {
	dir := statedir.Dir(cfg.StateDir)
	self, err := dir.Load()
	if err != nil {
		return nil, err
	}
	tls, err := dir.TLS()
	if err != nil {
		return nil, err
	}
	known, err := dir.Peers()
	if err != nil {
		return nil, err
	}
	peers := []statedir.Peer{
		{ID: self.NodeID, Name: self.Name, Addr: cmp.Or(config.LocalDialAddress(cfg.Listen), cfg.Advertise)},
	}
	for _, a := range cfg.Peers {
		known = append(known, statedir.Peer{Addr: a})
	}
	seen := map[string]bool{cfg.Advertise: true}
	for _, p := range known {
		if p.ID != self.NodeID && !seen[p.Addr] {
			seen[p.Addr] = true
			peers = append(peers, p)
		}
	}
	return NewClient(self, peers, transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: tls})), nil
}

// NewClient returns a client that tries the peers in the given order.
func NewClient(self statedir.Identity, peers []statedir.Peer, client *transport.Client) *Client {
	return &Client{self: self, peers: peers, conn: client}
}

// NewUserClient returns a client that authenticates with a user's key. It tries the addresses in the given order; addrs
// must not be empty. The node that answers also relays the RPCs for other nodes.
func NewUserClient(d *transport.UserDialer, addrs []string) *Client {
	c := NewClient(statedir.Identity{ClusterID: d.ClusterID}, nil, transport.NewUserClient(d))
	for _, a := range addrs {
		c.peers = append(c.peers, statedir.Peer{Addr: a})
	}
	c.relayAddr.Store(&addrs[0])
	return c
}

// addr returns the address to dial for a node. A user's client always dials the relaying node. The node on this host is
// dialled at its local address, which needs no name resolution.
func (c *Client) addr(n fsm.Node) string {
	if c.isUser() {
		return *c.relayAddr.Load()
	}
	if len(c.peers) > 0 && n.ID == c.self.NodeID && c.peers[0].ID == n.ID {
		return c.peers[0].Addr
	}
	return n.Peer
}

func (c *Client) isUser() bool { return c.relayAddr.Load() != nil }

// Self returns this host's identity. For a user, only ClusterID is set.
func (c *Client) Self() statedir.Identity { return c.self }

// Close closes the connections.
func (c *Client) Close() { c.conn.Close() }

type reply struct {
	peer statedir.Peer
	st   view.Status
	err  error
}

// Status returns the status of the first node that answers. It queries this host's node first, and one more node after
// each failure or after 300 ms without an answer. Answers from arbiters on other hosts are not accepted. Commands
// compute their changes from the status, so a compromised arbiter could otherwise influence those changes.
func (c *Client) Status(ctx context.Context) (view.Status, error) {
	r, err := c.queryFirstResponder(ctx)
	return r.st, err
}

func (c *Client) queryFirstResponder(ctx context.Context) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, Status.Timeout)
	defer cancel()
	replies := make(chan reply, len(c.peers))
	status := *rpc.Lookup(Status.Name)
	status.ToArbiter = false
	next, waiting := 0, 0
	ask := func() {
		if next == len(c.peers) {
			return
		}
		p := c.peers[next]
		next, waiting = next+1, waiting+1
		go func() {
			var st view.Status
			err := c.send(ctx, fsm.Node{ID: p.ID, Peer: p.Addr}, status, rpc.None{}, &st)
			if err == nil {
				err = checkHasState(p, st)
			}
			replies <- reply{p, st, err}
		}()
	}
	ask()
	var errs []error
	logLoss := map[string]string{}
	for waiting > 0 {
		select {
		case r := <-replies:
			waiting--
			maps.Copy(logLoss, r.st.LogLoss)
			if r.err == nil {
				if len(logLoss) > 0 {
					r.st.LogLoss = logLoss
				}
				if c.isUser() {
					c.relayAddr.Store(&r.peer.Addr)
				}
				return r, nil
			}
			errs = append(errs, r.err)
		case <-time.After(hedgeDelay):
		}
		ask()
	}
	return reply{}, c.explainNoAnswer(errs)
}

// errNoLeader means that a node has answered, but needs a Raft leader before it can show the cluster state.
var errNoLeader = errors.New("is waiting for a Raft leader")

// checkHasState returns an error that wraps errNoLeader if a node's status contains no copy of the cluster state, so
// that the caller can try another node. It accepts an empty state from a node that 'matriarch recover' has left out of
// the recovered cluster, because no other node would answer in that node's place.
func checkHasState(p statedir.Peer, st view.Status) error {
	name := cmp.Or(p.Name, p.Addr)
	switch {
	case st.State != nil && (st.State.Cluster.ID != "" || st.Superseded != nil):
		return nil
	case len(st.LogLoss) > 0:
		return fmt.Errorf("%s %w to send missing entries: %s", name, errNoLeader, st.DescribeLogLoss())
	}
	return fmt.Errorf("%s has started, and %w", name, errNoLeader)
}

// explainNoAnswer returns the error for the case that no node returned a status.
func (c *Client) explainNoAnswer(errs []error) error {
	refusals := []error{transport.ErrOtherIncarnation, transport.ErrForeignCluster, transport.ErrUntrusted}
	hint := "check that matriarch is running on this host: systemctl status matriarch"
	if c.isUser() {
		refusals = append(refusals, transport.ErrRefused, transport.ErrOtherCA)
		hint = "at least one of these nodes must be reachable from this host"
	}
	for _, err := range errs {
		_, isAnswer := errors.AsType[*transport.Error](err) // For example, this node was removed.
		if isAnswer || slices.ContainsFunc(refusals, func(target error) bool { return errors.Is(err, target) }) {
			return err // A node has answered, and the error names the cause.
		}
	}
	var tried []string
	for _, p := range c.peers {
		tried = append(tried, strings.TrimSpace(p.Name+" "+p.Addr))
	}
	for _, err := range errs {
		if errors.Is(err, errNoLeader) {
			return message.Errorf("%w:\nDETAIL: a leader needs a majority of the voters; tried %s;"+
				"\nHINT: start Matriarch on each host where it is stopped, list changed addresses under peers, or see "+
				"'matriarch runbook lost-majority'",
				err, strings.Join(tried, ", "))
		}
	}
	return message.Errorf("no node of the cluster answered:\nDETAIL: tried %s (%w);\nHINT: %s",
		strings.Join(tried, ", "), errs[0], hint)
}

// StatusOf returns the status of one node.
func (c *Client) StatusOf(ctx context.Context, n fsm.Node) (view.Status, error) {
	return Status.Send(ctx, c, n, rpc.None{})
}

// Cluster returns the Raft leader's status. If the leader does not answer or is an arbiter, Cluster returns the status
// of the first node that answers. Just after an election, Cluster waits for up to view.FirstKeepaliveWithin, so that
// healthy nodes do not appear to be down.
func (c *Client) Cluster(ctx context.Context) (view.Status, error) {
	return AwaitFirstKeepalives(ctx, c.readLeaderStatus)
}

// AwaitFirstKeepalives returns the status that read returns. It repeats the read while that status comes from a new
// Raft leader which cannot yet distinguish healthy nodes from dead ones.
func AwaitFirstKeepalives(ctx context.Context, read func(context.Context) (view.Status, error)) (view.Status, error) {
	for deadline := time.Now().Add(view.FirstKeepaliveWithin); ; {
		st, err := read(ctx)
		if err != nil || !st.AwaitsFirstKeepalives() || time.Now().After(deadline) || !poll.Sleep(ctx, poll.Interval) {
			return st, err
		}
	}
}

func (c *Client) readLeaderStatus(ctx context.Context) (view.Status, error) {
	st, err := c.Status(ctx)
	if err != nil || st.Raft.Leads || st.Superseded != nil {
		return st, err
	}
	leader, known := st.State.Nodes[st.Raft.Leader]
	if !known || leader.IsArbiter() {
		return st, nil
	}
	lctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	// A former leader that has just restarted answers with an empty state.
	leaderStatus, err := c.StatusOf(lctx, leader)
	if err == nil && checkHasState(statedir.Peer{}, leaderStatus) == nil {
		return leaderStatus, nil
	}
	return st, nil
}

// Submit sends a command to the Raft leader through the first node that answers. If the state machine refuses the
// command, the Result says so and the error is nil. After an error the outcome is unknown, so the command is never
// retried on another node.
func (c *Client) Submit(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	env, err := fsm.Wrap(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	return Submit.Send(ctx, c, rpc.Nearest, env)
}

// CheckMaySubmit returns a permission error if the caller may not submit the Raft command. It does not submit the
// command.
func CheckMaySubmit(ctx context.Context, s rpc.Sender, cmd fsm.Command) error {
	env, err := fsm.Wrap(cmd)
	if err == nil {
		_, err = CheckPermission.Send(ctx, s, rpc.Nearest, env)
	}
	return err
}

// CheckOperatorRole returns a permission error unless the caller is a database node, or has at least the operator role.
// It is for the dry run of a request that is not a Raft command, such as Reload.
func CheckOperatorRole(ctx context.Context, s rpc.Sender) error {
	// CheckPermission accepts only Raft commands. Cancelling an operation requires exactly the operator role.
	err := CheckMaySubmit(ctx, s, fsm.OperationDrop{Cancel: true})
	if refusal, ok := errors.AsType[*transport.Error](err); ok {
		refusal.Detail = "" // The detail names the cancellation, which the user has not requested.
	}
	return err
}
