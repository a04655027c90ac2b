package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// endNewestSenderSQL ends the newest program that copies the log while all walsenders are taken and a member has none. Backups are left alone: a program that
// fetches the log comes back and goes on.
const endNewestSenderSQL = `SELECT application_name, pg_terminate_backend(pid) FROM (SELECT pid, application_name FROM pg_stat_replication r
		WHERE state <> 'backup' AND NOT starts_with(application_name, 'matriarch')
			AND NOT EXISTS (SELECT FROM pg_replication_slots s WHERE s.active_pid = r.pid AND starts_with(s.slot_name, $1))
		ORDER BY backend_start DESC LIMIT 1) newest
	WHERE (SELECT count(*) FROM pg_stat_replication WHERE application_name <> '` + replicationProbeName + `') >= current_setting('max_wal_senders')::int
		AND EXISTS (SELECT FROM pg_replication_slots WHERE starts_with(slot_name, $1) AND NOT active)`

// reserveWALSender keeps a walsender free for a member that does not stream.
func (s *Server) reserveWALSender(ctx context.Context) error {
	return s.sessions.WithConn(ctx, "keep a walsender for the members", func(c *pgx.Conn) error {
		var ended string
		var done bool
		err := c.QueryRow(ctx, endNewestSenderSQL, pgconf.SlotPrefix).Scan(&ended, &done)
		if errors.Is(err, pgx.ErrNoRows) {
			return nil
		}
		if err == nil {
			s.host.Log.Warn("all walsenders were in use and a member had none: the newest link of another program was ended; raise max_wal_senders", "application", ended)
		}
		return err
	})
}

// Maintain looks after the manager's hold on a running server: its settings, a session to fall back on, and on a
// primary the roles, whatever a user did to them. The condition is one that only an operator can repair.
func (s *Server) Maintain(ctx context.Context, primary bool) (found fsm.Condition, err error) {
	changed := false
	err = errors.Join(settings.RestoreInclude(s.host), s.sessions.WithConn(ctx, "check the settings", func(c *pgx.Conn) error {
		removed, err := s.applier.ResetAlterSystem(ctx, c)
		changed = len(removed) > 0
		return err
	}))
	if changed {
		err = errors.Join(err, s.host.SignalReload())
	}
	if primary {
		err = errors.Join(err, s.roles.Ensure(ctx), s.reserveWALSender(ctx))
	}
	if !s.host.HasStandbySignal() { // also before it is open, for which it may need such a standby
		err = errors.Join(err, s.wal.BridgeTimelines(ctx))
	}
	socket := filepath.Join(s.host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.host.Port))
	if _, serr := s.host.Account.Stat(socket); errors.Is(serr, fs.ErrNotExist) {
		found = fsm.SocketRemoved.With(socket)
	}
	return found, err
}
