package transport

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"matriarch/internal/util/audit"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
)

const (
	defaultHandshakeTimeout = 5 * time.Second
	defaultMaxHandshakes    = 2048 // high, because all nodes connect to a new Raft leader at once
	// maxJoins bounds the connections of hosts that have no certificate yet.
	maxJoins = 64
	// maxNodeHosts bounds how many IP addresses of authenticated nodes a Mux remembers.
	maxNodeHosts = 4096
	// maxHandshakeBytes bounds what a client may send before it is admitted. Nodes and users send about 2.5 kB.
	maxHandshakeBytes = 8 << 10
	// One source address may have handshakesPerSource concurrent handshakes, and handshakesPerNode more for each node
	// of the cluster, because all nodes may share an address or an IPv6 network.
	handshakesPerSource, handshakesPerNode = 128, 2
)

// ServerConfig configures which connections a node's peer port accepts. Only Identity is required.
type ServerConfig struct {
	Identity *NodeTLS
	// Log receives refused connections, at most once a minute for each host and reason. If it is nil, nothing is
	// logged.
	Log *slog.Logger
	// Allow may refuse an authenticated peer, such as a removed node, and must refuse keys that belong to no user. The
	// peer receives the error's text. If Allow is nil, all users are refused.
	Allow func(Kind, Peer) error
	// Tokens returns the hashes (pki.HashSecret) of all known join tokens, including used and expired ones. It is
	// called before a joining host learns anything, and must not block. If it is nil, no host can join here.
	Tokens func() []string
	// OnNewerIncarnation is called when a client with a node certificate of this cluster claims a higher incarnation,
	// which means that the cluster was recovered without this node. Allow has not been called for that client. The
	// function must not block, and may be nil.
	OnNewerIncarnation func(peer Peer, incarnation uint64)
	// HandshakeTimeout bounds a handshake, and how long an accepted connection waits for its listener; 0 means 5 s.
	HandshakeTimeout time.Duration
	// MaxHandshakes bounds concurrent handshakes. At the limit, a new handshake closes the oldest one of the busiest
	// address. 0 means 2048.
	MaxHandshakes int
	// ClusterSize returns the number of nodes, which raises the limit on handshakes from one address. It must not
	// block, and may be nil.
	ClusterSize func() int
}

// Mux serves a node's single TLS port, which Raft, RPC, gossip, joins and users share. It authenticates each connection
// and hands it to the listener for the connection's protocol.
type Mux struct {
	cfg        ServerConfig
	ln         net.Listener
	kinds      map[Kind]*kindListener
	logLimiter limit.LogRate
	done       chan struct{}
	wg         sync.WaitGroup

	pending limit.Conns // These connections are in their handshake.
	joins   limit.Conns

	mu     sync.Mutex
	live   map[*conn]struct{}
	closed bool
	// nodeHosts are the addresses from which a node has connected. Their handshakes are counted apart from those of
	// other clients in the same IPv6 network.
	nodeHosts map[string]bool
	deaths    map[string]time.Time // by node ID; see FindDeath
}

// Listen opens the node's peer port at addr and begins to accept connections. The caller must close the returned Mux.
func Listen(network Network, addr string, cfg ServerConfig) (*Mux, error) {
	if cfg.Identity == nil {
		return nil, errors.New("internal error: could not open peer port: no node identity was given")
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	cfg.HandshakeTimeout = cmp.Or(cfg.HandshakeTimeout, defaultHandshakeTimeout)
	cfg.MaxHandshakes = cmp.Or(cfg.MaxHandshakes, defaultMaxHandshakes)
	ln, err := network.Listen(addr)
	if err != nil {
		return nil, fmt.Errorf("could not open peer port %s (for connections from other nodes): %w", addr, err)
	}
	m := &Mux{
		cfg: cfg, ln: ln, kinds: map[Kind]*kindListener{}, done: make(chan struct{}), live: map[*conn]struct{}{},
		deaths: map[string]time.Time{},
	}
	for _, k := range Kinds() {
		m.kinds[k] = &kindListener{mux: m, conns: make(chan net.Conn), done: make(chan struct{})}
	}
	m.wg.Go(m.accept)
	return m, nil
}

// Listener returns the one listener for connections of protocol k. After that listener is closed, such connections are
// dropped.
func (m *Mux) Listener(k Kind) net.Listener { return m.kinds[k] }

// Addr returns the address on which the Mux listens.
func (m *Mux) Addr() net.Addr { return m.ln.Addr() }

// Close closes the port and all accepted connections, and waits until all handshakes have ended.
func (m *Mux) Close() error {
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		return nil
	}
	m.closed = true
	close(m.done)
	err := m.ln.Close()
	m.pending.CloseAll()
	for c := range m.live {
		c.raw.Close() // A TLS close_notify could wait for a dead peer.
	}
	m.mu.Unlock()
	m.wg.Wait()
	if err != nil {
		return fmt.Errorf("could not close peer port: %w", err)
	}
	return nil
}

// Recheck closes the open connections that would no longer be accepted, for example because the peer was removed or its
// CA is no longer trusted. Call it after such a change. It does not block.
func (m *Mux) Recheck() {
	m.mu.Lock()
	live := slices.Collect(maps.Keys(m.live))
	m.mu.Unlock()
	for _, c := range live {
		if !c.authenticated {
			continue
		}
		var err error
		if c.kind != KindUser {
			_, err = m.cfg.Identity.cur.Load().verify(c.ConnectionState())
		}
		if err == nil && m.cfg.Allow != nil {
			err = m.cfg.Allow(c.kind, c.peer)
		}
		if err != nil {
			m.warn("recheck "+c.peer.String(), "closed a connection that is no longer authorized",
				err, "kind", c.kind, "peer", c.peer.String())
			c.raw.Close()
		}
	}
}

func (m *Mux) accept() {
	const longest = time.Second
	wait := time.Duration(0)
	for {
		raw, err := m.ln.Accept()
		switch {
		case err == nil:
			wait = 0
			m.startHandshake(raw)
			continue
		case errors.Is(err, net.ErrClosed):
			return
		}
		// The error is temporary, such as a shortage of file descriptors.
		wait = min(max(2*wait, 5*time.Millisecond), longest)
		m.warn("accept", "could not accept a connection on the peer port", err)
		select {
		case <-time.After(wait):
		case <-m.done:
			return
		}
	}
}

// startHandshake starts a handshake in a goroutine of its own.
func (m *Mux) startHandshake(raw net.Conn) {
	perSource := handshakesPerSource
	if m.cfg.ClusterSize != nil {
		perSource += handshakesPerNode * m.cfg.ClusterSize()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		raw.Close()
		return
	}
	source := limit.ClientKey(raw.RemoteAddr().String())
	if host := remoteHost(raw); m.nodeHosts[host] {
		source = "node " + host
	}
	m.pending.Add(source, raw, perSource, m.cfg.MaxHandshakes)
	m.wg.Go(func() {
		c, kind, err := m.handshake(raw)
		m.pending.Remove(raw)
		if err != nil {
			if c != nil {
				c.Close()
			}
			raw.Close()
			m.logHandshakeFailure(raw, kind, err)
			return
		}
		m.deliver(c, kind)
	})
}

func remoteHost(c net.Conn) string {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	return host
}

func (m *Mux) handshake(raw net.Conn) (*conn, Kind, error) {
	if err := raw.SetDeadline(time.Now().Add(m.cfg.HandshakeTimeout)); err != nil {
		return nil, "", err
	}
	a := &admission{id: m.cfg.Identity, tokens: m.cfg.Tokens}
	watcher := &finWatcher{Conn: raw, onDeath: func() { m.recordDeath(a.peer.NodeID) }}
	budgeted := &limit.BudgetConn{Conn: watcher}
	budgeted.SetBudget(maxHandshakeBytes)
	t := tls.Server(budgeted, a.tlsConfig())
	if err := t.Handshake(); err != nil {
		if a.refusal != nil {
			err = a.refusal
		}
		return nil, a.kind, err
	}
	if other, ok := errors.AsType[*incarnationError](a.refusal); ok {
		other.notifyIfNewer(m.cfg.OnNewerIncarnation, a.peer)
		answerIncarnation(t, other.local)
		return nil, a.kind, other
	}
	c := &conn{Conn: t, raw: raw, watcher: watcher, peer: a.peer, kind: a.kind, authenticated: a.kind != KindJoin}
	if err := m.admit(c, a.kind); err != nil {
		writeRefusal(t, err.Error())
		return c, a.kind, fmt.Errorf("%s: %w", a.peer, err)
	}
	if _, err := t.Write([]byte{welcome}); err != nil {
		return c, a.kind, err
	}
	budgeted.SetBudget(math.MaxInt64)
	watcher.isRaft = a.kind == KindRaft
	return c, a.kind, raw.SetDeadline(time.Time{})
}

var (
	errTooManyJoins = message.Errorf("too many hosts are joining at once:\nHINT: try again in a minute")
	errClosing      = errors.New("node is stopping")
	errNoUsers      = errors.New("this node does not accept user connections")
)

// admit decides whether to keep a connection after its handshake. It returns an error if the peer is not allowed, too
// many hosts are joining, or the Mux is closed. Otherwise it records the connection, so that Mux.Close can close it.
func (m *Mux) admit(c *conn, k Kind) error {
	if k == KindUser && m.cfg.Allow == nil {
		return errNoUsers
	}
	if k != KindJoin && m.cfg.Allow != nil {
		if err := m.cfg.Allow(k, c.peer); err != nil {
			return err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.closed:
		return errClosing
	case k == KindJoin && !m.joins.TryAdd(limit.ClientKey(c.RemoteAddr().String()), c.raw, maxJoins):
		return errTooManyJoins
	}
	if c.peer.NodeID != "" {
		if m.nodeHosts == nil || len(m.nodeHosts) >= maxNodeHosts {
			m.nodeHosts = map[string]bool{}
		}
		m.nodeHosts[remoteHost(c)] = true
	}
	m.live[c] = struct{}{}
	c.onClose = func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.live, c)
		m.joins.Remove(c.raw)
	}
	return nil
}

// deliver hands c to the listener for protocol k, and closes c if the listener does not accept it in time. The wait
// delays no other connection.
func (m *Mux) deliver(c *conn, k Kind) {
	if k == KindWatch {
		_, _ = c.Read(make([]byte, 1)) // This waits until the connection ends.
		c.raw.Close()
		c.Close()
		return
	}
	l := m.kinds[k]
	select {
	case l.conns <- c:
		return
	case <-time.After(m.cfg.HandshakeTimeout):
		m.warn(string(k), "dropped a peer connection: no listener accepted its connection type in time", nil, "kind", k)
	case <-l.done:
	case <-m.done:
	}
	c.Close()
}

// logHandshakeFailure logs why a handshake failed, at a bounded rate.
func (m *Mux) logHandshakeFailure(c net.Conn, k Kind, err error) {
	from := c.RemoteAddr().String()
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.ECONNRESET) {
		m.cfg.Log.Debug("client closed the connection during the handshake", "remote", from, "error", err)
		return
	}
	audit.Entry{Address: from, Action: "connect", Detail: string(k)}.LogDenial(m.cfg.Log, &m.logLimiter)
	m.warn(limit.ClientKey(from)+knownReason(err), "refused a connection to the peer port during the handshake",
		err, "remote", remoteHost(c), "kind", k)
}

func knownReason(err error) string {
	for _, known := range []error{ErrForeignCluster, ErrOtherIncarnation, ErrUntrusted, errNotMatriarch, errNoToken} {
		if errors.Is(err, known) {
			return known.Error()
		}
	}
	return ""
}

func (m *Mux) warn(key, msg string, err error, args ...any) {
	if !m.logLimiter.Allow(key) {
		return
	}
	if err != nil {
		args = append(args, "error", err)
	}
	m.cfg.Log.Warn(msg, args...) //nolint:sloglint // the callers' messages are constants
}

// kindListener implements net.Listener for the connections of one protocol on the shared port.
type kindListener struct {
	mux   *Mux
	conns chan net.Conn
	once  sync.Once
	done  chan struct{}
}

func (l *kindListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
	case <-l.mux.done:
	}
	return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
}

func (l *kindListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

func (l *kindListener) Addr() net.Addr { return l.mux.Addr() }

// conn is a TLS connection that a Mux accepted or a Dialer opened, with the identity of its peer.
type conn struct {
	*tls.Conn
	raw           net.Conn
	watcher       *finWatcher // nil on the side that has dialed
	peer          Peer
	kind          Kind
	authenticated bool   // false for join, where the client has no certificate
	onClose       func() // may be called more than once
}

func (c *conn) Close() error {
	if c.onClose != nil {
		defer c.onClose()
	}
	return c.Conn.Close()
}

// PeerOf returns the authenticated peer of a connection that a Mux accepted or a Dialer opened. It returns false for a
// joining host, which has no certificate, and for any other kind of connection.
func PeerOf(nc net.Conn) (Peer, bool) {
	if c, ok := nc.(*conn); ok {
		return c.peer, c.authenticated
	}
	return Peer{}, false
}
