package proxy

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/test/harness/pgtest"
)

func TestFollowsTheRole(t *testing.T) {
	src, a, b := newSource(), newBackend(t, "a"), newBackend(t, "b")
	src.set(Primary, a.target(1))
	src.set(Standby, b.target(0))
	p := start(t, src, Listener{Kind: Primary}, Listener{Kind: Standby})
	first, reader := dial(t, p, 0), dial(t, p, 1)
	if got := first.session(); got != "a" {
		t.Fatalf("coordinator: got %s", got)
	}
	if got := reader.session(); got != "b" {
		t.Fatalf("standby: got %s", got)
	}
	first.echo("hello")

	src.set(Primary, b.target(2))
	first.waitClosed()
	eventually(t, "a has no session", func() bool { n, _, _ := a.count(); return n == 0 })
	reader.echo("still there")
	if got := dial(t, p, 0).session(); got != "b" {
		t.Fatalf("after the change: got %s", got)
	}
	s := p.Stats()
	wantServers := []ServerStats{{Name: "b", Addr: b.target(2).Addr, Sessions: 1}}
	require.EqualValues(t, 1, s[0].RoleLost, "stats: %+v", s)
	require.Zero(t, s[1].RoleLost, "stats")
	require.EqualValues(t, 2, s[0].Accepted, "stats")
	require.True(t, slices.Equal(s[0].Servers, wantServers), "stats: %+v", s)
}

func TestAnotherEpochEndsTheSession(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary})
	c := dial(t, p, 0)
	c.session()
	src.set(Primary, a.target(2))
	c.waitClosed()
	if got := dial(t, p, 0).session(); got != "a" {
		t.Fatalf("got %s", got)
	}
}

// TestRoleLossDuringTransfer checks that a former primary's sessions are closed gracefully while data flows in both
// directions.
func TestRoleLossDuringTransfer(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary})
	c := dial(t, p, 0)
	c.session()
	var wg sync.WaitGroup
	wg.Go(func() {
		for b := make([]byte, 1000); ; {
			if _, err := c.Write(b); err != nil {
				return
			}
			if _, err := io.ReadFull(c, b); err != nil {
				c.CloseWrite()
				return
			}
		}
	})
	eventually(t, "bytes flow", func() bool { return p.Stats()[0].ToClient > 10_000 })
	src.set(Primary)
	wg.Wait()
	c.waitClosed()
	eventually(t, "the server has no connection", func() bool {
		n, _, _ := a.count()
		return n == 0 && p.Stats()[0].Active == 0
	})
}

// TestRoleLossWithUnreadData checks that a session is closed without a TCP reset even if the server has stopped
// reading. A reset could discard data that the client has not read yet.
func TestRoleLossWithUnreadData(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	deaf := make(chan struct{})
	a.setBehavior(false, deaf)
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary})
	c := dial(t, p, 0)
	c.session()
	c.SetWriteDeadline(time.Now().Add(500 * time.Millisecond))
	for b := make([]byte, 1<<20); ; {
		if _, err := c.Write(b); err != nil {
			break // all buffers are full
		}
	}
	src.set(Primary)
	c.waitClosed()
	time.Sleep(100 * time.Millisecond) // A reset would follow the EOF immediately.
	if got := tcpState(t, c.TCPConn); got != unix.BPF_TCP_CLOSE_WAIT {
		t.Errorf("the client's socket is in state %d: it was reset", got)
	}
	close(deaf)
	eventually(t, "the server has no connection", func() bool { n, _, _ := a.count(); return n == 0 })
}

func tcpState(t *testing.T, c *net.TCPConn) (state uint8) {
	t.Helper()
	raw, err := c.SyscallConn()
	require.NoError(t, err)
	raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		require.NoError(t, err)
		state = info.State
	})
	return state
}

// TestRoleLossDuringStartup checks that a connection in its startup phase moves to the new primary, whether the client
// or the server is slow.
func TestRoleLossDuringStartup(t *testing.T) {
	src, a, b := newSource(), newBackend(t, "a"), newBackend(t, "b")
	b.setBehavior(true, nil)
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{
		Kind: Primary, StartupTimeout: time.Hour, ConnectTimeout: time.Hour, WaitLimit: time.Hour,
	})
	slow := dial(t, p, 0).send(sslRequest)
	slow.read(1)
	src.set(Primary, b.target(2))
	eventually(t, "a has no connection", func() bool { n, _, _ := a.count(); return n == 0 })
	slow.send(startupPacket())
	eventually(t, "b has the connection", func() bool { n, _, _ := b.count(); return n == 1 })
	src.set(Primary, a.target(3))
	if got := slow.readOutcome(); got != "a" {
		t.Fatalf("got %s", got)
	}
	if n := p.Stats()[0].RoleLost; n != 0 {
		t.Errorf("%d sessions were counted as closed, although the client noticed nothing", n)
	}
}

func TestDrainingKeepsItsSessions(t *testing.T) {
	src, a, b := newSource(), newBackend(t, "a"), newBackend(t, "b")
	src.set(Standby, a.target(0))
	p := start(t, src, Listener{Kind: Standby})
	c := dial(t, p, 0)
	c.session()
	draining := a.target(0)
	draining.Draining = true
	src.set(Standby, draining, b.target(0))
	eventually(t, "the change arrived", func() bool { return len(p.listeners[0].balancer.listTargets()) == 2 })
	for range 3 {
		if got := dial(t, p, 0).session(); got != "b" {
			t.Fatalf("a draining server got a session")
		}
	}
	c.echo("still there")
}

func TestStoppingServerGetsNoSession(t *testing.T) {
	src, a, b := newSource(), newBackend(t, "a"), newBackend(t, "b")
	src.stopping = a.target(1).Node
	src.set(Worker, a.target(1), b.target(1))
	p := start(t, src, Listener{Kind: Worker})
	for range 3 {
		if got := dial(t, p, 0).session(); got != "b" {
			t.Fatalf("a stopping server got a session")
		}
	}
}

func TestWaitingClientsGetThrough(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	p := start(t, src, Listener{Kind: Primary})
	const n = 20
	var clients []client
	for i := range n {
		c := dial(t, p, 0)
		if i%2 == 0 { // libpq sends this packet first.
			c.send(sslRequest)
		} else {
			c.send(startupPacket())
		}
		clients = append(clients, c)
	}
	eventually(t, "all wait", func() bool { return p.Stats()[0].Waiting == n })
	src.set(Primary, a.target(1))
	for i, c := range clients {
		if i%2 == 0 {
			if got := c.read(1); got[0] != 'N' {
				t.Fatalf("unexpected response to the SSL request: %q", got)
			}
			c.send(startupPacket())
		}
		if got := c.readOutcome(); got != "a" {
			t.Fatalf("got %s", got)
		}
	}
	s := p.Stats()[0]
	require.Zero(t, s.Waiting, "stats: %+v", s)
	require.Equal(t, n, s.Active, "stats")
	require.Empty(t, s.Refused, "stats")
}

func TestWaitLimit(t *testing.T) {
	// The long limit leaves time for a connection attempt, even on a slow machine.
	const limit, longLimit = 50 * time.Millisecond, 2 * time.Second
	stopped := newBackend(t, "stopped").target(1)
	stopped.Addr = "127.0.0.1:1" // The kernel could give the port of a stopped backend to the proxy itself.
	for name, tc := range map[string]struct {
		targets []Target
		ssl     bool
		limit   time.Duration
		wantErr string
	}{
		"no server": {
			nil, false, limit, "waited 50ms for the primary, but none is available",
		},
		"no server, SSL request": {nil, true, limit, "but none is available"},
		"does not listen":        {[]Target{stopped}, false, longLimit, "connection refused"},
	} {
		t.Run(name, func(t *testing.T) {
			src := newSource()
			src.set(Primary, tc.targets...)
			p := start(t, src, Listener{Kind: Primary, WaitLimit: tc.limit})
			begin, c := time.Now(), dial(t, p, 0)
			if tc.ssl {
				if got := c.send(sslRequest).read(1); got[0] != 'N' {
					t.Fatalf("got %q", got)
				}
			}
			a, err := readResponse(c.send(startupPacket()))
			require.NoError(t, err)
			if a.state != "57P03" || !strings.Contains(a.message, tc.wantErr) {
				t.Errorf("got %s %q", a.state, a.message)
			}
			c.waitClosed()
			if d := time.Since(begin); d < tc.limit {
				t.Errorf("the client was refused after only %s", d)
			}
			if diff := cmp.Diff(map[Reason]uint64{RefusedNoServer: 1}, p.Stats()[0].Refused); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestServersThatAreNotReady(t *testing.T) {
	for name, tc := range map[string]struct {
		refusals []string
		settled  bool
		want     string
	}{
		"stopping or starting":                    {[]string{"57P03", "57P03"}, true, "a"},
		"just promoted, pg_hba.conf not reloaded": {[]string{"28000"}, false, "a"},
		"pg_hba.conf rejects the client":          {[]string{"28000"}, true, "28000"},
		"other refusals are forwarded":            {[]string{"3D000"}, false, "3D000"},
	} {
		t.Run(name, func(t *testing.T) {
			src, a := newSource(), newBackend(t, "a")
			a.refuse(tc.refusals...)
			p := start(t, src, Listener{Kind: Worker})
			since := time.Now().Add(time.Hour) // The grace period cannot expire, even if the test stalls.
			if tc.settled {
				since = time.Now().Add(-hbaGracePeriod)
			}
			p.listeners[0].balancer.mu.Lock()
			p.listeners[0].balancer.listedAt[a.target(1).key()] = since
			p.listeners[0].balancer.mu.Unlock()
			src.set(Worker, a.target(1))
			if got := dial(t, p, 0).session(); got != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}
}

func TestUnreachableServerIsSkipped(t *testing.T) {
	src, gone, b := newSource(), newBackend(t, "gone"), newBackend(t, "b")
	gone.stop()
	src.set(Worker, gone.target(1), b.target(1))
	p := start(t, src, Listener{Kind: Worker})
	for range 4 {
		if got := dial(t, p, 0).session(); got != "b" {
			t.Fatalf("got %s", got)
		}
	}
}

// TestRoleLossAbortsDial checks that a hanging connection attempt to a dead host is aborted once another server has the
// role.
func TestRoleLossAbortsDial(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	dead := Target{Node: "dead", Name: "dead", Addr: "192.0.2.1:5432"}
	src.set(Primary, dead)
	dialling := make(chan struct{}, 1)
	p, err := New(Config{
		Listeners: []Listener{
			{Kind: Primary, Addr: "127.0.0.1:0", ConnectTimeout: time.Hour, WaitLimit: time.Hour},
		},
		Source: src, Log: slog.New(slog.DiscardHandler),
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == dead.Addr {
				dialling <- struct{}{}
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { p.Run(ctx) })
	defer wg.Wait()
	defer cancel()
	c := dial(t, p, 0).send(startupPacket())
	<-dialling
	src.set(Primary, a.target(2))
	if got := c.readOutcome(); got != "a" {
		t.Fatalf("got %s", got)
	}
}

func TestSessionsAreBalanced(t *testing.T) {
	src, want := newSource(), map[string]int{}
	var targets []Target
	for i := range 3 {
		b := newBackend(t, "w"+strconv.Itoa(i))
		targets = append(targets, b.target(1))
		want[b.name] = 4
	}
	src.set(Worker, targets...)
	p := start(t, src, Listener{Kind: Worker})
	got := map[string]int{}
	for range 12 {
		got[dial(t, p, 0).session()]++
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestCancelReachesEveryServer(t *testing.T) {
	src, a, b, other := newSource(), newBackend(t, "a"), newBackend(t, "b"), newBackend(t, "other")
	draining := b.target(1)
	draining.Draining = true
	src.set(Worker, a.target(1), draining)
	src.set(Primary, other.target(1))
	p := start(t, src, Listener{Kind: Worker}, Listener{Kind: Primary})
	dial(t, p, 0).send(cancelPacket(7)).waitClosed()
	c := dial(t, p, 0).send(sslRequest) // libpq 17 with sslmode=prefer
	c.read(1)
	c.send(cancelPacket(8)).waitClosed()
	for _, s := range []*backend{a, b} {
		s.mu.Lock()
		if diff := cmp.Diff([][]byte{cancelPacket(7), cancelPacket(8)}, s.cancels); diff != "" {
			t.Errorf("%s: %s", s.name, diff)
		}
		s.mu.Unlock()
	}
	if _, _, n := other.count(); n != 0 {
		t.Error("a server of another kind got a cancel request")
	}
	if n := p.Stats()[0].Cancels; n != 2 {
		t.Errorf("%d cancel requests were counted, want 2", n)
	}
}

func TestLimits(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary, MaxConns: 2})
	held := []client{dial(t, p, 0), dial(t, p, 0)}
	for _, c := range held {
		c.session()
	}
	third := dial(t, p, 0)
	if got := third.session(); got != "53300" {
		t.Fatalf("got %s", got)
	}
	third.waitClosed()
	dial(t, p, 0).send(cancelPacket(7)).waitClosed()
	if _, _, n := a.count(); n != 1 {
		t.Error("a full listener did not forward a cancel request")
	}
	held[0].Close()
	eventually(t, "a connection slot is free", func() bool { return p.listeners[0].count.open.Load() < 2 })
	if got := dial(t, p, 0).session(); got != "a" {
		t.Fatalf("got %s", got)
	}
	if diff := cmp.Diff(map[Reason]uint64{RefusedLimit: 1}, p.Stats()[0].Refused); diff != "" {
		t.Error(diff)
	}
}

func TestFarTooManyConnections(t *testing.T) {
	p := start(t, newSource(), Listener{Kind: Primary, MaxConns: 1})
	for range 1 + maxExcessConns {
		dial(t, p, 0)
	}
	dial(t, p, 0).waitClosed() // The proxy closes the connection without reading or sending anything.
	if n := p.Stats()[0].Refused[RefusedLimit]; n != 1 {
		t.Errorf("%d refusals were counted, want 1", n)
	}
}

func TestClientLimitUsesProxyHeaderAddress(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary, MaxPerClient: 1, ProxyProtocol: true})
	session := func(addr string) (client, string) {
		c := dial(t, p, 0).send(header(0x21, 0x11, tcp4(addr)))
		return c, c.session()
	}
	first, got := session("198.51.100.1")
	if got != "a" {
		t.Fatalf("got %s", got)
	}
	if _, got := session("198.51.100.2"); got != "a" {
		t.Fatalf("another address: got %s", got)
	}
	if _, got := session("198.51.100.1"); got != "53300" {
		t.Fatalf("the same address: got %s", got)
	}
	first.Close()
	eventually(t, "the connection slot is free", func() bool { return p.Stats()[0].Active == 1 })
	eventually(t, "the address is admitted again", func() bool {
		_, got := session("198.51.100.1")
		return got == "a"
	})

	dial(t, p, 0).send(startupPacket()).waitClosed()
	if n := p.Stats()[0].Refused[RefusedMalformed]; n != 1 {
		t.Errorf("a connection without a header: %d counted as malformed", n)
	}
}

func TestSilentAndBrokenClients(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary, StartupTimeout: 2 * time.Second})
	silent, check := dial(t, p, 0), dial(t, p, 0)
	check.Close()
	bad := []string{
		"GET / HTTP/1.0\r\n\r\n",
		"\x00\xff\x17\x03\x03\x80\x81\xfe" + strings.Repeat("\xa5", 64),
		"\x00\x00\x27\x11\x00\x03\x00\x00" + strings.Repeat("x", 10_000),
		"\x7f\xff\xff\xff\x00\x03\x00\x00",
	}
	for _, b := range bad {
		dial(t, p, 0).send([]byte(b)).waitClosed()
	}
	c := dial(t, p, 0)
	if got := c.session(); got != "a" { // The silent client is still connected.
		t.Fatalf("got %s", got)
	}
	silent.waitClosed()
	eventually(t, "the refusals are counted", func() bool {
		return cmp.Equal(map[Reason]uint64{RefusedTimeout: 1, RefusedMalformed: uint64(len(bad))}, p.Stats()[0].Refused)
	})
	c.echo("no timeout after the startup")
	if _, n, _ := a.count(); n != 1 {
		t.Errorf("%d sessions on the server", n)
	}
}

func TestHangupWhileWaitingFreesSlot(t *testing.T) {
	p := start(t, newSource(), Listener{Kind: Primary, WaitLimit: time.Hour})
	c := dial(t, p, 0).send(startupPacket())
	eventually(t, "the client waits", func() bool { return p.Stats()[0].Waiting == 1 })
	c.Close()
	eventually(t, "the connection slot is free", func() bool {
		return p.Stats()[0].Waiting == 0 && p.listeners[0].count.open.Load() == 0
	})
}

func TestHalfClose(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary})
	c := dial(t, p, 0)
	c.session()
	c.send([]byte("last words"))
	c.CloseWrite()
	rest, err := io.ReadAll(c)
	require.NoError(t, err)
	require.Equal(t, "last words", string(rest))
}

func TestServerThatClosesEndsTheSession(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary})
	c := dial(t, p, 0)
	c.session()
	a.stop()
	c.waitClosed() // The slot must be freed although the client has not closed its side.
	eventually(t, "the connection slot is free", func() bool { return p.listeners[0].count.open.Load() == 0 })
}

func TestPortInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	cfg := Config{Source: newSource(), Log: slog.New(slog.DiscardHandler), Listeners: []Listener{
		{Kind: Worker, Addr: "127.0.0.1:0"},
		{Kind: Primary, Addr: l.Addr().String(), Setting: "proxy.primary.listen"},
	}}
	_, err = New(cfg)
	require.ErrorContains(t, err, "proxy.primary.listen")
	require.ErrorContains(t, err, "address already in use")
	cfg.Listeners = []Listener{{Kind: "leader", Addr: "127.0.0.1:0"}}
	_, err = New(cfg)
	require.ErrorContains(t, err, `"leader"`)
}

// TestRunLeavesNothing stops the proxy with clients in every phase, and checks that no connection, port or goroutine
// remains.
func TestRunLeavesNothing(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	before := runtime.NumGoroutine()
	p, err := New(Config{Source: src, Log: slog.New(slog.DiscardHandler), Listeners: []Listener{
		{Kind: Primary, Addr: "127.0.0.1:0"},
		{Kind: Worker, Addr: "127.0.0.1:0", WaitLimit: time.Hour, StartupTimeout: time.Hour},
	}})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- p.Run(ctx) }()
	var clients []client
	for range 5 {
		c := dial(t, p, 0)
		c.session()
		clients = append(clients, c, dial(t, p, 1), dial(t, p, 1).send(startupPacket()), dial(t, p, 1).send(sslRequest))
	}
	eventually(t, "the clients wait", func() bool { return p.Stats()[1].Waiting == 10 })
	cancel()
	require.NoError(t, <-done)
	for _, c := range clients {
		c.waitClosed()
	}
	_, err = net.Dial("tcp", p.Stats()[0].Addr)
	require.Error(t, err, "the port is still open")
	eventually(t, "no goroutine is left", func() bool { return runtime.NumGoroutine() <= before })
}

func TestRelayCopiesAndCountsALargeStream(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	src.set(Primary, a.target(1))
	p := start(t, src, Listener{Kind: Primary})
	c := dial(t, p, 0)
	c.session()
	c.SetDeadline(time.Now().Add(time.Minute)) // A busy machine needs more than the default timeout.
	const size = 64 << 20
	go func() {
		b := make([]byte, 64<<10)
		for range size / len(b) {
			c.Write(b)
		}
		c.CloseWrite()
	}()
	n, err := io.Copy(io.Discard, c)
	require.NoError(t, err)
	require.EqualValues(t, size, n)
	if s := p.Stats()[0]; s.ToServer != size || s.ToClient < size {
		t.Errorf("counted %d and %d bytes", s.ToServer, s.ToClient)
	}
}

// postgres is a real PostgreSQL server with trust authentication on 127.0.0.1.
type postgres struct {
	t         *testing.T
	bin, data string
	port      int
}

func startPostgres(t *testing.T) *postgres {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a real PostgreSQL")
	}
	bin := pgtest.Tools(t).Dir
	dir, err := os.MkdirTemp("/tmp", "matriarch-proxy")
	require.NoError(t, err)
	pg := &postgres{t: t, bin: bin, data: filepath.Join(dir, "data")}
	t.Cleanup(func() { os.RemoveAll(dir) })
	pg.chown(dir)
	pg.run("initdb", "-N", "-A", "trust", "-U", "app", "-D", pg.data)
	pg.writeCertificate()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	pg.port = l.Addr().(*net.TCPAddr).Port
	l.Close()
	t.Cleanup(func() { pg.command("pg_ctl", "-D", pg.data, "-m", "immediate", "stop").Run() })
	pg.start()
	return pg
}

func (pg *postgres) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(pg.bin, name), args...)
	cmd.Dir = "/tmp"
	if uid, gid := pg.user(); os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	}
	return cmd
}

// user returns the account under which the server runs, because PostgreSQL refuses to run as root. The shared test
// harness cannot be used here, because it imports this package indirectly.
func (pg *postgres) user() (uid, gid int) {
	pg.t.Helper()
	if os.Geteuid() != 0 {
		return os.Getuid(), os.Getgid()
	}
	u, err := user.Lookup("postgres")
	if err == nil {
		uid, err = strconv.Atoi(u.Uid)
	}
	if err == nil {
		gid, err = strconv.Atoi(u.Gid)
	}
	require.NoError(pg.t, err)
	return uid, gid
}

func (pg *postgres) chown(path string) {
	pg.t.Helper()
	uid, gid := pg.user()
	require.NoError(pg.t, os.Chown(path, uid, gid))
}

func (pg *postgres) run(name string, args ...string) {
	pg.t.Helper()
	if out, err := pg.command(name, args...).CombinedOutput(); err != nil {
		log, _ := os.ReadFile(pg.data + ".log")
		pg.t.Fatalf("%s: %v\n%s%s", name, err, out, log)
	}
}

func (pg *postgres) start() {
	pg.t.Helper()
	options := fmt.Sprintf("-p %d -h 127.0.0.1 -k '' -F -c ssl=on -c unix_socket_directories=", pg.port)
	pg.run("pg_ctl", "-D", pg.data, "-l", pg.data+".log", "-o", options, "-w", "start")
}

func (pg *postgres) writeCertificate() {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(pg.t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(pg.t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(pg.t, err)
	for name, block := range map[string]*pem.Block{
		"server.crt": {Type: "CERTIFICATE", Bytes: der},
		"server.key": {Type: "PRIVATE KEY", Bytes: secret},
	} {
		path := filepath.Join(pg.data, name)
		require.NoError(pg.t, os.WriteFile(path, pem.EncodeToMemory(block), 0o600))
		pg.chown(path)
	}
}

func (pg *postgres) target(epoch uint64) Target {
	addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(pg.port))
	return Target{Node: "pg", Name: "pg", Addr: addr, Epoch: fsm.Epoch{N: epoch}}
}

func connect(t *testing.T, p *Proxy, i int, sslmode string) *pgx.Conn {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	host, port, _ := net.SplitHostPort(p.Stats()[i].Addr)
	c, err := pgx.Connect(ctx, fmt.Sprintf("host=%s port=%s user=app dbname=postgres sslmode=%s", host, port, sslmode))
	require.NoError(t, err)
	t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

func TestPostgres(t *testing.T) {
	pg := startPostgres(t)
	src, other := newSource(), newBackend(t, "other")
	src.set(Primary, pg.target(1))
	p := start(t, src, Listener{Kind: Primary}, Listener{Kind: Worker})

	for _, sslmode := range []string{"disable", "prefer", "require"} {
		t.Run("query/"+sslmode, func(t *testing.T) {
			var encrypted bool
			c := connect(t, p, 0, sslmode)
			err := c.QueryRow(t.Context(), "select ssl from pg_stat_ssl where pid = pg_backend_pid()").Scan(&encrypted)
			require.NoError(t, err)
			if encrypted != (sslmode != "disable") {
				t.Errorf("encrypted: %t", encrypted)
			}
		})
		t.Run("copy/"+sslmode, func(t *testing.T) { copyBothWays(t, connect(t, p, 0, sslmode)) })
		t.Run("cancel/"+sslmode, func(t *testing.T) { checkCancel(t, connect(t, p, 0, sslmode)) })
	}
	t.Run("cancel among several", func(t *testing.T) {
		src.set(Worker, pg.target(1))
		eventually(t, "it is listed", func() bool { return len(p.listeners[1].balancer.listTargets()) == 1 })
		c := connect(t, p, 1, "disable")
		src.set(Worker, other.target(1), pg.target(1))
		eventually(t, "both are listed", func() bool { return len(p.listeners[1].balancer.listTargets()) == 2 })
		checkCancel(t, c)
	})
	t.Run("psql", func(t *testing.T) { checkPsql(t, pg, p) })
	t.Run("waits through a restart", func(t *testing.T) { checkRestart(t, pg, p, src) })
}

func copyBothWays(t *testing.T, c *pgx.Conn) {
	ctx := t.Context()
	_, err := c.Exec(ctx, "create temp table t (line text)")
	require.NoError(t, err)
	in := bytes.Repeat([]byte(strings.Repeat("x", 99)+"\n"), 300_000) // 30 MB
	_, err = c.PgConn().CopyFrom(ctx, bytes.NewReader(in), "copy t from stdin")
	require.NoError(t, err)
	var out bytes.Buffer
	_, err = c.PgConn().CopyTo(ctx, &out, "copy t to stdout")
	require.NoError(t, err)
	if !bytes.Equal(in, out.Bytes()) {
		t.Errorf("copied %d bytes in, and %d different bytes out", len(in), out.Len())
	}
}

func checkCancel(t *testing.T, c *pgx.Conn) {
	ended := make(chan error)
	go func() {
		_, err := c.Exec(context.Background(), "select pg_sleep(60)")
		ended <- err
	}()
	late := time.After(testTimeout)
	for {
		require.NoError(t, c.PgConn().CancelRequest(t.Context()))
		select {
		case err := <-ended:
			var pe *pgconn.PgError
			if !errors.As(err, &pe) || pe.Code != "57014" {
				t.Errorf("got %v, want a cancelled statement", err)
			}
			return
		case <-time.After(100 * time.Millisecond): // The first request may arrive before the statement.
		case <-late:
			t.Fatal("the statement was not cancelled")
		}
	}
}

func checkPsql(t *testing.T, pg *postgres, p *Proxy) {
	host, port, _ := net.SplitHostPort(p.Stats()[0].Addr)
	cmd := pg.command("psql", "-XAtq", "-h", host, "-p", port, "-U", "app", "-d", "postgres", "-c", "select 6 * 7")
	out, err := cmd.CombinedOutput()
	if err != nil || string(out) != "42\n" {
		t.Errorf("got %q, %v", out, err)
	}
}

// checkRestart restarts the server. It checks that an open session gets PostgreSQL's own shutdown error, and that new
// clients wait and then succeed.
func checkRestart(t *testing.T, pg *postgres, p *Proxy, src *source) {
	c := connect(t, p, 0, "disable")
	draining := pg.target(1)
	draining.Draining = true
	src.set(Primary, draining)
	eventually(t, "it drains", func() bool { return p.listeners[0].balancer.listTargets()[0].Draining })
	pg.run("pg_ctl", "-D", pg.data, "-m", "fast", "-w", "stop")
	_, err := c.Exec(t.Context(), "select 1")
	var pe *pgconn.PgError
	if !errors.As(err, &pe) || pe.Code != "57P01" {
		t.Errorf("got %v, want PostgreSQL's shutdown error", err)
	}
	// The first client's server is listed before it listens. The second client requires encryption, which hides the
	// error "starting up" from the proxy, so its server is listed only after the start.
	src.set(Primary, pg.target(2))
	src.set(Worker)
	got := make(chan error)
	for i, sslmode := range []string{"disable", "require"} {
		host, port, _ := net.SplitHostPort(p.Stats()[i].Addr)
		go func() {
			conninfo := fmt.Sprintf("host=%s port=%s user=app dbname=postgres sslmode=%s", host, port, sslmode)
			c, err := pgx.Connect(t.Context(), conninfo)
			if err == nil {
				err = c.Close(t.Context())
			}
			got <- err
		}()
	}
	eventually(t, "both wait", func() bool { s := p.Stats(); return s[0].Waiting == 1 && s[1].Waiting == 1 })
	pg.start()
	src.set(Worker, pg.target(2))
	for range 2 {
		if err := <-got; err != nil {
			t.Errorf("a client that came during the restart: %v", err)
		}
	}
}
