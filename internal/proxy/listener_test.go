package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSilentClientCannotExceedItsLimit(t *testing.T) {
	type limits struct{ perClient, maxConns, wantOpen int }
	for _, c := range []limits{{2, 4 * maxExcessConns, 2 + maxExcessConns}, {4, 8, 6}} {
		src, a := newSource(), newBackend(t, "a")
		src.set(Primary, a.target(1))
		p := start(t, src, Listener{
			Kind: Primary, MaxConns: c.maxConns, MaxPerClient: c.perClient, ProxyProtocol: true,
			StartupTimeout: time.Hour,
		})
		for range c.maxConns {
			dial(t, p, 0).send(header(0x21, 0x11, tcp4("198.51.100.1")))
		}
		eventually(t, "the surplus connections are closed", func() bool {
			refused := p.Stats()[0].Refused
			closed := int(refused[RefusedLimit] + refused[RefusedClientLimit])
			return closed == c.maxConns-c.wantOpen && int(p.listeners[0].count.open.Load()) == c.wantOpen
		})
		if got := dial(t, p, 0).send(header(0x21, 0x11, tcp4("198.51.100.2"))).session(); got != "a" {
			t.Errorf("another address got %s", got)
		}
	}
}

func TestCancelRequestsAreBoundedPerServer(t *testing.T) {
	src := newSource()
	src.set(Worker, Target{Node: "a", Addr: "a:5432"}, Target{Node: "b", Addr: "b:5432"})
	var dialing atomic.Int32
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		hang := func(context.Context, string, string) (net.Conn, error) {
			dialing.Add(1)
			<-release
			return nil, errors.New("no route")
		}
		p, err := New(Config{
			Listeners: []Listener{{Kind: Worker, Addr: "127.0.0.1:0"}},
			Source:    src, Log: slog.New(slog.DiscardHandler), Dial: hang,
		})
		require.NoError(t, err)
		defer p.closeListeners()
		p.refreshTargets(t.Context())
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				_ = (&clientConn{
					packet: packet{raw: make([]byte, minCancelLen)}, l: p.listeners[0], ctx: t.Context(),
				}).forwardCancel()
			})
		}
		synctest.Wait()
		if dialing.Load() != 2*32 {
			t.Errorf("%d connections to two servers, want 32 to each", dialing.Load())
		}
		close(release)
		wg.Wait()
		if dialing.Load() != 2*100 {
			t.Errorf("%d requests were forwarded, want 100 to each server", dialing.Load())
		}
	})
}
