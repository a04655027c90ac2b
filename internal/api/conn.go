package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"path"
	"time"

	"matriarch/internal/limit"
)

// maxRequestBytes bounds what a client may send before it gets an answer: a header, a body, and a TLS handshake with a
// chain of certificates.
const maxRequestBytes = maxHeader + maxBody + 16<<10

// openings accepts connections that are looked at before net/http sees them.
type openings struct {
	net.Listener
	tls *tls.Config // nil: plain HTTP only
}

func (l openings) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	plain := &peeked{BudgetConn: &limit.BudgetConn{Conn: c}}
	plain.SetBudget(maxRequestBytes)
	if l.tls == nil {
		return &opening{Conn: plain, plain: plain}, nil
	}
	return &opening{Conn: tls.Server(plain, l.tls), plain: plain}, nil
}

// peeked is a connection whose first byte was looked at, and is still to be read.
type peeked struct {
	*limit.BudgetConn
	first []byte
}

func (c *peeked) Read(p []byte) (int, error) {
	if len(c.first) == 0 {
		return c.BudgetConn.Read(p)
	}
	n := copy(p, c.first)
	c.first = c.first[n:]
	return n, nil
}

// opening is a connection that speaks TLS if its first byte says so, else plain HTTP. Its first request becomes one of HTTP/1.0, which needs no
// Host header, if it has none: net/http refuses those of HTTP/1.1, as HAProxy's checks are.
type opening struct {
	net.Conn // a *tls.Conn where there is TLS: one that has made no handshake closes as a plain one does

	plain  *peeked
	secure bool   // known from the first Read on
	judged bool   // so is the first request
	head   []byte // read, and not handed on
}

// handshake is the first byte of TLS, and of no request.
const handshake = 0x16

func (c *opening) Read(p []byte) (int, error) {
	if !c.judged {
		if err := c.judge(); len(c.head) == 0 {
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

// judge reads the header of the first request, as far as it comes.
func (c *opening) judge() error {
	first := make([]byte, 1)
	if _, err := c.plain.Read(first); err != nil {
		return err
	}
	c.plain.first = first
	if _, both := c.Conn.(*tls.Conn); both && first[0] == handshake {
		c.secure = true
		_ = c.SetWriteDeadline(time.Now().Add(readTimeout)) // net/http sets one once it has a request
	}
	var err error
	for whole := false; !whole && err == nil && len(c.head) < maxHeader; {
		var n int
		part := make([]byte, 1024)
		n, err = c.stream().Read(part)
		c.head = append(c.head, part[:n]...)
		whole = bytes.Contains(c.head, []byte("\r\n\r\n")) || bytes.Contains(c.head, []byte("\n\n"))
	}
	c.judged, c.head = true, older(c.head)
	return err
}

func (c *opening) Write(p []byte) (int, error) {
	c.plain.SetBudget(maxRequestBytes)
	return c.stream().Write(p)
}

func (c *opening) stream() net.Conn {
	if c.secure {
		return c.Conn
	}
	return c.plain
}

type connection struct{}

// remember lets a request find its connection, and secured tells it of its TLS.
func remember(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connection{}, c)
}

func secured(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connection{}).(*opening); ok && c.secure {
			st := c.Conn.(*tls.Conn).ConnectionState()
			r.TLS = &st
		}
		next.ServeHTTP(w, r)
	})
}

// older makes the first request one of HTTP/1.0 if it names no host.
func older(head []byte) []byte {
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

// spelled lets paths be written with more slashes, where the library would redirect, which load balancers take for success. OPTIONS * asks for
// the same as /.
func spelled(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.RequestURI == "*" {
			r.RequestURI, r.URL.Path = "/", "/"
		}
		r.URL.Path, r.URL.RawPath = path.Clean("/"+r.URL.Path), ""
		next.ServeHTTP(w, r)
	})
}
