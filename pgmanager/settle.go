package pgmanager

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// pastPort names the socket of a restored copy, which listens on no address.
const pastPort = 1

// settle calls f in every database of the running restored copy.
func (m *Manager) settle(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	if f == nil {
		return nil
	}
	in := func(database string, f func(context.Context, *pgx.Conn) error) error {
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
	var databases []string
	err := in(MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT array_agg(datname::text) FROM pg_database WHERE datallowconn AND datconnlimit <> -2").Scan(&databases)
	})
	if err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	for _, d := range databases {
		if err := in(d, f); err != nil {
			return fmt.Errorf("database %s: %w", d, err)
		}
	}
	return nil
}
