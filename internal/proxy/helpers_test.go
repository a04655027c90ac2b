package proxy

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/proxy/access"
)

// testTimeout bounds every wait in these tests.
const testTimeout = 10 * time.Second

// source is a Source whose targets the test sets.
type source struct {
	mu      sync.Mutex
	targets map[Kind][]Target
	changed chan struct{}
	proxy   *Proxy // the proxy that reads from this source

	stopping  fsm.NodeID // a node that is listed, but is shutting down
	policy    access.Policy
	policyErr error

	upgradeWaitLimit atomic.Int64 // a time.Duration
}

func newSource() *source {
	return &source{targets: map[Kind][]Target{}, changed: make(chan struct{})}
}

// set replaces the targets of one kind, and waits until the running proxy has applied the change. An earlier client
// would still be sent to the previous targets.
func (s *source) set(k Kind, targets ...Target) {
	s.mu.Lock()
	s.targets[k] = targets
	close(s.changed)
	s.changed = make(chan struct{})
	p := s.proxy
	s.mu.Unlock()
	if p == nil {
		return
	}
	for _, l := range p.listeners {
		isOutdated := func() bool { return l.Kind == k && !slices.Equal(l.balancer.listTargets(), targets) }
		for begin := time.Now(); isOutdated() && time.Since(begin) < testTimeout; {
			time.Sleep(time.Millisecond)
		}
	}
}

func (s *source) Targets(k Kind) []Target {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.targets[k])
}

func (s *source) Changed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

func (s *source) AskAboutBackend(context.Context, BackendQuestion) BackendReply {
	return BackendReply{}
}

func (s *source) FetchAccessPolicy(context.Context, string) (access.Policy, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.policy, s.policyErr
}

func (s *source) ClusterID() string { return "cluster" }

func (s *source) ToleratedSilence() time.Duration { return 2 * time.Second }

func (s *source) UpgradeWaitLimit() time.Duration { return time.Duration(s.upgradeWaitLimit.Load()) }

func (s *source) Stopping(_ context.Context, t Target) bool { return t.Node == s.stopping }

// backend is a fake PostgreSQL server that accepts every session and echoes its data.
type backend struct {
	t    *testing.T
	name string
	l    net.Listener
	wg   sync.WaitGroup

	mu       sync.Mutex
	live     map[net.Conn]bool
	sessions int
	cancels  [][]byte
	refusals []string      // SQLSTATEs for the next sessions
	frozen   bool          // accepts connections but never responds
	deaf     chan struct{} // sessions read nothing until it is closed
}

func newBackend(t *testing.T, name string) *backend {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	b := &backend{t: t, name: name, l: l, live: map[net.Conn]bool{}}
	b.wg.Go(b.accept)
	t.Cleanup(b.stop)
	return b
}

func (b *backend) stop() {
	b.l.Close()
	b.mu.Lock()
	for c := range b.live {
		c.Close()
	}
	b.mu.Unlock()
	b.wg.Wait()
}

func (b *backend) target(epoch uint64) Target {
	return Target{Node: fsm.NodeID(b.name), Name: b.name, Addr: b.l.Addr().String(), Epoch: fsm.Epoch{Inc: 1, N: epoch}}
}

func (b *backend) accept() {
	for {
		c, err := b.l.Accept()
		if err != nil {
			return
		}
		b.mu.Lock()
		b.live[c] = true
		b.mu.Unlock()
		b.wg.Go(func() {
			b.serve(c)
			c.Close()
			b.mu.Lock()
			delete(b.live, c)
			b.mu.Unlock()
		})
	}
}

func (b *backend) serve(c net.Conn) {
	b.mu.Lock()
	frozen, deaf := b.frozen, b.deaf
	b.mu.Unlock()
	if frozen {
		io.Copy(io.Discard, c)
		return
	}
	for {
		p, err := readPacket(c)
		if err != nil {
			return
		}
		switch p.packetKind {
		case wantEncryption:
			c.Write([]byte{'N'})
			continue
		case wantCancel:
			b.mu.Lock()
			b.cancels = append(b.cancels, p.raw)
			b.mu.Unlock()
			return
		}
		b.mu.Lock()
		refusal := ""
		if len(b.refusals) > 0 {
			refusal, b.refusals = b.refusals[0], b.refusals[1:]
		} else {
			b.sessions++
		}
		b.mu.Unlock()
		if refusal != "" {
			c.Write(errorResponse(refusal, "the fake refuses with "+refusal, ""))
			return
		}
		c.Write(authOK)
		io.WriteString(c, b.name+"\n")
		if deaf != nil {
			<-deaf
		}
		io.Copy(c, c)
		return
	}
}

func (b *backend) count() (live, sessions, cancels int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.live), b.sessions, len(b.cancels)
}

// setBehavior sets the fields frozen and deaf for future connections.
func (b *backend) setBehavior(frozen bool, deaf chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.frozen, b.deaf = frozen, deaf
}

func (b *backend) refuse(states ...string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refusals = states
}

var (
	authOK     = []byte{'R', 0, 0, 0, 8, 0, 0, 0, 0}
	sslRequest = []byte{0, 0, 0, 8, 4, 210, 22, 47}
)

func startupPacket() []byte {
	body := "user\x00me\x00database\x00app\x00\x00"
	out := binary.BigEndian.AppendUint32(nil, uint32(8+len(body)))
	return append(binary.BigEndian.AppendUint32(out, 3<<16), body...)
}

func cancelPacket(pid uint32) []byte {
	out := binary.BigEndian.AppendUint32(nil, 16)
	out = binary.BigEndian.AppendUint32(out, codeCancel)
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(out, pid), 0xdecaf)
}

// start runs a proxy until the test ends.
func start(t *testing.T, src Source, listeners ...Listener) *Proxy {
	t.Helper()
	for i := range listeners {
		listeners[i].Addr = "127.0.0.1:0"
	}
	p, err := New(Config{Listeners: listeners, Source: src, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- p.Run(ctx) }()
	if s, ok := src.(*source); ok {
		s.mu.Lock()
		s.proxy = p
		s.mu.Unlock()
	}
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("run: %v", err)
		}
	})
	return p
}

// client is one connection to a listener.
type client struct {
	*net.TCPConn
	t *testing.T
}

func dial(t *testing.T, p *Proxy, i int) client {
	t.Helper()
	c, err := net.Dial("tcp", p.listeners[i].tcp.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(testTimeout))
	return client{c.(*net.TCPConn), t}
}

func (c client) send(b []byte) client {
	c.t.Helper()
	_, err := c.Write(b)
	require.NoError(c.t, err)
	return c
}

func (c client) read(n int) []byte {
	c.t.Helper()
	b := make([]byte, n)
	_, err := io.ReadFull(c, b)
	require.NoError(c.t, err, "read %d bytes", n)
	return b
}

// session opens a session, and returns the name of the server or the SQLSTATE of the refusal.
func (c client) session() string {
	c.t.Helper()
	return c.send(startupPacket()).readOutcome()
}

func (c client) readOutcome() string {
	c.t.Helper()
	a, err := readResponse(c)
	require.NoError(c.t, err, "no answer")
	if a.state != "" {
		return a.state
	}
	c.read(len(authOK) - responseHeaderLen)
	var name strings.Builder
	for b := c.read(1); b[0] != '\n'; b = c.read(1) {
		name.Write(b)
	}
	return name.String()
}

// echo checks that the session still works.
func (c client) echo(text string) {
	c.t.Helper()
	if got := c.send([]byte(text)).read(len(text)); !bytes.Equal(got, []byte(text)) {
		c.t.Fatalf("sent %q, got %q back", text, got)
	}
}

// waitClosed waits until the proxy closes the connection, and fails the test on a reset.
func (c client) waitClosed() {
	c.t.Helper()
	if _, err := io.Copy(io.Discard, c); err != nil {
		c.t.Fatalf("want a graceful close, got %v", err)
	}
}

// eventually polls until ok returns true, and fails the test after a timeout.
func eventually(t interface {
	Helper()
	Fatalf(string, ...any)
}, what string, ok func() bool,
) {
	t.Helper()
	for begin := time.Now(); !ok(); time.Sleep(time.Millisecond) {
		if time.Since(begin) > testTimeout {
			t.Fatalf("timed out after %s waiting until %s", testTimeout, what)
		}
	}
}
