package pgmanager

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// pastPort names the socket of a restored copy, which listens on no address.
const pastPort = 1

// settle calls f in every database of the running restored copy.
func (m *Manager) settle(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	if f == nil {
		return nil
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

// lastReplayed is the time of the last transaction that the running copy has replayed; zero: none, or not known.
func (m *Manager) lastReplayed(ctx context.Context) (at time.Time) {
	_ = m.inCopy(ctx, MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT pg_last_xact_replay_timestamp()").Scan(&at)
	})
	return at
}

// ShortError means that recovery without a target ended before the end of the archive.
type ShortError struct {
	At, Want fsm.LSN
	Last     time.Time // of the last transaction before; zero: not known
}

func (e *ShortError) Error() string {
	return fmt.Sprintf("recovery ended at %s, though the archive should have the WAL up to %s", e.At, e.Want)
}

// reaches checks where recovery without a target has ended: PostgreSQL takes a missing segment for the end of the WAL.
func (m *Manager) reaches(ctx context.Context, end fsm.LSN, last time.Time) error {
	_, now, fork, err := m.pastFork(ctx)
	if err == nil && fork.At+fsm.LSN(now.SegmentSize) <= end { // the last segment may end in nothing but zeros
		return &ShortError{fork.At, end, last}
	}
	return err
}
