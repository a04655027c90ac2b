package container

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/internal/util/limit"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tcpalive"
)

// lostNodeTimeout is how long a node may be silent before the gateway ends its sessions. The clients' own timeouts do
// not notice that silence, because the gateway answers them.
const lostNodeTimeout = 5 * time.Second

// RunGateway forwards the ports of the proxy and the web page to the same ports of any running host, until ctx ends.
// Compose can publish a port of only one container, so a port that a node published would fail with that node. The
// gateway knows nothing about roles, because the proxy of each node routes to the current primaries.
func RunGateway(ctx context.Context, hosts []string, log *slog.Logger) error {
	g := &gateway{hosts: hosts, probePort: probePort, log: log}
	servers, ctx := errgroup.WithContext(ctx)
	for _, port := range []string{primaryProxyPort, workerProxyPort, standbyProxyPort, apiPort} {
		servers.Go(func() error {
			l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+port)
			if err == nil {
				g.serve(ctx, l, port)
			}
			return err
		})
	}
	return servers.Wait()
}

type gateway struct {
	hosts     []string
	probePort string
	log       *slog.Logger
	// preferred is the index of the host that was last found ready. All connections go there, because a login to the
	// web page is valid on only one node.
	preferred  atomic.Int64
	hostChoice limit.Coalescer[string] // lets a burst of connections share one choice of a host
}

// serve forwards the connections of l to the given port until ctx ends.
func (g *gateway) serve(ctx context.Context, l net.Listener, port string) {
	context.AfterFunc(ctx, func() { _ = l.Close() })
	for {
		if client, err := l.Accept(); err == nil {
			go g.forward(ctx, client, port)
		} else if !poll.Sleep(ctx, retryInterval) { // The process may have run out of file descriptors.
			return
		}
	}
}

func (g *gateway) forward(ctx context.Context, client net.Conn, port string) {
	defer client.Close()
	_ = tcpalive.Watch(client.(*net.TCPConn), tcpalive.DefaultTimeout) // This fails only if the client has left.
	server, err := g.dialChosenHost(ctx, port)
	if err != nil {
		g.log.Warn("could not forward a connection to any node", "error", err)
		return
	}
	defer server.Close()
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.(*net.TCPConn).CloseWrite()
	}()
	_, _ = io.Copy(client, server)
}

func (g *gateway) dialChosenHost(ctx context.Context, port string) (net.Conn, error) {
	host, err := g.hostChoice.Do(ctx, "", g.chooseHost)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, quickQueryTimeout)
	defer cancel()
	return tcpalive.Dial(ctx, net.JoinHostPort(host, port), lostNodeTimeout)
}

// chooseHost returns a host that is ready. During a failover there is none, and any host that answers will do.
func (g *gateway) chooseHost(ctx context.Context) string {
	first, answering := int(g.preferred.Load()), ""
	for offset := range g.hosts {
		i := (first + offset) % len(g.hosts)
		probeCtx, cancel := context.WithTimeout(ctx, quickQueryTimeout)
		code, _, _ := getURL(probeCtx, "http://"+net.JoinHostPort(g.hosts[i], g.probePort)+"/readiness")
		cancel()
		if code == http.StatusOK {
			if g.preferred.Swap(int64(i)) != int64(i) {
				g.log.Info("forwarding new connections to another node", "node", g.hosts[i])
			}
			return g.hosts[i]
		}
		if code != 0 {
			answering = cmp.Or(answering, g.hosts[i])
		}
	}
	return cmp.Or(answering, g.hosts[first])
}
