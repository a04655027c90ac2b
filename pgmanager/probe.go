package pgmanager

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
)

// Probe runs a health check: it opens a new superuser session on the Unix socket, and runs a statement. On a
// primary the statement commits a WAL record without waiting for standbys. Probe calls onConnected once the session is
// open. Only ctx limits its duration.
func (m *Monitor) Probe(ctx context.Context, isPrimary bool, onConnected func()) fsm.HealthCheck {
	c, err := m.sessions.Connect(ctx, func(cfg *pgx.ConnConfig) {
		cfg.ConnectTimeout = 0
		cfg.RuntimeParams["application_name"] = "matriarch probe"
	})
	if err != nil {
		return newHealthCheck(err, false)
	}
	onConnected()
	statement := "SELECT 1"
	if isPrimary {
		statement = "SELECT pg_logical_emit_message(true, 'matriarch', 'probe')"
	}
	_, err = c.Exec(ctx, statement)
	if err == nil {
		err = c.Close(ctx)
	}
	return newHealthCheck(err, true)
}

// newHealthCheck converts a probe's error, which may be nil, into a result with the message, SQLSTATE and errno.
func newHealthCheck(err error, connected bool) fsm.HealthCheck {
	if err == nil {
		return fsm.HealthCheck{Connected: connected}
	}
	t := fsm.HealthCheck{Failed: true, Connected: connected, Text: err.Error(), Errno: datadir.ErrnoName(err)}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		t.Code, t.Text = pg.Code, fmt.Sprintf("%s (%s)", pg.Message, pg.Code)
	}
	if host.IsFileAccessDenied(err) {
		t.Errno = "EACCES"
	}
	return t
}
