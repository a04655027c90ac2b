package limit

import "net"

// Listener limits the open connections of a net.Listener, in the way that Conns.Add describes.
type Listener struct {
	net.Listener

	MaxPerClient int // for each IPv4 address or IPv6 /64 network
	MaxTotal     int

	open Conns
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	l.open.Add(ClientKey(conn.RemoteAddr().String()), conn, l.MaxPerClient, l.MaxTotal)
	return &countedConn{conn, l}, nil
}

// CountOpen returns the number of open connections.
func (l *Listener) CountOpen() int { return l.open.Len() }

// countedConn is a connection that counts against a Listener's limits until it is closed.
type countedConn struct {
	net.Conn
	listener *Listener
}

func (c *countedConn) Close() error {
	c.listener.open.Remove(c.Conn)
	return c.Conn.Close()
}
