// Package pgxutil has the helpers for pgx connections that several packages share.
package pgxutil

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Close closes a connection, which may be nil, and waits at most 200 ms for the server. It takes no context, because a
// connection must also be closed after the caller's context was cancelled.
func Close(c *pgx.Conn) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond) //nolint:forbidigo // see above
	defer cancel()
	_ = c.Close(ctx)
}

// State returns the SQLSTATE of an error from PostgreSQL, and "" for any other error.
func State(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}
