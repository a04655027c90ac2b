package pgmanager

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
)

// keptSQL looks for the segment by its number: PostgreSQL removes segments so, whatever their timeline. The byte at a position lies in the
// segment that ends behind it, which need not be there before something was written into it.
const keptSQL = `SELECT $1::pg_lsn >= pg_current_wal_lsn() OR EXISTS
	(SELECT FROM pg_ls_waldir() WHERE substr(name, 9) = substr(pg_walfile_name($1::pg_lsn + 1), 9))`

// KeepsWAL asks the primary up whether it can still send its log from a position on. A standby is no answer.
func (m *Manager) KeepsWAL(ctx context.Context, up Upstream, from fsm.LSN) (kept bool, err error) {
	c, err := m.connect(ctx, up)
	if err != nil {
		return false, err
	}
	defer closeConn(c)
	if err := c.QueryRow(ctx, keptSQL, from.String()).Scan(&kept); err != nil {
		return false, fmt.Errorf("ask %s for its WAL from %s on: %w", up.address(), from, err)
	}
	return kept, nil
}

// EndSegment has the primary up begin another segment of its log unless it has come to a position. A standby whose own log ends within a record that
// nobody has the rest of waits there, for as long as the primary has little to write.
func (m *Manager) EndSegment(ctx context.Context, up Upstream, at fsm.LSN) error {
	c, err := m.connect(ctx, up)
	if err != nil {
		return err
	}
	defer closeConn(c)
	_, err = c.Exec(ctx, "SELECT pg_switch_wal() WHERE pg_current_wal_lsn() < $1::pg_lsn", at.String())
	if err == nil {
		err = writeMark(ctx, c) // the segment begins with what is written next
	}
	if err != nil {
		return fmt.Errorf("have %s begin another segment of its WAL: %w", up.address(), err)
	}
	return nil
}

// tries is the name of a link that ends as soon as it is there.
const tries = "matriarch try"

// Refusal asks the server up for a stream as this standby does, and says why it gets none; empty: it would.
func (m *Manager) Refusal(ctx context.Context, up Upstream) string {
	cfg, err := m.connConfigAs(up, m.cfg.ReplicationUser, m.passwords.Load().repl, m.cfg.tls().Replication)
	if err != nil {
		return err.Error()
	}
	cfg.RuntimeParams = map[string]string{asSender: "true", "application_name": tries}
	c, err := pgconn.ConnectConfig(ctx, &cfg.Config)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Message
	}
	if err != nil {
		return err.Error()
	}
	_ = c.Close(ctx) // it has said what it had to
	return ""
}
