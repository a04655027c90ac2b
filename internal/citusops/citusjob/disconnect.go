package citusjob

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/env"
	"matriarch/internal/losthost"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
)

// Disconnector closes the connections between this node's PostgreSQL and the former primaries of other groups.
type Disconnector struct {
	Env  *env.Env
	pg   *pgmanager.Instance
	wake poll.Signal // signals that a group's primary may have changed
}

// NewDisconnector returns the Disconnector for a server.
func NewDisconnector(e *env.Env, pg *pgmanager.Instance) *Disconnector {
	return &Disconnector{e, pg, poll.NewSignal()}
}

// OnPrimaryChange notifies the Disconnector that a group's primary may have changed. It does not block.
func (dc *Disconnector) OnPrimaryChange() { dc.wake.Notify() }

const (
	disconnectInterval = 250 * time.Millisecond
	disconnectPeriod   = 10 * time.Second // Sessions reconnect to a former primary until pg_dist_node has changed.
)

// Run closes the local server's connections to the former primaries of other groups, until ctx ends. A session that
// waits on such a connection holds locks, and a frozen or lost host would never close the connection.
func (dc *Disconnector) Run(ctx context.Context) error {
	if dc.Env.CatchUp(ctx) != nil {
		return nil //nolint:nilerr // The node is stopping.
	}
	var since map[fsm.NodeID]time.Time
	for {
		s, next := dc.Env.State(), map[fsm.NodeID]time.Time{}
		wake, retry := dc.wake, (<-chan time.Time)(nil)
		var addrs []netip.AddrPort
		var replaced []fsm.Node
		for _, d := range decide.ReplacedPrimaries(s, dc.Env.Self.NodeID) {
			next[d.ID] = cmp.Or(since[d.ID], time.Now())
			age := time.Since(next[d.ID])
			if age >= disconnectPeriod {
				continue
			}
			wake, retry = nil, time.After(disconnectInterval)
			if age >= disconnectInterval { // A node that catches up passes quickly through old failovers.
				addrs = append(addrs, resolveCitusAddresses(ctx, d.Postgres, s.Cluster.Settings.CitusPoolPort)...)
				replaced = append(replaced, d)
			}
		}
		since = next
		if len(addrs) > 0 {
			retry = time.After(dc.disconnect(addrs))
		}
		for _, former := range replaced {
			dc.terminateSessionsOf(ctx, s, former)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wake:
		case <-retry:
		}
	}
}

// disconnect closes the local server's connections to the given addresses of former primaries. It returns how long the
// caller should wait before calling it again.
func (dc *Disconnector) disconnect(addrs []netip.AddrPort) time.Duration {
	closed, err := dc.pg.Host.Postmaster.Disconnect(addrs)
	if err != nil {
		dc.Env.Log.Warn("could not close Citus connections to a former primary, so queries may hang: stop PostgreSQL "+
			"on the former primary or restart its host", "error", err)
		return disconnectPeriod
	}
	if closed > 0 {
		dc.Env.Log.Info("closed Citus connections to a former primary", "connections", closed, "addresses", addrs)
	}
	return disconnectInterval
}

// resolveCitusAddresses returns the IP addresses and ports at which Citus reaches a server, directly or through its
// connection pooler on the port pool. It returns no address if the server's host name does not resolve.
func resolveCitusAddresses(ctx context.Context, server string, pool int) []netip.AddrPort {
	if pool == 0 {
		return losthost.Resolve(ctx, server)
	}
	return losthost.Resolve(ctx, server, net.JoinHostPort(hostOf(server), strconv.Itoa(pool)))
}

// terminateSessionsOf ends the sessions that Citus has opened from a former primary. If only its disk or its PostgreSQL
// hangs, its host keeps them alive, with their locks. The sessions of nodes that share a host are indistinguishable.
func (dc *Disconnector) terminateSessionsOf(ctx context.Context, s *fsm.State, former fsm.Node) {
	sharesHost := func(n fsm.Node) bool { return n.ID != former.ID && hostOf(n.Postgres) == hostOf(former.Postgres) }
	if slices.ContainsFunc(s.Servers(), sharesHost) {
		return
	}
	err := dc.pg.Server.TerminateSessionsFrom(ctx, losthost.Resolve(ctx, former.Postgres), "citus_", time.Now())
	if err != nil {
		dc.Env.Log.Warn("the sessions of a former primary may still hold locks", "node", former.Name, "error", err)
	}
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}
