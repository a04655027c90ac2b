package main

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

var errNoCancel = errors.New("this session sends no cancel request")

// session is the connection of an impatient client. It is opened on demand, and closed after any error.
type session struct {
	name string
	on   *node    // on is the client's host, or nil for the controller.
	dsns []string // Each connection attempt uses the next string.
	// timeout limits a query, unless it is zero. When it expires, pgx sends a cancel request and closes the connection.
	timeout time.Duration
	// cancelAfter, unless it is zero, is when the session sends a cancel request and keeps waiting for the result. That
	// is how JDBC's setQueryTimeout works.
	cancelAfter  time.Duration
	neverCancels bool // neverCancels suppresses all cancel requests.

	conn     *pgconn.PgConn
	attempts int
}

// exec connects if necessary, and runs the statements as one simple query.
func (s *session) exec(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	if s.conn == nil {
		if err := s.connect(ctx); err != nil {
			return nil, err
		}
	}
	if s.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.timeout)
		defer cancel()
	}
	conn := s.conn
	if s.cancelAfter > 0 {
		timer := time.AfterFunc(s.cancelAfter, func() { _ = conn.CancelRequest(ctx) })
		defer timer.Stop()
	}
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		s.close(ctx)
	}
	return results, err
}

func (s *session) connect(ctx context.Context) error {
	cfg, err := pgconn.ParseConfig(s.dsns[s.attempts%len(s.dsns)])
	if err != nil {
		return err
	}
	s.attempts++
	// This also drops the options that only libpq knows, which pgx would send to the server.
	cfg.RuntimeParams = map[string]string{"application_name": s.name}
	var isOpen atomic.Bool
	cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if s.neverCancels && isOpen.Load() {
			return nil, errNoCancel
		}
		return dialFrom(ctx, s.on, network, address)
	}
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	s.conn, err = pgconn.ConnectConfig(ctx, cfg)
	isOpen.Store(true)
	return err
}

func (s *session) close(ctx context.Context) {
	if s.conn != nil {
		_ = s.conn.Close(ctx)
		s.conn = nil
	}
}

// dialFrom opens a connection from a host, or from the controller if the host is nil.
func dialFrom(ctx context.Context, on *node, network, address string) (conn net.Conn, err error) {
	dial := func() error {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	}
	if on == nil {
		err = dial()
	} else {
		err = inNetwork(on.i, dial)
	}
	return conn, err
}
