package pgmanager

import (
	"context"
	"time"
)

const (
	auditEvery = 20 // looks
	// auditDelay is how long audits rest after a standby has left its upstream: clients wait for the election that follows.
	auditDelay = 2 * time.Second
)

// pg_settings keeps pending_restart for a change that was taken back.
const auditSQL = `SELECT
  (SELECT array_agg(name::text ORDER BY name) FROM pg_settings s WHERE pending_restart
    AND NOT (setting = boot_val AND NOT EXISTS (SELECT FROM pg_file_settings f WHERE lower(f.name) = lower(s.name)))),
  (SELECT array_agg(format('%s in database %s', u.subname, d.datname) ORDER BY u.subname) FROM pg_subscription u JOIN pg_database d ON d.oid = u.subdbid
    WHERE u.subenabled AND u.subsynccommit IN ('off', 'local') AND NOT pg_is_in_recovery())`

// auditDue counts a look and reports whether it includes an audit. After a reload it does, unless clients wait for the server to open.
func (m *Manager) auditDue(o Observation, now time.Time) bool {
	if m.followed && o.Conninfo == "" {
		m.detached = now
	}
	m.followed = o.Conninfo != ""
	if now.Sub(m.detached) < auditDelay {
		return false
	}
	periodic := m.polls%auditEvery == 0
	m.polls++
	return m.opened.Load() && m.reloaded.Swap(false) || periodic
}

// audit finds the settings that are wrong or wait for a restart. It parses all configuration files several times.
func (m *Manager) audit(ctx context.Context, standby bool) error {
	if told := m.told.Load(); told != nil { // each session reads the files by itself, this one perhaps only later
		if at, err := loadTime(ctx, m.conn, nil); err == nil && at.Before(*told) {
			m.reloaded.Store(true)
		}
	}
	var pending, unconfirmed []string
	err := m.conn.QueryRow(ctx, auditSQL).Scan(&pending, &unconfirmed)
	if err != nil {
		return err
	}
	if pending, err = m.asks(ctx, m.conn, pending); err != nil {
		return err
	}
	if m.pending, m.lowers, err = m.waiting(ctx, m.conn, standby, pending); err != nil {
		return err
	}
	names := m.pending
	m.waited.Store(&names)
	m.waits = m.pendingValues(ctx, m.conn, names)
	if err := m.forgive(ctx, m.conn); err != nil {
		return err
	}
	m.warnings, m.loose = m.checkSettings(ctx, m.conn), unconfirmed
	m.warnings.Add(m.checkNextStart(ctx, m.conn))
	return nil
}
