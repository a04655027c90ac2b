package losthost

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/transport"
)

func TestWatcher(t *testing.T) {
	t.Run("with lasting connections", func(t *testing.T) { testWatcher(t, watchProtocol) })
	t.Run("with older nodes", func(t *testing.T) { testWatcher(t, watchProtocol-1) })
}

// watchLikeTCP returns a Watcher.Watch whose keepalives get no answer while isDown is set.
func watchLikeTCP(isDown *atomic.Bool) func(context.Context, string, string) (bool, error) {
	return func(ctx context.Context, _, _ string) (bool, error) {
		wasOpen := !isDown.Load()
		for !isDown.Load() && ctx.Err() == nil {
			poll.Sleep(ctx, transport.WatchInterval)
		}
		poll.Sleep(ctx, transport.WatchInterval)
		return wasOpen, syscall.ETIMEDOUT
	}
}

func testWatcher(t *testing.T, protocol int) {
	t.Helper()
	for name, tc := range map[string]struct {
		outage, tolerated time.Duration
		err               error  // the result of an attempt in the outage; nil drops the attempt
		spared            string // an address that keeps answering
		isLost            bool
	}{
		"power loss":             {outage: time.Minute, isLost: true},
		"short loss":             {outage: 3600 * time.Millisecond, isLost: true},
		"no route":               {outage: time.Minute, err: syscall.EHOSTUNREACH, isLost: true},
		"IPv6 is disabled":       {outage: time.Minute, err: syscall.EADDRNOTAVAIL, isLost: true},
		"pause":                  {outage: 2 * time.Second},
		"longer tolerated pause": {outage: 8 * time.Second, tolerated: 8 * time.Second},
		"node stopped":           {outage: time.Minute, err: syscall.ECONNREFUSED},
		"no file descriptor":     {outage: time.Minute, err: syscall.EMFILE},
		"peer port blocked":      {outage: time.Minute, spared: "10.0.0.2:5432"},
	} {
		for phase := time.Duration(0); phase < checkInterval; phase += 90 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				s := fsm.NewState()
				s.Cluster.Settings.CustomSilence = tc.tolerated
				s.Cluster.ActiveProtocol = protocol
				s.Nodes["a"] = fsm.Node{ID: "a", Peer: "10.0.0.1:7400", Postgres: "10.0.0.1:5432"}
				s.Nodes["b"] = fsm.Node{ID: "b", Peer: "10.0.0.2:7400", Postgres: "10.0.0.2:5432"}
				var isDown, wasDisconnected atomic.Bool
				w := &Watcher{Self: "a", State: func() *fsm.State { return s }, Log: slog.New(slog.DiscardHandler)}
				w.Changes, w.OnChange = new(poll.Broadcast), func() {}
				w.Watch = watchLikeTCP(&isDown)
				var attempts atomic.Int32
				w.Dial = func(ctx context.Context, address string) (net.Conn, error) {
					attempts.Add(1)
					if !isDown.Load() || address == tc.spared {
						conn, _ := net.Pipe()
						return conn, nil
					} else if tc.err != nil {
						return nil, tc.err
					}
					<-ctx.Done()
					return nil, ctx.Err()
				}
				w.Disconnect = func(_ context.Context, node []netip.AddrPort, _ time.Time) error {
					wasDisconnected.Store(node[0].String() == s.Nodes["b"].Peer)
					return nil
				}
				go func() { _ = w.Run(t.Context()) }()
				time.Sleep(time.Minute + phase)
				require.Equal(t, protocol >= watchProtocol, attempts.Load() == 1, "an idle minute")
				isDown.Store(true)
				time.Sleep(tc.outage)
				isLost := w.IsLost("b")
				isDown.Store(false)
				time.Sleep(time.Second)
				require.Equal(t, tc.isLost, isLost, "%s at %s", name, phase)
				require.Equal(t, tc.isLost, wasDisconnected.Load(), "%s at %s", name, phase)
				require.False(t, w.IsLost("b"), "%s at %s", name, phase)
			})
		}
	}
}
