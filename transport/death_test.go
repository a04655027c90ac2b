package transport

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestOnlyABareFINShowsADeath(t *testing.T) {
	for name, x := range map[string]struct {
		isUsed bool
		end    func(*muxFixture, net.Conn)
		isDead bool
	}{
		"killed":            {true, func(b *muxFixture, _ net.Conn) { b.net.CloseAll("n2") }, true},
		"closed":            {true, func(_ *muxFixture, c net.Conn) { c.Close() }, false},
		"reset":             {true, func(b *muxFixture, _ net.Conn) { b.net.Kill("n2") }, false},
		"given up at first": {false, func(b *muxFixture, _ net.Conn) { b.net.CloseAll("n2") }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newMuxFixture(t, ServerConfig{})
			client, err := b.dialer.Dial(t.Context(), KindRaft, addrS, nodeS)
			require.NoError(t, err)
			server, err := b.mux.Listener(KindRaft).Accept()
			require.NoError(t, err)
			if x.isUsed {
				mustWrite(t, client, "keepalive")
				wantRead(t, server, "keepalive")
			}
			x.end(b, client)
			_, _ = io.Copy(io.Discard, server)
			require.Equal(t, x.isDead, !b.mux.FindDeath(nodeC).IsZero(), name)
		})
	}
}

// TestOnlyAgentsCallsShowADeath checks that a command line which is killed does not count as its node's agent.
func TestOnlyAgentsCallsShowADeath(t *testing.T) {
	for _, isAgent := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			b, server := newMuxFixture(t, ServerConfig{}), NewRPCServer(nil)
			defer server.Close()
			Register(server, "call", func(ctx context.Context, _ Peer, _ struct{}) (struct{}, error) {
				if isAgent {
					WatchCaller(ctx)
				}
				return struct{}{}, nil
			})
			go func() { _ = server.Serve(b.mux.Listener(KindRPC)) }()
			require.NoError(t, NewClient(b.dialer).Call(t.Context(), addrS, nodeS, "call", struct{}{}, nil))
			b.net.CloseAll("n2")
			synctest.Wait()
			require.Equal(t, isAgent, !b.mux.FindDeath(nodeC).IsZero())
		})
	}
}
