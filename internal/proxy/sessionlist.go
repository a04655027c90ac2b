package proxy

import (
	"net"
	"net/netip"
)

// maxListedSessions keeps a SessionList within the size of one message to the agent.
const maxListedSessions = 4000

// SessionInfo says which client uses which backend. A session that passes through has only a Port to
// identify its backend. Any other has User, Database and PID instead.
type SessionInfo struct {
	Client   string `json:"client"` // host:port
	User     string `json:"user,omitempty"`
	Database string `json:"database,omitempty"`
	PID      uint32 `json:"pid,omitempty"`
	Server   string `json:"server,omitempty"`      // the node's name; set only in a SessionList
	Port     int    `json:"client_port,omitempty"` // the proxy's port, as in pg_stat_activity.client_port
}

// SessionList has the sessions of a proxy, in no particular order.
type SessionList struct {
	Sessions []SessionInfo `json:"sessions"`
	Unlisted int           `json:"unlisted,omitempty"` // the number of further sessions
}

// Add appends as many sessions as fit, and counts the others.
func (all *SessionList) Add(sessions ...SessionInfo) {
	listed := min(len(sessions), maxListedSessions-len(all.Sessions))
	all.Sessions = append(all.Sessions, sessions[:listed]...)
	all.Unlisted += len(sessions) - listed
}

// ListSessions returns the sessions that are attached to a server.
func (p *Proxy) ListSessions() (all SessionList) {
	for _, l := range p.listeners {
		for _, s := range l.balancer.listAssignments() {
			if describe, isAttached := s.describe.Load().(func() SessionInfo); isAttached {
				info := describe()
				info.Server = s.Name
				all.Add(info)
			}
		}
	}
	return all
}

// markAsPassingThrough records that the proxy only copies the session's bytes.
func (s *assignment) markAsPassingThrough(client netip.AddrPort, server net.Conn) {
	s.passesThrough.Store(true)
	s.describe.Store(func() SessionInfo {
		return SessionInfo{Client: client.String(), Port: server.LocalAddr().(*net.TCPAddr).Port}
	})
}
