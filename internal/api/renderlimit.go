package api

import (
	"bytes"
	"net/http"

	"matriarch/internal/limit"
)

// rendersPerSource is how many responses about the whole cluster are built at once for one client address; see
// limit.ClientKey.
const rendersPerSource = 2

// limitRenders bounds the concurrent work of a handler whose cost grows with the cluster. The handler writes to memory,
// so that a client that reads slowly delays no other request from its address.
func (s *Server) limitRenders(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		release, err := s.renders.Acquire(r.Context(), limit.ClientKey(r.RemoteAddr), rendersPerSource)
		if err != nil {
			writeError(w, http.StatusServiceUnavailable, "cancelled", "the request was cancelled while it waited", "")
			return
		}
		buffered := &bufferedBody{ResponseWriter: w}
		func() {
			defer release()
			next(buffered, r)
		}()
		_, _ = buffered.body.WriteTo(w)
	}
}

type bufferedBody struct {
	http.ResponseWriter

	body bytes.Buffer
}

func (b *bufferedBody) Write(p []byte) (int, error) { return b.body.Write(p) }
