package rest

import (
	"net"

	"matriarch/internal/util/limit"
)

// These limits on open connections keep clients of the HTTP port from using up the agent's file descriptors.
const (
	maxConns          = 1000
	maxConnsPerSource = 100 // for each IPv4 address or IPv6 /64 network
)

func limitConnections(l net.Listener) *limit.Listener {
	return &limit.Listener{Listener: l, MaxPerClient: maxConnsPerSource, MaxTotal: maxConns}
}
