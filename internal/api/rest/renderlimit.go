package rest

import (
	"bytes"
	"net/http"

	"matriarch/internal/util/limit"
)

// rendersPerSource limits how many expensive responses are built concurrently for one IPv4 address or IPv6 /64 network.
const rendersPerSource = 2

// limitRenders limits how many calls of an expensive handler run concurrently for one client address. The response is
// buffered in memory, so that a client that reads slowly does not delay other requests from its address.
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
