package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
)

// countingNetwork counts the connections that a network opens.
type countingNetwork struct {
	Network
	dials atomic.Int32
}

func (c *countingNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c.dials.Add(1)
	return c.Network.Dial(ctx, addr)
}

type rpcFixture struct {
	net    *transporttest.FakeNet
	dialer *countingNetwork
	srv    *RPCServer
	client *Client
	logs   logs
}

const (
	nodeS = "11111111-0000-4000-8000-000000000001"
	nodeC = "22222222-0000-4000-8000-000000000002"
	addrS = "n1:7400"
)

// withRPCServer runs body in a synctest bubble, with a server on n1 and a client on n2.
func withRPCServer(t *testing.T, body func(t *testing.T, b *rpcFixture)) {
	synctest.Test(t, func(t *testing.T) {
		b := &rpcFixture{net: transporttest.NewFakeNet()}
		ca := newCA(t, clusterA)
		cfg := ServerConfig{Identity: identity(t, ca, nodeS, 1), Log: b.logs.logger()}
		m, err := Listen(b.net.Host("n1"), addrS, cfg)
		require.NoError(t, err)
		b.srv = NewRPCServer(b.logs.logger())
		b.dialer = &countingNetwork{Network: b.net.Host("n2")}
		b.client = NewClient(&Dialer{Network: b.dialer, Identity: identity(t, ca, nodeC, 1)})
		go func() { _ = b.srv.Serve(m.Listener(KindRPC)) }()
		defer func() {
			b.client.Close()
			b.srv.Close()
			m.Close()
			b.net.HealAll()
			time.Sleep(time.Minute) // Let pending dials and TLS shutdowns finish.
		}()
		body(t, b)
	})
}

type (
	greetReq  struct{ Name string }
	greetResp struct{ Text string }
)

func TestRPCCallAndReuse(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "greet", func(_ context.Context, from Peer, r greetReq) (greetResp, error) {
			return greetResp{r.Name + " from " + from.NodeID}, nil
		})
		for i := range 20 {
			var resp greetResp
			require.NoError(t, b.client.Call(t.Context(), addrS, nodeS, "greet", greetReq{fmt.Sprint(i)}, &resp))
			if want := fmt.Sprint(i) + " from " + nodeC; resp.Text != want {
				t.Fatalf("got %q, want %q", resp.Text, want)
			}
		}
		require.NoError(t, b.client.Call(t.Context(), addrS, nodeS, "greet", greetReq{}, nil), "dropped answer")
		if n := b.dialer.dials.Load(); n != 1 {
			t.Fatalf("%d connections for consecutive calls, want 1", n)
		}
		// A call that expects another node must not reuse the first connection.
		err := b.client.Call(t.Context(), addrS, nodeC, "greet", greetReq{}, nil)
		require.ErrorIs(t, err, ErrOtherNode, "wrong node")
		require.ErrorContains(t, err, addrS, "wrong node")
		require.NoError(t, b.client.Call(t.Context(), addrS, "", "greet", greetReq{}, nil), "any node")
	})
}

func TestRPCErrors(t *testing.T) {
	full := &Error{Code: CodeNotLeader, Message: "not the leader", Hint: "ask there", Leader: "n3:7400"}
	for _, c := range []struct {
		name string
		err  error
		want *Error
	}{
		{"unwrapped", full, full},
		{"wrapped", fmt.Errorf("decide: %w", full), full},
		{"unknown", errors.New("disk on fire"), &Error{Code: CodeInternal, Message: "disk on fire"}},
		{
			"deadline",
			fmt.Errorf("wait: %w", context.DeadlineExceeded),
			&Error{Code: CodeTimeout, Message: "wait: context deadline exceeded"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			withRPCServer(t, func(t *testing.T, b *rpcFixture) {
				Register(b.srv, "x", func(context.Context, Peer, struct{}) (struct{}, error) {
					return struct{}{}, c.err
				})
				err := b.client.Call(t.Context(), addrS, nodeS, "x", struct{}{}, nil)
				got, ok := errors.AsType[*Error](err)
				if !ok {
					t.Fatalf("%v is not an *Error", err)
				}
				if d := cmp.Diff(c.want, got); d != "" {
					t.Fatal(d)
				}
			})
		})
	}
}

func codeOf(err error) string {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}

func TestRPCRefusals(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "size", func(_ context.Context, _ Peer, s string) (int, error) { return len(s), nil })
		Register(b.srv, "big", func(_ context.Context, _ Peer, n int) (string, error) {
			return strings.Repeat("x", n), nil
		})
		Register(b.srv, "panic", func(context.Context, Peer, struct{}) (struct{}, error) { panic("at the disco") })
		call := func(name string, req, resp any) error {
			return b.client.Call(t.Context(), addrS, nodeS, name, req, resp)
		}
		var n int
		err := call("size", strings.Repeat("x", MaxRequest-2), &n)
		require.NoError(t, err, "largest request")
		require.Equal(t, MaxRequest-2, n, "largest request")
		if err := call("size", strings.Repeat("x", MaxRequest-1), &n); codeOf(err) != CodeTooLarge {
			t.Fatalf("request above the limit: %v", err)
		}
		require.ErrorContains(t, call("big", MaxAnswer, nil), "larger than", "answer above the limit")
		if err := call("size", 17, nil); codeOf(err) != CodeBadRequest {
			t.Fatalf("wrong type: %v", err)
		}
		err = call("nosuch", 17, nil)
		require.Equal(t, CodeNotFound, codeOf(err), "unknown call")
		require.ErrorContains(t, err, "nosuch", "unknown call")
		err = call("panic", struct{}{}, nil)
		if codeOf(err) != CodeInternal || strings.Contains(err.Error(), "disco") {
			t.Fatalf("panic: %v", err)
		}
		if !strings.Contains(b.logs.String(), "at the disco") {
			t.Fatal("the panic is not in the log")
		}
		require.NoError(t, call("size", "still alive", &n))
	})
}

func TestRPCServerLimitsBodiesItself(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "size", func(_ context.Context, _ Peer, s string) (int, error) { return len(s), nil })
		c, err := b.client.anyNode.DialContext(t.Context(), "tcp", poolKey(addrS, nodeS))
		require.NoError(t, err)
		defer c.Close()
		_, _ = fmt.Fprintf(c, "POST /rpc/size HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", MaxRequest+1)
		go func() { _, _ = c.Write(make([]byte, MaxRequest+1)) }()
		wantRead(t, c, "HTTP/1.1 413 Request Entity Too Large")
	})
}

func TestRPCSlowBodyTimesOut(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "size", func(_ context.Context, _ Peer, s string) (int, error) { return len(s), nil })
		c, err := b.client.anyNode.DialContext(t.Context(), "tcp", poolKey(addrS, nodeS))
		require.NoError(t, err)
		defer c.Close()
		_, _ = c.Write([]byte("POST /rpc/size HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n\"abc"))
		start := time.Now()
		wantRead(t, c, "HTTP/1.1 400")
		if d := time.Since(start); d != bodyTimeout {
			t.Fatalf("the request was rejected after %v", d)
		}
	})
}

func TestRPCDeadlineReachesHandler(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		ended := make(chan time.Duration, 1)
		Register(b.srv, "wait", func(ctx context.Context, _ Peer, _ struct{}) (struct{}, error) {
			start := time.Now()
			<-ctx.Done()
			ended <- time.Since(start)
			return struct{}{}, ctx.Err()
		})
		// The server cannot learn from the connection that the caller has timed out.
		time.AfterFunc(time.Second, func() { b.net.Isolate("n2") })
		start := time.Now()
		err := b.client.Call(ctxFor(t, 3*time.Second), addrS, nodeS, "wait", struct{}{}, nil)
		require.Error(t, err)
		require.LessOrEqual(t, time.Since(start), 3*time.Second)
		if d := <-ended; d < 2990*time.Millisecond || d > 3*time.Second {
			t.Fatalf("handler ended after %v", d)
		}
		b.net.HealAll()
		start = time.Now()
		err = b.client.Call(t.Context(), addrS, nodeS, "wait", struct{}{}, nil)
		require.Error(t, err, "no deadline given")
		require.Equal(t, defaultCallTimeout, time.Since(start), "no deadline given")
	})
}

func TestRPCCancelReachesHandler(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		ended := make(chan error, 1)
		Register(b.srv, "wait", func(ctx context.Context, _ Peer, _ struct{}) (struct{}, error) {
			<-ctx.Done()
			ended <- ctx.Err()
			return struct{}{}, ctx.Err()
		})
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		start := time.Now()
		err := b.client.Call(ctx, addrS, nodeS, "wait", struct{}{}, nil)
		e, answered := errors.AsType[*Error](err) // The handler's answer may arrive before the cancellation.
		if !errors.Is(err, context.Canceled) && (!answered || e.Message != context.Canceled.Error()) {
			t.Fatalf("%v (%T)", err, errors.Unwrap(err))
		}
		err = <-ended
		require.ErrorIs(t, err, context.Canceled, "handler")
		require.Equal(t, time.Second, time.Since(start), "handler")
	})
}

// TestRPCLongHandler checks that the timeouts for reading a request do not limit the handler's running time.
func TestRPCLongHandler(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "work", func(ctx context.Context, _ Peer, d time.Duration) (string, error) {
			select {
			case <-time.After(d):
				return "done", nil
			case <-ctx.Done():
				return "", ctx.Err()
			}
		})
		var got string
		err := b.client.Call(ctxFor(t, 5*time.Minute), addrS, nodeS, "work", 4*time.Minute, &got)
		require.NoError(t, err)
		require.Equal(t, "done", got)
	})
}

func TestRPCCutAndHeal(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "ok", func(context.Context, Peer, struct{}) (struct{}, error) { return struct{}{}, nil })
		call := func(d time.Duration) error {
			return b.client.Call(ctxFor(t, d), addrS, nodeS, "ok", struct{}{}, nil)
		}
		require.NoError(t, call(time.Second))
		b.net.Cut("n1", "n2")
		for range 3 {
			start := time.Now()
			err := call(time.Second)
			require.ErrorIs(t, err, context.DeadlineExceeded, "over a cut link")
			require.Equal(t, time.Second, time.Since(start), "over a cut link")
		}
		b.net.HealAll()
		require.NoError(t, call(time.Second), "after healing")
	})
}

func TestRPCAfterResetAndServerKill(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "ok", func(context.Context, Peer, struct{}) (struct{}, error) { return struct{}{}, nil })
		require.NoError(t, b.client.Call(t.Context(), addrS, nodeS, "ok", struct{}{}, nil))
		b.net.Drop("n1", "n2")
		require.NoError(t, b.client.Call(t.Context(), addrS, nodeS, "ok", struct{}{}, nil),
			"after a reset of the idle connection")
		b.net.Kill("n1")
		err := b.client.Call(t.Context(), addrS, nodeS, "ok", struct{}{}, nil)
		require.Error(t, err, "a killed server answered")
	})
}

func TestRepeatedFailureIsLoggedOnceAMinute(t *testing.T) {
	withRPCServer(t, func(t *testing.T, b *rpcFixture) {
		Register(b.srv, "fail", func(context.Context, Peer, struct{}) (struct{}, error) {
			return struct{}{}, errors.New("the server is starting")
		})
		for range 90 {
			require.ErrorContains(t, b.client.Call(t.Context(), addrS, nodeS, "fail", struct{}{}, nil), "is starting")
			time.Sleep(time.Second)
		}
		require.Equal(t, 2, strings.Count(b.logs.String(), "request failed"))
	})
}
