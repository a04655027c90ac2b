package node

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	disconnectEvery = 250 * time.Millisecond
	disconnectFor   = 10 * time.Second // sessions connect to it again until pg_dist_node has changed
)

// leaveDeposed frees the sessions that wait for another group's former primary. They hold locks, and a frozen or lost host never ends their connections.
func (n *node) leaveDeposed(ctx context.Context) error {
	if n.catchUp(ctx) != nil {
		return nil //nolint:nilerr // the node is stopping
	}
	var since map[fsm.NodeID]time.Time
	for {
		s, next := n.consensus.State(), map[fsm.NodeID]time.Time{}
		moved, again := n.moved, (<-chan time.Time)(nil)
		var addrs []netip.AddrPort
		for _, d := range decide.Deposed(s, n.id.NodeID) {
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
func (n *node) disconnect(addrs []netip.AddrPort) time.Duration {
	closed, err := n.pg.Disconnect(addrs)
	if err != nil {
		n.log.Warn("sessions may wait for a former primary until its host answers: stop its PostgreSQL or restart that host", "error", err)
		return disconnectFor
	}
	if closed > 0 {
		n.log.Info("closed connections to a former primary", "connections", closed, "addresses", addrs)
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
