package pgmanager

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// pastPort names the socket of a restored copy, which listens on no address.
const pastPort = 1

// settle opens every database of the running restored copy that allows connections, and calls f there unless f is nil.
func (m *Manager) settle(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	if f == nil {
		f = func(context.Context, *pgx.Conn) error { return nil }
	}
	var databases []string
	err := m.inCopy(ctx, MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT array_agg(datname::text) FROM pg_database WHERE datallowconn AND datconnlimit <> -2").Scan(&databases)
	})
	if err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	for _, d := range databases {
		if err := m.inCopy(ctx, d, f); err != nil {
			return fmt.Errorf("database %s: %w", d, err)
		}
	}
	return nil
}

func (m *Manager) inCopy(ctx context.Context, database string, f func(context.Context, *pgx.Conn) error) error {
	c, err := m.open(ctx, Upstream{Host: m.cfg.SocketDir, Port: pastPort}, func(cfg *pgx.ConnConfig) {
		cfg.Database, cfg.ConnectTimeout = database, 0
		cfg.RuntimeParams["session_replication_role"] = "replica" // triggers of extensions need their libraries
	})
	if err != nil {
		return err
	}
	defer closeConn(c)
	return f(ctx, c)
}
