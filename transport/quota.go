package transport

import (
	"encoding/json"
	"fmt"
	"math"
	"net"
	"net/http"

	"matriarch/internal/util/limit"
)

// Quota limits the resources that one user, identified by a key, can occupy on a node.
type Quota struct {
	// Conns is the maximum number of open connections, and so of concurrent calls. A further connection closes the
	// least recently used one.
	Conns int
	// RequestBytes is the size of the largest request. A larger request is refused before it is read.
	RequestBytes int64
}

// LimitUsers applies a quota to each user key. Call it before Serve. quotaOf must not block.
func (s *RPCServer) LimitUsers(quotaOf func(Peer) Quota) {
	var conns limit.Conns
	s.http.ConnState = func(nc net.Conn, state http.ConnState) {
		c, ok := nc.(*conn)
		if !ok {
			return
		}
		wasOpen := conns.Remove(c.raw)
		if state == http.StateNew || wasOpen && state != http.StateClosed {
			conns.Add(c.peer.Key, c.raw, quotaOf(c.peer).Conns, math.MaxInt)
		}
	}
	next := s.http.Handler
	s.http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, _ := PeerOf(connOf(r.Context()))
		if allowed := quotaOf(from).RequestBytes; r.ContentLength < 0 || r.ContentLength > allowed {
			e := &Error{
				Code:    CodeTooLarge,
				Message: fmt.Sprintf("request is too large: this user's role may send at most %d bytes", allowed),
			}
			w.WriteHeader(e.status())
			_ = json.NewEncoder(w).Encode(e)
			return
		}
		next.ServeHTTP(w, r)
	})
}
