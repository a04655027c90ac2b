package api

import (
	"net"

	"matriarch/internal/limit"
)

// These limits on open connections keep clients of the HTTP port from using up the agent's file descriptors.
const (
	maxConns          = 1000
	maxConnsPerSource = 100 // for each IPv4 address or IPv6 /64 network
)

// limitListener is a listener that limits its open connections, both in total and for each client address.
type limitListener struct {
	net.Listener

	open limit.Conns
}

// limitedConn is a connection that counts against the limits until it is closed.
type limitedConn struct {
	net.Conn
	listener *limitListener
}

func (l *limitListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	l.open.Add(limit.ClientKey(conn.RemoteAddr().String()), conn, maxConnsPerSource, maxConns)
	return &limitedConn{conn, l}, nil
}

func (c *limitedConn) Close() error {
	c.listener.open.Remove(c.Conn)
	return c.Conn.Close()
}
