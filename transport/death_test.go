package transport

import (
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
			client, err := b.dialer.Dial(t.Context(), KindRPC, addrS, nodeS)
			require.NoError(t, err)
			server, err := b.mux.Listener(KindRPC).Accept()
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
