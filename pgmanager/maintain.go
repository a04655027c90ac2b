package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// newestSenderSQL finds the newest third-party walsender if max_wal_senders is reached and the replication slot of a
// cluster member is inactive. It spares base backups, because only a program that streams WAL can reconnect and
// continue.
const newestSenderSQL = `SELECT application_name, pid FROM (
		SELECT pid, application_name FROM pg_stat_replication r
		WHERE state <> 'backup' AND NOT starts_with(application_name, 'matriarch')
			AND NOT EXISTS (SELECT FROM pg_replication_slots s
				WHERE s.active_pid = r.pid AND starts_with(s.slot_name, $1))
		ORDER BY backend_start DESC LIMIT 1) newest
	WHERE (SELECT count(*) FROM pg_stat_replication WHERE application_name <> '` + replicationProbeName + `')
			>= current_setting('max_wal_senders')::int
		AND EXISTS (SELECT FROM pg_replication_slots
			WHERE starts_with(slot_name, $1) AND slot_name <> $2 AND NOT active)`

// reserveWALSender terminates one third-party walsender if max_wal_senders is reached and a cluster member is not
// streaming, so that the member can connect.
func (s *Server) reserveWALSender(ctx context.Context) error {
	var application string
	var pid int
	err := s.sessions.WithPeriodicConn(ctx, "count the walsenders", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, newestSenderSQL, pgformat.SlotPrefix, pgformat.RetentionSlot).Scan(&application, &pid)
	})
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err == nil {
		err = s.sessions.Exec(ctx, "free a walsender for a standby", "SELECT pg_terminate_backend($1)", pid)
	}
	if err == nil {
		s.host.Log.Warn("a standby could not connect because all walsenders were in use: "+
			"terminated the newest replication connection of another application; raise max_wal_senders",
			"application", application)
	}
	return err
}

// Maintain reverts user changes that would take the running server out of Matriarch's control. It removes overrides of
// the parameters that Matriarch manages. On a primary it also repairs Matriarch's roles. If the server's Unix socket
// has been deleted, which only an operator can repair, Maintain returns a condition that reports the problem.
func (s *Server) Maintain(ctx context.Context, isPrimary bool) (condition fsm.Condition, err error) {
	changed := false
	err = errors.Join(settings.RestoreInclude(s.host),
		s.sessions.WithPeriodicConn(ctx, "check PostgreSQL's parameters", func(c *pgx.Conn) error {
			condition = s.checkSocket(ctx, c)
			removed, err := s.applier.ResetAlterSystem(ctx, c)
			changed = len(removed) > 0
			return err
		}))
	if changed {
		err = errors.Join(err, s.host.Postmaster.SignalReload())
	}
	if isPrimary {
		err = errors.Join(err, s.roles.Ensure(ctx), s.reserveWALSender(ctx))
	}
	// A standby that missed two promotions needs these segments, and the primary may be unable to accept writes until
	// that standby streams.
	if !s.host.HasStandbySignal() {
		err = errors.Join(err, s.wal.RecreateShortTimelineSegments(ctx))
	}
	return condition, err
}

// checkSocket returns a condition if the server's Unix socket is missing. PostgreSQL removes the socket itself after
// its last session has ended, so the session c must outlive the check.
func (s *Server) checkSocket(ctx context.Context, c *pgx.Conn) fsm.Condition {
	socket := filepath.Join(s.host.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.host.Port))
	if _, err := s.host.Account.Stat(socket); errors.Is(err, fs.ErrNotExist) && c.Ping(ctx) == nil {
		return fsm.SocketRemoved.With(socket)
	}
	return fsm.Condition{}
}
