package limit

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
)

// Source returns the key under which the client at a "host:port" address is counted. An IPv6 client is counted by its
// /64 network, because one host usually controls all of it.
func Source(hostPort string) string {
	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		return hostPort
	}
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return host
	}
	return Network(addr).String()
}

// Network returns an IPv4 address unchanged, and the first address of the /64 network of an IPv6 address.
func Network(addr netip.Addr) netip.Addr {
	if addr = addr.Unmap(); addr.Is6() {
		prefix, _ := addr.Prefix(64)
		return prefix.Addr()
	}
	return addr
}

// Conns is a bounded set of connections, each counted under a key such as its Source. The zero value is an empty set.
// It is safe for concurrent use. Closing a connection must neither block nor call the set.
type Conns struct {
	mu     sync.Mutex
	open   []member // The oldest connection is first.
	counts map[string]*int
}

type member struct {
	conn  io.Closer
	key   string
	count *int // All members with the same key share the count.
}

// Add adds a connection. If its key already has perKey connections, Add closes the oldest of them. If the set already
// has total connections, Add closes the oldest connection of the key that has most. So a client that floods a port
// displaces its own connections first.
func (s *Conns) Add(key string, conn io.Closer, perKey, total int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch count := s.counts[key]; {
	case count != nil && *count >= perKey:
		s.closeAt(slices.IndexFunc(s.open, func(m member) bool { return m.count == count }))
	case len(s.open) >= total:
		s.closeAt(s.oldestOfBusiestKey())
	}
	s.insert(key, conn)
}

// TryAdd adds a connection unless the set has total connections. In a full set, the connection replaces the oldest
// connection of the key that has most, provided that this makes the shares more even.
func (s *Conns) TryAdd(key string, conn io.Closer, total int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.open) >= total {
		share := 1
		if count := s.counts[key]; count != nil {
			share += *count
		}
		oldest := s.oldestOfBusiestKey()
		if *s.open[oldest].count <= share {
			return false
		}
		s.closeAt(oldest)
	}
	s.insert(key, conn)
	return true
}

// Remove takes a connection out of the set without closing it. It reports whether the set had the connection.
func (s *Conns) Remove(conn io.Closer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.open, func(m member) bool { return m.conn == conn })
	if i >= 0 {
		s.removeAt(i)
	}
	return i >= 0
}

// Len returns the number of connections in the set.
func (s *Conns) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.open)
}

// CloseAll closes and removes all connections.
func (s *Conns) CloseAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.open) > 0 {
		s.closeAt(len(s.open) - 1)
	}
}

func (s *Conns) insert(key string, conn io.Closer) {
	if s.counts == nil {
		s.counts = map[string]*int{}
	}
	if s.counts[key] == nil {
		s.counts[key] = new(int)
	}
	*s.counts[key]++
	s.open = append(s.open, member{conn, key, s.counts[key]})
}

func (s *Conns) oldestOfBusiestKey() (oldest int) {
	for i, m := range s.open {
		if *m.count > *s.open[oldest].count {
			oldest = i
		}
	}
	return oldest
}

func (s *Conns) closeAt(i int) {
	_ = s.open[i].conn.Close()
	s.removeAt(i)
}

func (s *Conns) removeAt(i int) {
	m := s.open[i]
	if *m.count--; *m.count == 0 {
		delete(s.counts, m.key)
	}
	s.open = slices.Delete(s.open, i, i+1)
}
