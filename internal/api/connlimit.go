package api

import (
	"net"

	"matriarch/internal/limit"
)

// These limits on open connections keep clients of the HTTP port from using up the agent's file descriptors.
const (
	mostOpen    = 1000
	mostFromOne = 100 // See limit.Source.
)

// crowd is a listener that bounds its open connections; see limit.Conns.Add.
type crowd struct {
	net.Listener

	open limit.Conns
}

// guest is one open connection.
type guest struct {
	net.Conn
	crowd *crowd
}

func (c *crowd) Accept() (net.Conn, error) {
	conn, err := c.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c.open.Add(limit.Source(conn.RemoteAddr().String()), conn, mostFromOne, mostOpen)
	return &guest{Conn: conn, crowd: c}, nil
}

func (g *guest) Close() error {
	g.crowd.open.Remove(g.Conn)
	return g.Conn.Close()
}
