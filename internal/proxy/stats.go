package proxy

import (
	"maps"
	"sync"
	"sync/atomic"
)

// Reason is the reason why the proxy refused a client.
type Reason string

// The reasons for a refusal. The values appear in metric labels, so they must not change.
const (
	RefusedLimit       Reason = "limit"        // the listener had MaxConns connections
	RefusedClientLimit Reason = "client_limit" // the client's address had MaxPerClient connections
	RefusedNoServer    Reason = "no_server"    // no server accepted the client within WaitLimit
	RefusedTimeout     Reason = "timeout"      // the client sent no startup packet within StartupTimeout
	RefusedMalformed   Reason = "malformed"    // the startup packet or the PROXY header was invalid
	RefusedAccessRule  Reason = "access_rule"  // pg_hba.conf may reject the address of a client that would pass through
)

// ListenerStats contains the connection statistics of one proxy port. The counters are totals since the Proxy was
// created.
type ListenerStats struct {
	Kind     Kind              `json:"kind"`
	Addr     string            `json:"addr"`              // the listening address
	Accepted uint64            `json:"accepted"`          // connections within the limits, except status requests
	Active   int               `json:"active"`            // sessions attached to a server now
	Waiting  int               `json:"waiting"`           // clients that wait for a server now
	Refused  map[Reason]uint64 `json:"refused,omitempty"` // refused clients; unused reasons are absent
	Cancels  uint64            `json:"cancels"`           // cancel requests forwarded
	RoleLost uint64            `json:"role_lost"`         // sessions ended because their server lost the role
	ToServer uint64            `json:"bytes_to_server"`   // bytes relayed to servers, without startup packets
	ToClient uint64            `json:"bytes_to_client"`   // bytes relayed to clients, without startup responses
	Servers  []ServerStats     `json:"servers,omitempty"` // the servers that currently have the listener's role

	// RefusalReason says why the port refuses all connections. The agent fills it in.
	RefusalReason string `json:"refusal_reason,omitempty"`
	// PassThroughReason says why a port in mode move passes new sessions through. The agent adds its own reasons.
	PassThroughReason string `json:"pass_through_reason,omitempty"`
}

// ServerStats describes one PostgreSQL server to which a listener forwards sessions.
type ServerStats struct {
	Name     string `json:"name"`
	Addr     string `json:"addr"`
	Sessions int    `json:"sessions"`           // sessions from this listener, including those still connecting
	Draining bool   `json:"draining,omitempty"` // the server gets no new sessions
}

// counters holds the live statistics of one listener. It is safe for concurrent use.
type counters struct {
	open, active, waiting                           atomic.Int64
	accepted, cancels, roleLost, toServer, toClient atomic.Uint64

	mu      sync.Mutex
	refused map[Reason]uint64
}

func (c *counters) addRefusal(r Reason) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refused == nil {
		c.refused = map[Reason]uint64{}
	}
	c.refused[r]++
}

// Stats returns the counters of every listener, in the order of the configuration.
func (p *Proxy) Stats() []ListenerStats {
	var out []ListenerStats
	for _, l := range p.listeners {
		c := &l.count
		c.mu.Lock()
		refused := maps.Clone(c.refused)
		c.mu.Unlock()
		out = append(out, ListenerStats{
			Kind: l.Kind, Addr: l.tcp.Addr().String(), Accepted: c.accepted.Load(), Active: int(c.active.Load()),
			Waiting: int(c.waiting.Load()),
			Refused: refused, Cancels: c.cancels.Load(), RoleLost: c.roleLost.Load(), ToServer: c.toServer.Load(),
			ToClient: c.toClient.Load(),
			Servers:  l.balancer.serverStats(),
		})
		if l.MovesSessions && l.policies.restrictsTLS(l.balancer.listTargets()) {
			out[len(out)-1].PassThroughReason = RestrictedTLSReason
		}
	}
	return out
}

// NextConnection returns a channel that is closed by the next new connection. It is nil while a client is connected,
// because the statistics may then change at any time.
func (p *Proxy) NextConnection() <-chan struct{} {
	next := p.accepts.Next()
	for _, l := range p.listeners {
		if l.count.open.Load() > 0 {
			return nil
		}
	}
	return next
}
