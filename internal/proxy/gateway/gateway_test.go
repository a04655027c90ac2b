package gateway

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy"
)

// fakeProxy answers status requests. In a session, it sends its address and then echoes the client's data.
type fakeProxy struct {
	net.Listener
	status atomic.Pointer[proxy.PortStatus]
}

const greeting = "session\n"

func startFakeProxy(t *testing.T, ip string, port uint16, status proxy.PortStatus) *fakeProxy {
	l, err := net.Listen("tcp", fmt.Sprintf("%s:%d", ip, port))
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	p := &fakeProxy{Listener: l}
	p.status.Store(&status)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				first := make([]byte, len(greeting))
				io.ReadFull(conn, first)
				if string(first) != greeting {
					json.NewEncoder(conn).Encode(p.status.Load())
					return
				}
				fmt.Fprintln(conn, ip)
				io.Copy(conn, conn)
			}()
		}
	}()
	return p
}

func (p *fakeProxy) port() uint16 { return uint16(p.Addr().(*net.TCPAddr).Port) }

// startRouter offers a port of some IP addresses of one host name, and returns a function that opens a session.
func startRouter(t *testing.T, port uint16, ips ...string) (*router, func() *bufio.ReadWriter) {
	ctx := t.Context()
	listeners, err := listen(ctx, []string{"127.0.0.1"}, 0)
	require.NoError(t, err)
	r := newRouter(ctx, Port{Remote: port}, slog.New(slog.DiscardHandler))
	r.setAddresses(ctx, "db", ips)
	go r.run(ctx)
	go r.serve(ctx, listeners[0])
	return r, func() *bufio.ReadWriter {
		conn, err := net.Dial("tcp", listeners[0].Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		io.WriteString(conn, greeting)
		return bufio.NewReadWriter(bufio.NewReader(conn), bufio.NewWriter(conn))
	}
}

func readLine(t *testing.T, session *bufio.ReadWriter) string {
	t.Helper()
	require.NoError(t, session.Flush())
	line, err := session.ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(line)
}

func TestClientsWaitAndFollowFailover(t *testing.T) {
	a := startFakeProxy(t, "127.0.0.2", 0, proxy.PortStatus{})
	b := startFakeProxy(t, "127.0.0.3", a.port(), proxy.PortStatus{})
	_, connect := startRouter(t, a.port(), "127.0.0.4", "127.0.0.3", "127.0.0.2")
	first := connect()
	a.status.Store(new(lead(1)))
	require.Equal(t, "127.0.0.2", readLine(t, first), "the client waits for a node that can serve")

	b.status.Store(new(afterFailover(lead(2))))
	_, err := first.ReadByte()
	require.ErrorIs(t, err, io.EOF, "an idle session of the node that has missed the failover")
	require.Equal(t, "127.0.0.3", readLine(t, connect()))
}

func TestFormerAddressKeepsItsSessions(t *testing.T) {
	a := startFakeProxy(t, "127.0.0.2", 0, lead(1))
	startFakeProxy(t, "127.0.0.3", a.port(), follow(1))
	r, connect := startRouter(t, a.port(), "127.0.0.2")
	first := connect()
	require.Equal(t, "127.0.0.2", readLine(t, first))

	r.setAddresses(t.Context(), "db", []string{"127.0.0.3"})
	require.Equal(t, "127.0.0.3", readLine(t, connect()))
	first.WriteString("still here\n")
	require.Equal(t, "still here", readLine(t, first))
}

func TestPortInUse(t *testing.T) {
	taken := startFakeProxy(t, "127.0.0.1", 0, proxy.PortStatus{}).port()
	err := Run(t.Context(), Config{Ports: []Port{{Local: taken}}, Log: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, fmt.Sprintf("port %d of 127.0.0.1 is in use", taken))
}
