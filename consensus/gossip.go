package consensus

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/transport"
)

const (
	gossipTimeout       = 2 * time.Second
	probeEvery          = 5 * time.Second // long, because a probe may need a new connection
	probeTimeout        = 500 * time.Millisecond
	joinEvery           = 10 * time.Second
	joinEveryWhileAlone = 2 * time.Second // while no other node has been found
	joinAtOnce          = 3               // the most nodes that one join attempt contacts
	maxGossipNodes      = 50              // a node that starts in a larger cluster does not gossip
	packetQueue         = 64              // packets waiting for one peer; more are dropped, as by UDP
	maxPacket           = 8192            // bytes
	gossipPort          = 1               // a placeholder: memberlist requires a port number
)

// The first byte of a gossip connection says what the connection carries.
const (
	kindPackets = 'P' // length-prefixed packets, one way
	kindStream  = 'S' // memberlist's own protocol
)

// gossip distributes the nodes' addresses. It runs on the peer port over mutual TLS, and replaces memberlist's UDP with
// packets on one cached connection for each peer. Memberlist requires IP addresses, so it gets a digest of the UUID,
// and all traffic is addressed by name.
//
// Each node probes all others in turn. In a large cluster every probe needs a new connection, which would dominate a
// node's cost. A node that starts in a large cluster therefore does not gossip. It relies on the addresses in the
// replicated state, which a node updates when it moves.
type gossip struct {
	n    *Node
	net  *gossipNet
	list *memberlist.Memberlist // nil in a large cluster
}

// nodeMeta is the metadata that a node advertises.
type nodeMeta struct {
	ID   fsm.NodeID `json:"id"`
	Addr string     `json:"addr"`
}

func (n *Node) startGossip(ctx context.Context) (*gossip, error) {
	if len(n.book.peers()) >= maxGossipNodes {
		// Closing the listener makes gossip connections from other nodes fail immediately.
		return &gossip{n: n}, n.cfg.Mux.Listener(transport.KindGossip).Close()
	}
	ln := newStreams(ctx, n.cfg.Mux.Listener(transport.KindGossip), transport.KindGossip, n.cfg.ID, n.book)
	g := &gossip{n: n, net: newGossipNet(ctx, ln)}
	c := memberlist.DefaultLANConfig()
	c.Name = string(n.cfg.ID)
	c.Transport = g.net
	c.Label = n.cfg.Dialer.Identity.Self().ClusterID
	c.BindPort, c.AdvertisePort = gossipPort, gossipPort
	c.TCPTimeout = gossipTimeout
	c.ProbeInterval = probeEvery
	c.ProbeTimeout = probeTimeout
	c.AwarenessMaxMultiplier = 1 // no probe takes longer than probeEvery
	c.GossipInterval, c.PushPullInterval = time.Second, time.Minute
	c.DisableTcpPings = true
	c.RequireNodeNames = true
	c.EnableCompression = false
	c.DNSConfigPath = ""
	c.Delegate, c.Events = g, g
	c.Logger = log.New(memberlistLog{newLibraryLogger(n.cfg.Log, "memberlist", n.machine.State)}, "", 0)
	var err error
	g.list, err = memberlist.Create(c)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not start gossip: %w", err), g.net.Shutdown())
	}
	return g, nil
}

// run periodically tries to reach the cluster members that gossip has not found. It stops gossip when ctx ends, and
// does nothing if g is nil.
func (g *gossip) run(ctx context.Context) error {
	if g == nil {
		return nil
	}
	for g.list == nil && ctx.Err() == nil {
		if g.n.leader() == "" {
			g.n.identifyContacts(ctx)
		}
		poll.Sleep(ctx, joinEvery)
	}
	if g.list == nil {
		return nil
	}
	for ctx.Err() == nil {
		known := map[string]bool{}
		for _, m := range g.list.Members() {
			known[m.Name] = true
		}
		var missing []string
		for _, id := range g.n.book.peers() {
			if !known[string(id)] {
				missing = append(missing, string(id)+"/"+pseudoAddr(id))
			}
		}
		if len(missing) > 0 {
			g.n.identifyContacts(ctx)
		}
		rand.Shuffle(len(missing), func(i, j int) { missing[i], missing[j] = missing[j], missing[i] })
		if _, err := g.list.Join(missing[:min(len(missing), joinAtOnce)]); err != nil {
			g.n.cfg.Log.Debug("could not reach any new node through gossip", "error", err)
		}
		wait := joinEvery
		if len(g.list.Members()) == 1 {
			wait = joinEveryWhileAlone
		}
		poll.Sleep(ctx, wait)
	}
	if err := g.list.Shutdown(); err != nil {
		return fmt.Errorf("could not stop gossip: %w", err)
	}
	return nil
}

// identifyContacts connects to each address in Config.Contacts and records which node answers there. Nodes can thus
// find each other after all addresses have changed.
func (n *Node) identifyContacts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, addr := range n.cfg.Contacts {
		all.Go(func() {
			if err := n.book.identify(ctx, addr); err != nil {
				n.cfg.Log.Debug("could not identify a node at a configured peer address", "address", addr, "error", err)
			}
		})
	}
	all.Wait()
}

// NodeMeta implements memberlist.Delegate.
func (g *gossip) NodeMeta(limit int) []byte {
	b, err := json.Marshal(nodeMeta{g.n.cfg.ID, g.n.cfg.Advertise})
	if err != nil || len(b) > limit {
		return nil // An address that is too long is still in the replicated state.
	}
	return b
}

// NotifyMsg implements memberlist.Delegate.
func (*gossip) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (*gossip) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (*gossip) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (*gossip) MergeRemoteState([]byte, bool) {}

// NotifyJoin implements memberlist.EventDelegate.
func (g *gossip) NotifyJoin(m *memberlist.Node) { g.NotifyUpdate(m) }

// NotifyUpdate implements memberlist.EventDelegate.
func (g *gossip) NotifyUpdate(m *memberlist.Node) {
	var info nodeMeta
	if json.Unmarshal(m.Meta, &info) == nil && info.ID == fsm.NodeID(m.Name) && info.ID != g.n.cfg.ID {
		g.n.book.setGossipAddr(info.ID, info.Addr)
	}
}

// NotifyLeave implements memberlist.EventDelegate.
func (g *gossip) NotifyLeave(m *memberlist.Node) {
	g.n.book.setGossipAddr(fsm.NodeID(m.Name), "")
}

// pseudoIP derives a placeholder IPv6 address from a node ID, because memberlist requires an IP address for each node.
func pseudoIP(id fsm.NodeID) net.IP {
	sum := sha256.Sum256([]byte(id))
	ip := net.IP(sum[:net.IPv6len])
	ip[0] = 0xfd // a unique local address
	return ip
}

func pseudoAddr(id fsm.NodeID) string {
	return net.JoinHostPort(pseudoIP(id).String(), fmt.Sprint(gossipPort))
}

// memberlistLog logs memberlist's lines at debug level.
type memberlistLog struct{ to *libraryLogger }

// Write implements io.Writer.
func (l memberlistLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	text = strings.TrimSpace(strings.TrimPrefix(text[strings.Index(text, "]")+1:], " memberlist:"))
	l.to.Debug(text)
	return len(line), nil
}

// gossipNet implements memberlist.NodeAwareTransport.
type gossipNet struct {
	ctx    context.Context
	ln     *streams
	in     chan *memberlist.Packet
	conns  chan net.Conn
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu      sync.Mutex
	senders map[fsm.NodeID]chan []byte
}

func newGossipNet(ctx context.Context, ln *streams) *gossipNet {
	ctx, cancel := context.WithCancel(ctx)
	t := &gossipNet{
		ctx: ctx, cancel: cancel, ln: ln, in: make(chan *memberlist.Packet), conns: make(chan net.Conn),
		senders: map[fsm.NodeID]chan []byte{},
	}
	t.wg.Go(t.accept)
	return t
}

func (t *gossipNet) accept() {
	for {
		c, err := t.ln.Accept()
		if err != nil {
			return // Accept fails only when the listener is closed.
		}
		t.wg.Go(func() { t.receive(c) })
	}
}

// receive serves an incoming gossip connection. Depending on the first byte, it hands the connection to memberlist as a
// stream, or reads packets until the connection ends.
func (t *gossipNet) receive(c net.Conn) {
	var kind [1]byte
	_ = c.SetReadDeadline(time.Now().Add(gossipTimeout)) // fails on a dead connection only
	if _, err := io.ReadFull(c, kind[:]); err != nil || (kind[0] != kindPackets && kind[0] != kindStream) {
		_ = c.Close()
		return
	}
	_ = c.SetReadDeadline(time.Time{}) // as above
	if kind[0] == kindStream {
		select {
		case t.conns <- c:
		case <-t.ctx.Done():
			_ = c.Close()
		}
		return
	}
	defer c.Close()
	for r := bufio.NewReader(c); ; {
		var size [2]byte
		if _, err := io.ReadFull(r, size[:]); err != nil {
			return
		}
		buf := make([]byte, binary.BigEndian.Uint16(size[:]))
		if _, err := io.ReadFull(r, buf); err != nil {
			return
		}
		select {
		case t.in <- &memberlist.Packet{Buf: buf, From: c.RemoteAddr(), Timestamp: time.Now()}:
		case <-t.ctx.Done():
			return
		}
	}
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (t *gossipNet) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return pseudoIP(t.ln.self), gossipPort, nil
}

// PacketCh implements memberlist.Transport.
func (t *gossipNet) PacketCh() <-chan *memberlist.Packet { return t.in }

// StreamCh implements memberlist.Transport.
func (t *gossipNet) StreamCh() <-chan net.Conn { return t.conns }

// WriteTo implements memberlist.Transport. It always fails, because gossip addresses nodes by name and not by IP
// address.
func (t *gossipNet) WriteTo([]byte, string) (time.Time, error) { return time.Time{}, errUnnamed }

// DialTimeout implements memberlist.Transport.
func (t *gossipNet) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errUnnamed }

var errUnnamed = errors.New("internal error: gossip addresses nodes by name only")

// WriteToAddress implements memberlist.NodeAwareTransport. It never blocks, and drops the packet if the queue is full.
func (t *gossipNet) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	if a.Name == "" {
		return time.Time{}, errUnnamed
	}
	if len(b) > maxPacket {
		return time.Time{}, fmt.Errorf("gossip packet is too large: %d bytes, the maximum is %d", len(b), maxPacket)
	}
	id := fsm.NodeID(a.Name)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return time.Time{}, t.ctx.Err()
	}
	q, ok := t.senders[id]
	if !ok {
		q = make(chan []byte, packetQueue)
		t.senders[id] = q
		t.wg.Go(func() { t.send(id, q) })
	}
	select {
	case q <- slices.Clone(b):
	default:
	}
	return time.Now(), nil
}

// send writes the packets in the queue q to one peer. It returns when a write fails or the queue has been idle for a
// minute. The next packet for the peer starts a new goroutine.
func (t *gossipNet) send(id fsm.NodeID, q chan []byte) {
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.senders, id)
	}()
	c, err := t.dial(id, kindPackets, gossipTimeout)
	if err != nil {
		return
	}
	defer c.Close()
	for {
		select {
		case b := <-q:
			_ = c.SetWriteDeadline(time.Now().Add(gossipTimeout)) // fails on a dead connection only
			if _, err := c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)); err != nil {
				return
			}
		case <-time.After(time.Minute):
			return
		case <-t.ctx.Done():
			return
		}
	}
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *gossipNet) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if a.Name == "" {
		return nil, errUnnamed
	}
	return t.dial(fsm.NodeID(a.Name), kindStream, timeout)
}

func (t *gossipNet) dial(id fsm.NodeID, kind byte, timeout time.Duration) (net.Conn, error) {
	c, err := t.ln.Dial(raft.ServerAddress(id), timeout)
	if err != nil {
		return nil, err
	}
	_ = c.SetWriteDeadline(time.Now().Add(timeout)) // fails on a dead connection only
	if _, err := c.Write([]byte{kind}); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	_ = c.SetWriteDeadline(time.Time{}) // as above
	return c, nil
}

// Shutdown implements memberlist.Transport.
func (t *gossipNet) Shutdown() error {
	t.mu.Lock()
	t.cancel()
	t.mu.Unlock()
	err := t.ln.Close()
	t.wg.Wait()
	return err
}
