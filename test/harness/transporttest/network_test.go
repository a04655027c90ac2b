package transporttest

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// connectPair connects n1 to n2 and returns both ends.
func connectPair(t *testing.T, n *FakeNet) (client, server net.Conn) {
	t.Helper()
	l, err := n.Host("n2:1").Listen("n2:1")
	require.NoError(t, err)
	defer l.Close()
	client, err = n.Host("n1").Dial(t.Context(), "n2:1")
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	return client, server
}

func mustWrite(t *testing.T, c net.Conn, s string) {
	t.Helper()
	_, err := c.Write([]byte(s))
	require.NoError(t, err)
}

func wantRead(t *testing.T, c net.Conn, want string) {
	t.Helper()
	b := make([]byte, len(want))
	_, err := io.ReadFull(c, b)
	require.NoError(t, err)
	require.Equal(t, want, string(b))
}

func wantSilence(t *testing.T, c net.Conn, d time.Duration) {
	t.Helper()
	require.NoError(t, c.SetReadDeadline(time.Now().Add(d)))
	start := time.Now()
	n, err := c.Read(make([]byte, 1))
	require.Zero(t, n)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	require.Equal(t, d, time.Since(start))
	if ne, ok := errors.AsType[net.Error](err); !ok || !ne.Timeout() {
		t.Fatalf("%v is not a net.Error with Timeout set", err)
	}
	require.NoError(t, c.SetReadDeadline(time.Time{}))
}

func TestFakeNetCutHoldsAndHealDelivers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		c, s := connectPair(t, n)
		n.Cut("n1", "n2:7400")
		mustWrite(t, c, "one ")
		mustWrite(t, s, "back") // the other direction still works
		wantRead(t, c, "back")
		wantSilence(t, s, time.Second)
		mustWrite(t, c, "two")
		time.AfterFunc(time.Minute, func() { n.Heal("n1", "n2") })
		start := time.Now()
		wantRead(t, s, "one two")
		if d := time.Since(start); d != time.Minute {
			t.Fatalf("delivered after %v, want when the link is healed", d)
		}
	})
}

func TestFakeNetCutWriterBlocksUntilDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		c, s := connectPair(t, n)
		n.Isolate("n2")
		require.NoError(t, c.SetWriteDeadline(time.Now().Add(3*time.Second)))
		start := time.Now()
		k, err := c.Write(make([]byte, 1<<20))
		require.Equal(t, fakeWindow, k)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.Equal(t, 3*time.Second, time.Since(start))
		n.HealAll()
		got, err := io.ReadFull(s, make([]byte, fakeWindow))
		require.NoError(t, err, "read %d of the buffered bytes", got)
	})
}

func TestFakeNetWriterBlockedByCutAndClosedPeerEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		c, s := connectPair(t, n)
		n.Isolate("n2")
		s.Close()
		time.AfterFunc(time.Minute, n.HealAll)
		if _, err := c.Write(make([]byte, 1<<20)); !errors.Is(err, syscall.EPIPE) {
			t.Fatalf("got %v, want EPIPE once the peer can answer", err)
		}
	})
}

func TestFakeNetDelayKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		n.SetDefaultDelay(10*time.Millisecond, 0)
		n.SetDelay("n1", "n2", 300*time.Millisecond)
		start := time.Now()
		c, s := connectPair(t, n)
		if d := time.Since(start); d != 310*time.Millisecond {
			t.Fatalf("connected after %v, want one round trip", d)
		}
		start = time.Now()
		mustWrite(t, c, "slow ")
		n.SetDelay("n1", "n2", 0)
		mustWrite(t, c, "fast")
		wantRead(t, s, "slow fast")
		if d := time.Since(start); d != 300*time.Millisecond {
			t.Fatalf("arrived after %v", d)
		}
		mustWrite(t, s, "x")
		start = time.Now()
		wantRead(t, c, "x")
		if d := time.Since(start); d != 10*time.Millisecond {
			t.Fatalf("default delay was %v", d)
		}
	})
}

func TestFakeNetJitterIsSeeded(t *testing.T) {
	arrivals := func(t *testing.T, seed uint64) (out []time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			n := NewFakeNet()
			n.Seed(seed)
			n.SetDefaultDelay(0, time.Second)
			c, s := connectPair(t, n)
			for range 5 {
				start := time.Now()
				mustWrite(t, c, "x")
				wantRead(t, s, "x")
				out = append(out, time.Since(start))
			}
		})
		return out
	}
	a, b, c := arrivals(t, 7), arrivals(t, 7), arrivals(t, 8)
	same := true
	for i := range a {
		if a[i] != b[i] {
			t.Fatalf("seed 7 gave %v, then %v", a, b)
		}
		same = same && a[i] == c[i]
	}
	if same {
		t.Fatalf("seeds 7 and 8 both gave %v", a)
	}
}

func TestFakeNetCloseDeliversThenEOF(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s := connectPair(t, NewFakeNet())
		mustWrite(t, c, "last")
		c.Close()
		_, err := c.Read(nil)
		require.ErrorIs(t, err, net.ErrClosed, "read after close")
		_, err = s.Write([]byte("x"))
		require.ErrorIs(t, err, syscall.EPIPE, "write to closed peer")
		b, err := io.ReadAll(s)
		require.Equal(t, "last", string(b))
		require.NoError(t, err)
	})
}

func TestFakeNetHalfClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s := connectPair(t, NewFakeNet())
		require.NoError(t, c.(interface{ CloseWrite() error }).CloseWrite())
		_, err := s.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		mustWrite(t, s, "still")
		wantRead(t, c, "still")
	})
}

func TestFakeNetKillAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		old := n.Host("n2")
		c, s := connectPair(t, n)
		mustWrite(t, s, "sent")
		n.Kill("n2")
		wantRead(t, c, "sent") // Data that was sent before the kill still arrives.
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ECONNRESET, "after the kill")
		_, err = s.Read(make([]byte, 1))
		require.ErrorIs(t, err, net.ErrClosed, "at the killed host")
		_, err = old.Listen("n2:1")
		require.ErrorIs(t, err, net.ErrClosed, "Listen on a killed host")
		_, err = old.Dial(t.Context(), "n1:1")
		require.ErrorIs(t, err, net.ErrClosed, "Dial from a killed host")
		_, err = n.Host("n1").Dial(t.Context(), "n2:1")
		require.ErrorIs(t, err, syscall.ECONNREFUSED, "dial of a dead process")
		c, s = connectPair(t, n) // a new handle of the same host
		mustWrite(t, c, "again")
		wantRead(t, s, "again")
	})
}

func TestFakeNetPowerCutIsSilentUntilBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		c, _ := connectPair(t, n)
		n.Isolate("n2")
		n.Kill("n2")
		wantSilence(t, c, time.Hour)
		n.Rejoin("n2")
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ECONNRESET, "after the reboot")
	})
}

func TestFakeNetDropAndResets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		c, s := connectPair(t, n)
		n.Cut("n1", "n2")
		n.Drop("n2", "n1")
		for _, e := range []net.Conn{c, s} {
			_, err := e.Read(make([]byte, 1))
			require.ErrorIs(t, err, syscall.ECONNRESET, "dropped connection")
		}
		n.HealAll()
		c, s = connectPair(t, n)
		n.SetResets(1)
		_, err := c.Write([]byte("x"))
		require.ErrorIs(t, err, syscall.ECONNRESET, "write with certain reset")
		_, err = s.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ECONNRESET, "read at the other end")
	})
}

func TestFakeNetFreeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		c, s := connectPair(t, n)
		l, err := n.Host("n2").Listen(":2")
		require.NoError(t, err)
		defer l.Close()
		n.Freeze("n2")
		mustWrite(t, c, "hello")
		mustWrite(t, s, "held")
		wantSilence(t, s, time.Minute)
		wantSilence(t, c, time.Minute)
		_, err = n.Host("n1").Dial(t.Context(), "n2:2")
		require.NoError(t, err, "a stopped process's kernel still connects")
		accepted := make(chan time.Time)
		go func() { _, _ = l.Accept(); accepted <- time.Now() }()
		time.Sleep(time.Minute)
		thawed := time.Now()
		n.Thaw("n2")
		if at := <-accepted; !at.Equal(thawed) {
			t.Fatalf("accepted %v before thawing", thawed.Sub(at))
		}
		wantRead(t, s, "hello")
		wantRead(t, c, "held")
	})
}

func TestFakeNetDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewFakeNet()
		h1, h2 := n.Host("n1"), n.Host("n2")
		_, err := h1.Dial(t.Context(), "nowhere:1")
		require.ErrorIs(t, err, errNoHost, "unknown host")
		_, err = h2.Listen("n1:1")
		require.ErrorIs(t, err, syscall.EADDRNOTAVAIL, "foreign address")
		l, err := h2.Listen("n2:0")
		require.NoError(t, err)
		defer l.Close()
		_, err = h2.Listen(l.Addr().String())
		require.ErrorIs(t, err, syscall.EADDRINUSE, "used address")
		n.Cut("n2", "n1") // Losing only the reply also prevents the connection.
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		start := time.Now()
		_, err = h1.Dial(ctx, l.Addr().String())
		require.ErrorIs(t, err, context.DeadlineExceeded, "dial over a cut link")
		require.Equal(t, 2*time.Second, time.Since(start), "dial over a cut link")
		time.AfterFunc(time.Second, n.HealAll)
		c, err := h1.Dial(t.Context(), l.Addr().String())
		require.NoError(t, err, "dial while the link is healed")
		if got := hostOf(c.LocalAddr().String()); got != "n1" {
			t.Fatalf("source host %q", got)
		}
	})
}

func TestFakeNetReadDeadlineFromOutsideInterrupts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := connectPair(t, NewFakeNet())
		time.AfterFunc(time.Second, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}
