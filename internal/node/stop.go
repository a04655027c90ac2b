package node

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"matriarch/internal/util/poll"
)

// stopPostgres stops PostgreSQL cleanly, releases the lease and shuts the sentinel down.
func (n *node) stopPostgres() error {
	return poll.WhileAdvancing(context.Background(), stopStallLimit, n.pg.Checkpointer.ReadProgress, n.stopServer)
}

// stopStallLimit is for how long the stop of PostgreSQL may make no progress. TimeoutStopSec in the systemd unit is
// longer than this limit, the drain of the clients and the default of stop.handover_timeout together.
const stopStallLimit = 90 * time.Second

func (n *node) stopServer(ctx context.Context) error {
	if !n.Env.Management.IsActive() { // The server belongs to Patroni.
		return n.sentinel.Dismiss(ctx)
	}
	if err := n.agent.Stop(ctx); err != nil {
		n.Env.Log.Warn("could not complete every step of the shutdown", "error", err)
	}
	return n.sentinel.Shutdown(ctx)
}

// stopDuplicate stops PostgreSQL and the sentinel on a host that is a copy of a running node. The copy could otherwise
// acknowledge commits under the name of the original node. No lease is released, because a lease in this node's name
// belongs to the original.
func (n *node) stopDuplicate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopStallLimit)
	defer cancel()
	return errors.Join(n.sentinel.Stop(ctx, false), n.sentinel.Shutdown(ctx))
}

// closeServers closes the servers on the node's ports, so that their goroutines return.
func (n *node) closeServers() {
	for _, server := range []io.Closer{n.http, n.join, n.users, n.rpc, n.Env.Mux} {
		_ = server.Close()
	}
}

// close closes the node's ports, connections and Raft store. PostgreSQL and the sentinel keep running.
func (n *node) close() error {
	var errs []error
	if n.http != nil {
		errs = append(errs, n.http.Close())
	}
	if n.citus != nil {
		n.citus.Close()
	}
	if n.sentinel != nil {
		errs = append(errs, ignoreError(n.sentinel.Close(), net.ErrClosed))
	}
	if n.Env.Consensus != nil {
		errs = append(errs, n.Env.Consensus.Close())
	}
	if n.Env.Client != nil {
		n.Env.Client.Close()
	}
	if n.Env.Mux != nil {
		errs = append(errs, n.Env.Mux.Close())
	}
	if n.pg != nil {
		n.pg.Close()
	}
	return errors.Join(errs...)
}
