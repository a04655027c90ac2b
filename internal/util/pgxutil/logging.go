package pgxutil

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// QuietSettings keep a session's statements out of the server's log, pgaudit and pg_stat_statements. Only a superuser
// can set them. A server without these extensions accepts their parameters as placeholders.
var QuietSettings = map[string]string{
	"log_statement":               "none",
	"log_duration":                "off",
	"log_min_duration_statement":  "-1",
	"log_min_duration_sample":     "-1",
	"log_transaction_sample_rate": "0",
	"pgaudit.log":                 "none",
	"pg_stat_statements.track":    "none",
}

// suspendedKey is the key in a connection's CustomData that is set while logging is suspended.
const suspendedKey = "logging is suspended"

// SuspendLogging applies QuietSettings to a superuser's session that is about to run periodic reads. It sends nothing
// if they are in force. The session must not be in a transaction, and must call ResumeLogging before a change.
func SuspendLogging(ctx context.Context, c *pgx.Conn) error {
	if c.PgConn().CustomData()[suspendedKey] != nil {
		return nil
	}
	var sql strings.Builder
	for name, value := range QuietSettings {
		fmt.Fprintf(&sql, "SET %s = '%s';", name, value)
	}
	c.PgConn().CustomData()[suspendedKey] = true // A statement may take effect although it reports an error.
	_, err := c.Exec(ctx, sql.String())
	return err
}

// ResumeLogging undoes SuspendLogging, so that the operator's settings apply to the next statements. It sends nothing
// unless logging is suspended. The session must not be in a transaction.
func ResumeLogging(ctx context.Context, c *pgx.Conn) error {
	if c.PgConn().CustomData()[suspendedKey] == nil {
		return nil
	}
	if _, err := c.Exec(ctx, "RESET ALL"); err != nil { // The parameters of the startup packet stay.
		return err
	}
	delete(c.PgConn().CustomData(), suspendedKey)
	return nil
}
