package consensus

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/transport"
)

// errStalled is returned instead of sending AppendEntries while the leader's own Raft log is stalled.
var errStalled = errors.New("message was not sent: this node is stalled in writing or applying its Raft log, " +
	"so another node must become the Raft leader")

// errLeadershipEnded is returned instead of sending a heartbeat that was delayed beyond the end of the leadership.
var errLeadershipEnded = errors.New("heartbeat was not sent: this node is no longer the Raft leader")

// pooledConnections is the number of idle Raft connections that are kept for each peer.
const pooledConnections = 2

// resendInterval is the time between two attempts to send log entries to an unreachable voter.
const resendInterval = 250 * time.Millisecond

// network is Raft's transport. It embeds the concrete type NetworkTransport instead of the interface raft.Transport.
// The interface has no pre-vote method, so embedding it would silently disable pre-vote.
type network struct {
	*raft.NetworkTransport
	isStalled     func() bool // see Node.isLogStalled
	contacts      *contacts
	messages      messageTracker
	ctx           context.Context                            // ends when the node stops
	idleInterval  time.Duration                              // between messages to a non-voter; 0 disables throttling
	voters        atomic.Pointer[map[raft.ServerID]struct{}] // nil if not known yet
	votersMu      sync.Mutex                                 // guards isAddingVoter and refreshes of voters
	isAddingVoter bool                                       // voters must stay nil until the change has ended
	sendLocks     sync.Map                                   // by raft.ServerID: a channel used as a mutex
	transferTerms sync.Map                                   // by raft.ServerID: the term of the last transfer to it
	voterAccepted poll.Broadcast                             // fires when a voter has accepted a message
	wakeAll       poll.Broadcast                             // ends the delay of all messages to non-voters

	admitted chan raft.RPC // incoming messages after filterMessages; nil if nothing is filtered
}

// setAddingVoter marks the start or the end of a change that adds a voter. No peer is throttled meanwhile, because the
// leader would lose its leadership if it throttled the new voter.
func (t *network) setAddingVoter(isAdding bool) {
	t.votersMu.Lock()
	defer t.votersMu.Unlock()
	t.isAddingVoter = isAdding
	t.voters.Store(nil)
	t.wakeAll.Notify()
}

// Consumer implements raft.Transport.
func (t *network) Consumer() <-chan raft.RPC {
	if t.admitted == nil {
		return t.NetworkTransport.Consumer()
	}
	return t.admitted
}

// SetHeartbeatHandler ignores the library's fast path for heartbeats, which changes the state and the term concurrently
// with Raft's main goroutine (hashicorp/raft#695). Node.handleHeartbeat takes its place.
func (*network) SetHeartbeatHandler(func(raft.RPC)) {}

// EncodePeer implements raft.Transport. It returns the node's UUID, which serves as the node's Raft address. Raft
// stores its votes under this value.
func (*network) EncodePeer(id raft.ServerID, _ raft.ServerAddress) []byte { return []byte(id) }

// AppendEntries implements raft.Transport. It sends nothing while the local Raft log is stalled, so that the
// followers elect another leader. The library's heartbeats do not depend on the disk, so a leader with a hung disk
// would otherwise remain leader without ever committing.
func (t *network) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(req) && t.hasVote(id) {
		if err := t.messages.awaitTurn(t.ctx, id, req.Term); err != nil {
			return err
		}
	}
	if t.isStalled() {
		return errStalled
	}
	if t.idleInterval > 0 && t.throttle(id, req) {
		*resp = raft.AppendEntriesResponse{RPCHeader: resp.RPCHeader, Term: req.Term, Success: true}
		return nil
	}
	if !t.hasVote(id) { // heartbeats and entries share one connection
		defer t.lockSend(id)()
	}
	sentAt := time.Now()
	err := t.NetworkTransport.AppendEntries(id, target, req, resp)
	// After an error, the library would back off for up to 10 s, and a commit may depend on a voter that has returned.
	for attempts := 1; err != nil && t.mayResend(id, req); attempts++ {
		// The first errors may only mean that the pooled connections to a restarted voter are broken.
		if attempts > pooledConnections && !poll.Sleep(t.ctx, resendInterval) {
			break
		}
		err = t.NetworkTransport.AppendEntries(id, target, req, resp)
	}
	if err != nil {
		return err
	}
	t.contacts.recordAnswer(id, req, resp)
	if resp.Success {
		t.messages.recordAccepted(id, req.Term, sentAt)
		if t.hasVote(id) {
			t.voterAccepted.Notify()
		}
	}
	return nil
}

// mayResend reports whether the transport sends a failed message again, instead of returning the error to the library.
// The target of a leadership transfer is excluded, because the library accepts no commands while a transfer waits for
// the goroutine that sends this message.
func (t *network) mayResend(id raft.ServerID, req *raft.AppendEntriesRequest) bool {
	transferTerm, _ := t.transferTerms.Load(id)
	return !isHeartbeat(req) && t.hasVote(id) && transferTerm != req.Term && t.messages.leadsIn(req.Term) &&
		!t.isStalled()
}

// lockSend waits until no other message to the node is in flight. The caller must call unlock after sending its own
// message.
func (t *network) lockSend(id raft.ServerID) (unlock func()) {
	v, _ := t.sendLocks.LoadOrStore(id, make(chan struct{}, 1))
	lock := v.(chan struct{})
	lock <- struct{}{}
	return func() { <-lock }
}

// AppendEntriesPipeline implements raft.Transport. Pipelining is disabled: it gains nothing at a few entries a second.
func (*network) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// streams implements raft.StreamLayer with connections that address nodes by UUID. Closing it closes all connections.
type streams struct {
	ctx  context.Context // cancels dials in progress
	ln   net.Listener
	kind transport.Kind
	self fsm.NodeID
	book *addressBook
	// extraTimeout, if not nil, returns a duration that is added to the timeouts of connections to the given node.
	extraTimeout func(raft.ServerID) time.Duration

	mu     sync.Mutex
	open   map[*trackedConn]struct{}
	closed bool
}

func newStreams(ctx context.Context, ln net.Listener, kind transport.Kind, self fsm.NodeID, b *addressBook) *streams {
	return &streams{ctx: ctx, ln: ln, kind: kind, self: self, book: b, open: map[*trackedConn]struct{}{}}
}

// Accept implements net.Listener.
func (s *streams) Accept() (net.Conn, error) {
	c, err := s.ln.Accept()
	if err != nil {
		return nil, err
	}
	return s.track(c, "")
}

// Dial implements raft.StreamLayer.
func (s *streams) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.ctx, timeout+s.extraTimeoutFor(raft.ServerID(to)))
	defer cancel()
	c, err := s.book.dial(ctx, s.kind, fsm.NodeID(to))
	if err != nil {
		return nil, fmt.Errorf("could not reach node %s: %w", to, err)
	}
	return s.track(c, raft.ServerID(to))
}

// Close implements net.Listener.
func (s *streams) Close() error {
	s.mu.Lock()
	s.closed = true
	open := s.open
	s.open = nil
	s.mu.Unlock()
	for c := range open {
		_ = c.Conn.Close() // The peer needs no orderly shutdown.
	}
	return s.ln.Close()
}

// Addr implements net.Listener.
func (s *streams) Addr() net.Addr { return nodeAddr(s.self) }

func (s *streams) extraTimeoutFor(to raft.ServerID) time.Duration {
	if s.extraTimeout == nil || to == "" {
		return 0
	}
	return s.extraTimeout(to)
}

func (s *streams) track(c net.Conn, to raft.ServerID) (net.Conn, error) {
	t := &trackedConn{Conn: c, owner: s, to: to}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		_ = c.Close() // The peer needs no orderly shutdown.
		return nil, net.ErrClosed
	}
	s.open[t] = struct{}{}
	return t, nil
}

type trackedConn struct {
	net.Conn
	owner *streams
	to    raft.ServerID // empty if the other side dialed
}

func (t *trackedConn) SetDeadline(at time.Time) error {
	if !at.IsZero() {
		at = at.Add(t.owner.extraTimeoutFor(t.to))
	}
	return t.Conn.SetDeadline(at)
}

func (t *trackedConn) Close() error {
	t.owner.mu.Lock()
	delete(t.owner.open, t)
	t.owner.mu.Unlock()
	return t.Conn.Close()
}

// nodeAddr is a net.Addr that consists of a node's UUID.
type nodeAddr fsm.NodeID

func (nodeAddr) Network() string  { return "matriarch" }
func (a nodeAddr) String() string { return string(a) }
