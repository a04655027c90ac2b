package container

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/internal/poll"
)

const gatewayDialTimeout = time.Second

// RunGateway forwards the ports of the proxy and the web page to the same ports of any running host, until ctx ends.
// Compose can publish a port of only one container, so a port that a node published would fail with that node. The
// gateway knows nothing about roles, because the proxy of each node routes to the current primaries.
func RunGateway(ctx context.Context, hosts []string, log *slog.Logger) error {
	g := &gateway{hosts: hosts, log: log}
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
	hosts []string
	log   *slog.Logger
	// preferred is the index of the host that answered last. All connections go there, because a login to the web page
	// is valid on only one node.
	preferred atomic.Int64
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
	server, err := g.dialAnyHost(ctx, port)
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

func (g *gateway) dialAnyHost(ctx context.Context, port string) (net.Conn, error) {
	dialer := net.Dialer{
		Timeout:         gatewayDialTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 5},
	}
	var errs []error
	first := int(g.preferred.Load())
	for offset := range g.hosts {
		i := (first + offset) % len(g.hosts)
		conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(g.hosts[i], port))
		if err == nil {
			g.preferred.Store(int64(i))
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}
