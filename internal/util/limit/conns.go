package limit

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
)

// ClientKey returns the key under which the client at a "host:port" address is counted for per-client limits. The key
// is an IPv4 address or an IPv6 /64 network, because one host usually controls a whole /64.
func ClientKey(hostPort string) string {
	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		return hostPort
	}
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return host
	}
	return ClientNetwork(addr).String()
}

// ClientNetwork returns the address that identifies a client for per-client limits. An IPv4 address is returned
// unchanged. An IPv6 address is reduced to the first address of its /64 network.
func ClientNetwork(addr netip.Addr) netip.Addr {
	addr = addr.Unmap()
	if addr.Is6() {
		prefix, _ := addr.Prefix(64)
		return prefix.Addr()
	}
	return addr
}

// Conns is a bounded set of connections. Each connection is counted under a key, such as the client's address. The zero
// value is an empty set, and it is safe for concurrent use. The set closes connections while it holds its lock, so
// their Close methods must neither block nor call the set.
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

// Add adds a connection, and closes another if necessary. The argument perKey limits the connections with one key: at
// that limit, Add closes the key's oldest connection. The argument total limits the whole set: at that limit, Add
// closes the oldest connection of the key with the most connections. A client that floods a port therefore displaces
// its own connections first.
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

// TryAdd adds a connection if possible, and reports whether it did. The argument total limits the size of the set. If
// the set is full, TryAdd makes room by closing the oldest connection of the key with the most connections. It does so
// only if that key has at least two more connections than the given key, so that two keys cannot keep displacing each
// other.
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
	*m.count--
	if *m.count == 0 {
		delete(s.counts, m.key)
	}
	s.open = slices.Delete(s.open, i, i+1)
}
