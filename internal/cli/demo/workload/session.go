package workload

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/util/pgxutil"
)

// Session is a PostgreSQL connection that is opened on demand, and closed after an error that makes it unusable.
type Session struct {
	DSN     string
	Timeout time.Duration // for one operation, including the connection attempt
	conn    *pgx.Conn
}

// Do connects if necessary, and then runs the function op within the session's timeout. Cancelling ctx does not
// interrupt op, because the outcome of an interrupted write would be unknown. The boolean result is false if the
// connection attempt failed, so that op did not run.
func (s *Session) Do(ctx context.Context, op func(context.Context, *pgx.Conn) error) (sent bool, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.Timeout)
	defer cancel()
	if s.conn == nil {
		s.conn, err = connect(ctx, s.DSN)
		if err != nil {
			return false, err
		}
	}
	err = op(ctx, s.conn)
	if err != nil && !s.isUsableAfter(err) {
		s.Close()
	}
	return true, err
}

// isUsableAfter reports whether the connection can still be used for writes after the error err. It returns false if
// the error shows that the server is read-only.
func (s *Session) isUsableAfter(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Severity == "ERROR" && pg.Code != "25006" && !s.conn.IsClosed() && s.conn.PgConn().TxStatus() == 'I'
}

// Close closes the connection, if one is open.
func (s *Session) Close() {
	pgxutil.Close(s.conn)
	s.conn = nil
}

// Closed reports whether the session has no open connection, so that the next operation has to connect first.
func (s *Session) Closed() bool { return s.conn == nil || s.conn.IsClosed() }

var errNoCancel = errors.New("no cancel request")

// connect opens a connection that never sends a cancel request. If a commit's wait for a synchronous standby were
// cancelled, the commit would become visible although a failover could still lose it.
func connect(ctx context.Context, dsn string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	var open atomic.Bool
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if open.Load() {
			return nil, errNoCancel
		}
		return dial(ctx, network, addr)
	}
	conn, err := pgx.ConnectConfig(ctx, cfg)
	open.Store(true)
	return conn, err
}
