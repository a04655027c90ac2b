package citusadmin

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/node/env"
	"matriarch/pgmanager"
)

// Disconnector closes the connections of this node's PostgreSQL to the former primaries of other groups.
type Disconnector struct {
	*env.Env
	pg    *pgmanager.Instance
	moved chan struct{} // signals that a group's primary may have changed
}

// NewDisconnector returns the Disconnector for a server.
func NewDisconnector(e *env.Env, pg *pgmanager.Instance) *Disconnector {
	return &Disconnector{e, pg, make(chan struct{}, 1)}
}

// OnPrimaryChange wakes Run. It does not block.
func (n *Disconnector) OnPrimaryChange() {
	select {
	case n.moved <- struct{}{}:
	default:
	}
}

const (
	disconnectEvery = 250 * time.Millisecond
	disconnectFor   = 10 * time.Second // sessions connect to it again until pg_dist_node has changed
)

// Run frees the sessions that wait for another group's former primary. They hold locks, and a frozen or lost host never ends their connections.
func (n *Disconnector) Run(ctx context.Context) error {
	if n.CatchUp(ctx) != nil {
		return nil //nolint:nilerr // the node is stopping
	}
	var since map[fsm.NodeID]time.Time
	for {
		s, next := n.State(), map[fsm.NodeID]time.Time{}
		moved, again := n.moved, (<-chan time.Time)(nil)
		var addrs []netip.AddrPort
		for _, d := range decide.Deposed(s, n.Self.NodeID) {
			next[d.ID] = cmp.Or(since[d.ID], time.Now())
			age := time.Since(next[d.ID])
			if age >= disconnectFor {
				continue
			}
			moved, again = nil, time.After(disconnectEvery)
			if age >= disconnectEvery { // a node that was cut off passes quickly through old failovers
				addrs = append(addrs, linkAddresses(ctx, d.Postgres, s.Cluster.Settings.CitusPoolPort)...)
			}
		}
		if since = next; len(addrs) > 0 {
			again = time.After(n.disconnect(addrs))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-moved:
		case <-again:
		}
	}
}

// disconnect makes one attempt, and says when to make the next.
func (n *Disconnector) disconnect(addrs []netip.AddrPort) time.Duration {
	closed, err := n.pg.Host.Disconnect(addrs)
	if err != nil {
		n.Log.Warn("sessions may wait for a former primary until its host answers: stop its PostgreSQL or restart that host", "error", err)
		return disconnectFor
	}
	if closed > 0 {
		n.Log.Info("closed connections to a former primary", "connections", closed, "addresses", addrs)
	}
	return disconnectEvery
}

// linkAddresses are where Citus reaches a server or its pool; none if the name does not resolve.
func linkAddresses(ctx context.Context, server string, pool int) (out []netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	host, text, _ := net.SplitHostPort(server)
	port, _ := strconv.Atoi(text)
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, ip := range ips {
		for _, p := range []int{port, pool} {
			if p != 0 {
				out = append(out, netip.AddrPortFrom(ip.Unmap().WithZone(""), uint16(p)))
			}
		}
	}
	return out
}
