package convert

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
)

// A logical slot cannot read the WAL of another major version. If its consumer has read every change, however, a new
// slot that exists before the first write continues without a gap (decision 125).

// catchUpTimeout is how long a stopping primary waits for connected consumers. Clients cannot connect meanwhile.
const catchUpTimeout = 15 * time.Second

const (
	listSlotsSQL = `SELECT slot_name::text, database::text, plugin::text, active, two_phase,
		coalesce((to_jsonb(s) ->> 'failover')::bool, false)
		FROM pg_replication_slots s WHERE slot_type = 'logical' AND NOT temporary ORDER BY 1`
	// unreadSQL asks whether a slot's consumer would receive a change. Matriarch's probes cause empty transactions, so
	// the query ignores these for the two plugins whose format it knows.
	unreadSQL = `SELECT count(*) >= 100000 OR count(*) FILTER (WHERE CASE $2::text
			WHEN 'pgoutput' THEN substr(data, 1, 1) NOT IN ('B', 'C')
			WHEN 'test_decoding' THEN substr(data, 1, 6) = 'table ' ELSE true END) > 0
		FROM pg_logical_slot_peek_binary_changes($1, NULL, 100000, VARIADIC CASE $2
			WHEN 'pgoutput' THEN ARRAY['proto_version', '1', 'publication_names',
				(SELECT coalesce(string_agg(quote_ident(pubname), ','), 'none') FROM pg_publication)]
			ELSE '{}' END)`
	// terminateSQL terminates the processes that are connected to a database, and counts them. It spares the listed
	// sessions, and walsenders if $2 is set.
	terminateSQL = `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
		WHERE datid IS NOT NULL AND pid <> ALL ($1) AND NOT ($2 AND backend_type = 'walsender')`
	laggingSQL = `SELECT count(*) FROM pg_replication_slots WHERE active AND confirmed_flush_lsn < $1::text::pg_lsn`
	// oldestXIDSQL returns the oldest transaction ID that has not ended, in the format of pg_controldata.
	oldestXIDSQL = `SELECT format('%s:%s', xid >> 32, xid & 4294967295)
		FROM (SELECT pg_snapshot_xmin(pg_current_snapshot())::text::int8) s(xid)`
)

// logicalSlot is a row of listSlotsSQL.
type logicalSlot struct {
	Name, Database, Plugin         string
	IsActive, IsTwoPhase, Failover bool
}

// drainedSlots is the result of DrainSlots.
type drainedSlots struct {
	caughtUp []logicalSlot // the slots whose consumers have read all transactions before nextXID
	nextXID  string
	err      error // why another slot is not among them
}

func (c *Converter) listSlots(ctx context.Context) (slots []logicalSlot, err error) {
	err = c.Sessions.WithConn(ctx, "list the logical slots", func(conn *pgx.Conn) error {
		rows, _ := conn.Query(ctx, listSlotsSQL)
		slots, err = pgx.CollectRows(rows, pgx.RowToStructByPos[logicalSlot])
		return err
	})
	return slots, err
}

// checkCaughtUp returns an error unless the slot has no unread change. The session must be in the slot's database.
func (s logicalSlot) checkCaughtUp(ctx context.Context, conn *pgx.Conn) error {
	var hasUnread bool
	err := conn.QueryRow(ctx, unreadSQL, s.Name, s.Plugin).Scan(&hasUnread)
	if err == nil && hasUnread {
		err = errors.New("it has unread changes")
	}
	if err != nil {
		return fmt.Errorf("logical slot %s would be lost (%w): let its consumer catch up, or use --drop-slots",
			s.Name, err)
	}
	return nil
}

// checkIdleSlots returns an error for each slot that has unread changes, and no consumer that could still read them.
func (c *Converter) checkIdleSlots(ctx context.Context) error {
	slots, err := c.listSlots(ctx)
	for _, s := range slices.DeleteFunc(slots, func(s logicalSlot) bool { return s.IsActive }) {
		conn, connErr := c.Sessions.ConnectToDatabase(ctx, s.Database)
		if connErr != nil {
			return connErr
		}
		err = errors.Join(err, s.checkCaughtUp(ctx, conn))
		pgxutil.Close(conn)
	}
	return err
}

// DrainSlots ends all sessions of the running primary, waits for the consumers of its logical slots, and remembers the
// slots that Convert must create. It leaves the server in a smart shutdown, unless there is no logical slot.
func (c *Converter) DrainSlots(ctx context.Context, permanent []fsm.Slot) {
	var result drainedSlots
	defer c.drained.Store(&result)
	slots, err := c.listSlots(ctx)
	sessions := map[string]*pgx.Conn{}
	for _, s := range slots {
		if sessions[s.Database] == nil && err == nil {
			if sessions[s.Database], err = c.Sessions.ConnectToDatabase(ctx, s.Database); err == nil {
				defer pgxutil.Close(sessions[s.Database])
			}
		}
	}
	if err == nil && len(slots) > 0 {
		result.nextXID, err = c.endWrites(ctx, sessions, sessions[slots[0].Database])
	}
	if err != nil {
		result.err = fmt.Errorf("could not let the consumers of logical slots catch up: %w", err)
		return
	}
	for _, s := range slots {
		if err := s.checkCaughtUp(ctx, sessions[s.Database]); err != nil {
			result.err = errors.Join(result.err, err)
			continue
		}
		isPermanent := func(p fsm.Slot) bool { return p.Name == s.Name && !p.Dropped }
		s.Failover = s.Failover || slices.ContainsFunc(permanent, isPermanent)
		result.caughtUp = append(result.caughtUp, s)
	}
}

// endWrites disconnects the clients, waits for the consumers, and disconnects these too. All transactions before the
// returned ID have then ended, and are in the flushed WAL. It sends its statements through conn, one of the sessions.
func (c *Converter) endWrites(ctx context.Context, sessions map[string]*pgx.Conn, conn *pgx.Conn) (string, error) {
	var own []uint32
	for _, session := range sessions {
		own = append(own, session.PgConn().PID())
	}
	awaitZero := func(sql string, args ...any) error {
		return poll.Within(ctx, catchUpTimeout, func(context.Context) (bool, error) {
			var count int
			err := conn.QueryRow(ctx, sql, args...).Scan(&count)
			return count == 0, err
		})
	}
	var lsn, xid string
	if err := c.Host.Postmaster.BeginSmartShutdown(); err != nil {
		return "", err
	}
	if err := awaitZero(terminateSQL, own, true); err != nil {
		return "", err
	}
	_, err := conn.Exec(ctx, "CHECKPOINT") // The checkpoint flushes asynchronous commits.
	if err := errors.Join(err, conn.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn()::text").Scan(&lsn)); err != nil {
		return "", err
	}
	_ = awaitZero(laggingSQL, lsn) // A consumer may have all changes without confirming the end of the WAL.
	err = errors.Join(awaitZero(terminateSQL, own, false), conn.QueryRow(ctx, oldestXIDSQL).Scan(&xid))
	_, checkpointErr := conn.Exec(ctx, "CHECKPOINT")
	return xid, errors.Join(err, checkpointErr)
}

// verifySlots returns the logical slots that Convert would create, and an error if it would lose another one. The
// server must not have run since its shutdown.
func (c *Converter) verifySlots(ctx context.Context) ([]logicalSlot, error) {
	drained := c.drained.Load()
	if drained == nil {
		return nil, errors.New("the agent has restarted, and cannot tell whether a logical slot would be lost")
	}
	if len(drained.caughtUp) == 0 {
		return nil, drained.err
	}
	control, err := c.Host.ControlData(ctx)
	if err == nil && control.NextXID != drained.nextXID {
		err = errors.New("a background process wrote after the consumers of logical slots had caught up: try again")
	}
	if err != nil {
		return nil, err
	}
	return drained.caughtUp, drained.err
}

// createSlots creates logical slots in the new data directory.
func (w *workspace) createSlots(ctx context.Context, slots []logicalSlot) error {
	for _, s := range slots {
		plugin := pgformat.QuoteLiteral(s.Plugin)
		arguments := fmt.Sprintf("%s, %s, false, %t", pgformat.QuoteLiteral(s.Name), plugin, s.IsTwoPhase)
		if w.next.Tools().Version >= fsm.FailoverSlotsVersion {
			arguments += fmt.Sprintf(", %t", s.Failover)
		}
		allowPlugin := "SELECT set_config(name, quote_ident(" + plugin + "), false) FROM pg_settings WHERE name = " +
			pgformat.QuoteLiteral(pgformat.PluginsSetting)
		create := "SELECT slot_name FROM pg_create_logical_replication_slot(" + arguments + ")"
		if _, err := w.querySingleUser(ctx, w.next, s.Database, allowPlugin, create); err != nil {
			return fmt.Errorf("could not create logical slot %s: %w", s.Name, err)
		}
	}
	return nil
}
