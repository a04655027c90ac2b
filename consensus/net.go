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
	"matriarch/transport"
)

// errStalled is what a leader with a hung disk gets instead of an answer.
var errStalled = errors.New("not sent: this node's Raft log write hangs, so another node must lead")

// network is Raft's transport. It embeds the library's by its concrete type: by the interface, pre-vote would be lost silently.
type network struct {
	*raft.NetworkTransport
	busy     *busy
	patience time.Duration // with a log write of our own
	contacts *contacts
	ctx      context.Context                            // of the node
	idle     time.Duration                              // how often a node without a vote hears from a leader that has no news; 0: as often as a voter
	votes    atomic.Pointer[map[raft.ServerID]struct{}] // who has one; nil: not known yet
	lines    sync.Map                                   // by raft.ServerID, a channel that is full while a message to that node is under way
	news     signal                                     // fires when there is something that all should know, and when votes change

	admitted chan raft.RPC // the incoming messages that logCheck has let through; nil: all
}

// Consumer implements raft.Transport.
func (t *network) Consumer() <-chan raft.RPC {
	if t.admitted == nil {
		return t.NetworkTransport.Consumer()
	}
	return t.admitted
}

// SetHeartbeatHandler does nothing, so that heartbeats take Raft's main goroutine like everything else: the library's short cut
// changes state and term beside it (hashicorp/raft#695).
func (*network) SetHeartbeatHandler(func(raft.RPC)) {}

// EncodePeer implements raft.Transport: a node's address, as far as Raft is concerned, is its UUID. A vote is remembered by it.
func (*network) EncodePeer(id raft.ServerID, _ raft.ServerAddress) []byte { return []byte(id) }

// AppendEntries implements raft.Transport. Heartbeats of the library do not wait for the leader's own disk: with a hung one it
// would lead for ever and commit nothing, so it falls silent.
func (t *network) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.busy.longer(t.patience) {
		return errStalled
	}
	if t.idle > 0 && t.needless(id, req) {
		*resp = raft.AppendEntriesResponse{RPCHeader: resp.RPCHeader, Term: req.Term, Success: true}
		return nil
	}
	if !t.hasVote(id) { // heartbeats and entries share one connection
		defer t.occupy(id)()
	}
	err := t.NetworkTransport.AppendEntries(id, target, req, resp)
	if err == nil {
		t.contacts.answered(id, req, resp)
	}
	return err
}

// occupy waits until no other message to the node is under way.
func (t *network) occupy(id raft.ServerID) (free func()) {
	v, _ := t.lines.LoadOrStore(id, make(chan struct{}, 1))
	line := v.(chan struct{})
	line <- struct{}{}
	return func() { <-line }
}

// AppendEntriesPipeline implements raft.Transport: none, at a few entries a second it gains nothing.
func (*network) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// streams is the library's view of the network: a listener, and connections to nodes by UUID. Closing it closes all of them.
type streams struct {
	ctx  context.Context // ends dialing
	ln   net.Listener
	kind transport.Kind
	self fsm.NodeID
	book *book
	// slack is added to the timeouts of connections to a node; nil: none.
	slack func(raft.ServerID) time.Duration

	mu     sync.Mutex
	open   map[*tracked]struct{}
	closed bool
}

func newStreams(ctx context.Context, ln net.Listener, kind transport.Kind, self fsm.NodeID, b *book) *streams {
	return &streams{ctx: ctx, ln: ln, kind: kind, self: self, book: b, open: map[*tracked]struct{}{}}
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
	ctx, cancel := context.WithTimeout(s.ctx, timeout+s.extra(raft.ServerID(to)))
	defer cancel()
	c, err := s.book.dial(ctx, s.kind, fsm.NodeID(to))
	if err != nil {
		return nil, fmt.Errorf("reach node %s: %w", to, err)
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
		_ = c.Conn.Close() // nothing is owed to the other side
	}
	return s.ln.Close()
}

// Addr implements net.Listener.
func (s *streams) Addr() net.Addr { return nodeAddr(s.self) }

func (s *streams) extra(to raft.ServerID) time.Duration {
	if s.slack == nil || to == "" {
		return 0
	}
	return s.slack(to)
}

func (s *streams) track(c net.Conn, to raft.ServerID) (net.Conn, error) {
	t := &tracked{Conn: c, of: s, to: to}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		_ = c.Close() // as above
		return nil, net.ErrClosed
	}
	s.open[t] = struct{}{}
	return t, nil
}

type tracked struct {
	net.Conn
	of *streams
	to raft.ServerID // empty if the other side dialed
}

func (t *tracked) SetDeadline(at time.Time) error {
	if !at.IsZero() {
		at = at.Add(t.of.extra(t.to))
	}
	return t.Conn.SetDeadline(at)
}

func (t *tracked) Close() error {
	t.of.mu.Lock()
	delete(t.of.open, t)
	t.of.mu.Unlock()
	return t.Conn.Close()
}

// nodeAddr is a node's UUID as an address.
type nodeAddr fsm.NodeID

func (nodeAddr) Network() string  { return "matriarch" }
func (a nodeAddr) String() string { return string(a) }
