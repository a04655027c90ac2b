package pgmanager

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
)

// Probe opens a new session on the Unix socket, as a client would. On a primary it also commits a WAL record without
// waiting for standbys. Only ctx limits its duration. connected is called once the session is open.
func (m *Monitor) Probe(ctx context.Context, primary bool, connected func()) fsm.HealthCheck {
	c, err := m.sessions.Connect(ctx, func(cfg *pgx.ConnConfig) {
		cfg.ConnectTimeout = 0
		cfg.RuntimeParams["application_name"] = "matriarch probe"
	})
	if err != nil {
		return trialOf(err, false)
	}
	connected()
	statement := "SELECT 1"
	if primary {
		statement = "SELECT pg_logical_emit_message(true, 'matriarch', 'probe')"
	}
	_, err = c.Exec(ctx, statement)
	if err == nil {
		err = c.Close(ctx)
	}
	return trialOf(err, true)
}

// trialOf extracts from an error what a diagnosis needs.
func trialOf(err error, connected bool) fsm.HealthCheck {
	if err == nil {
		return fsm.HealthCheck{Connected: connected}
	}
	t := fsm.HealthCheck{Failed: true, Connected: connected, Text: err.Error(), Errno: datadir.ErrnoName(err)}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		t.Code, t.Text = pg.Code, fmt.Sprintf("%s (%s)", pg.Message, pg.Code)
	}
	return t
}
