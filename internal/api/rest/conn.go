package rest

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"path"
	"time"

	"matriarch/internal/util/limit"
)

// maxRequestBytes limits the bytes that a client may send before it gets a response. It allows for a header, a body,
// and a TLS handshake with a certificate chain.
const maxRequestBytes = maxHeader + maxBody + 16<<10

// sniffListener serves HTTPS and plain HTTP on one port. Each accepted connection detects its protocol from its first
// byte.
type sniffListener struct {
	net.Listener
	tls *tls.Config // nil if the port offers only plain HTTP
}

func (l sniffListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	plain := &peekedConn{BudgetConn: &limit.BudgetConn{Conn: c}}
	plain.SetBudget(maxRequestBytes)
	if l.tls == nil {
		return &sniffedConn{Conn: plain, plain: plain}, nil
	}
	return &sniffedConn{Conn: tls.Server(plain, l.tls), plain: plain}, nil
}

// peekedConn is a connection whose first byte has been inspected, and is returned by the next Read.
type peekedConn struct {
	*limit.BudgetConn
	first bytes.Buffer
}

func (c *peekedConn) Read(p []byte) (int, error) {
	if c.first.Len() > 0 {
		return c.first.Read(p)
	}
	return c.BudgetConn.Read(p)
}

// sniffedConn is a connection that uses TLS if its first byte begins a TLS handshake, and plain HTTP otherwise. If the
// first request has no Host header, sniffedConn rewrites its version to HTTP/1.0. HAProxy's health checks send no Host
// header, and net/http rejects such a request in HTTP/1.1.
type sniffedConn struct {
	net.Conn // a *tls.Conn if the port offers TLS; without a handshake it closes like a plain connection

	plain     *peekedConn
	isTLS     bool   // set by the first Read
	hasHeader bool   // readFirstHeader has run.
	head      []byte // the buffered bytes that Read has not returned yet
}

// tlsHandshakeByte is the first byte of a TLS handshake. No HTTP request begins with it.
const tlsHandshakeByte = 0x16

func (c *sniffedConn) Read(p []byte) (int, error) {
	if !c.hasHeader {
		if err := c.readFirstHeader(); len(c.head) == 0 {
			return 0, err
		}
	}
	if len(c.head) == 0 {
		return c.stream().Read(p)
	}
	n := copy(p, c.head)
	c.head = c.head[n:]
	return n, nil
}

// readFirstHeader detects TLS, and buffers as much of the first request's header as arrives.
func (c *sniffedConn) readFirstHeader() error {
	first := make([]byte, 1)
	if _, err := c.plain.Read(first); err != nil {
		return err
	}
	c.plain.first.Write(first)
	if _, offersTLS := c.Conn.(*tls.Conn); offersTLS && first[0] == tlsHandshakeByte {
		c.isTLS = true
		_ = c.SetWriteDeadline(time.Now().Add(readTimeout)) // net/http sets none for the handshake.
	}
	var err error
	for whole := false; !whole && err == nil && len(c.head) < maxHeader; {
		var n int
		part := make([]byte, 1024)
		n, err = c.stream().Read(part)
		c.head = append(c.head, part[:n]...)
		whole = bytes.Contains(c.head, []byte("\r\n\r\n")) || bytes.Contains(c.head, []byte("\n\n"))
	}
	c.hasHeader, c.head = true, downgradeToHTTP10(c.head)
	return err
}

func (c *sniffedConn) Write(p []byte) (int, error) {
	c.plain.SetBudget(maxRequestBytes)
	return c.stream().Write(p)
}

func (c *sniffedConn) stream() net.Conn {
	if c.isTLS {
		return c.Conn
	}
	return c.plain
}

type connKey struct{}

// storeConn adds the connection to the context of its requests. It is the http.Server's ConnContext.
func storeConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// withTLSState sets Request.TLS for a request that arrived over TLS. net/http does not set the field, because the
// *tls.Conn is wrapped in a sniffedConn.
func withTLSState(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*sniffedConn); ok && c.isTLS {
			r.TLS = new(c.Conn.(*tls.Conn).ConnectionState())
		}
		next.ServeHTTP(w, r)
	})
}

// downgradeToHTTP10 rewrites HTTP/1.1 to HTTP/1.0 in the request line, in place, if the request has no Host header.
func downgradeToHTTP10(head []byte) []byte {
	line, rest, _ := bytes.Cut(head, []byte("\n"))
	for l := range bytes.Lines(rest) {
		if len(bytes.TrimSpace(l)) == 0 {
			break
		}
		if name, _, ok := bytes.Cut(l, []byte(":")); ok && bytes.EqualFold(name, []byte("Host")) {
			return head
		}
	}
	if version := bytes.TrimSuffix(line, []byte("\r")); bytes.HasSuffix(version, []byte(" HTTP/1.1")) {
		head[len(version)-1] = '0'
	}
	return head
}

// withCleanPath removes extra slashes from the request's path. Without it, net/http would answer with a redirect, which
// load balancers count as a passed check. OPTIONS * is treated as a request for /.
func withCleanPath(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.RequestURI == "*" {
			r.RequestURI, r.URL.Path = "/", "/"
		}
		r.URL.Path, r.URL.RawPath = path.Clean("/"+r.URL.Path), ""
		next.ServeHTTP(w, r)
	})
}
