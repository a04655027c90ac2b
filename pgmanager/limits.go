package pgmanager

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// serverLimit is a setting with which a server may refuse to start.
type serverLimit struct {
	name string
	std  int                          // PostgreSQL's own default, where no file says anything
	need func(pgconf.ControlData) int // what the log was written with
}

// limits: a standby needs most of them at least as high as the primary that wrote its log, which the control file tells; with lower ones
// recovery stops.
var limits = []serverLimit{
	{"max_connections", 100, func(c pgconf.ControlData) int { return c.MaxConnections }},
	{"max_worker_processes", 8, func(c pgconf.ControlData) int { return c.MaxWorkerProcesses }},
	{"max_wal_senders", 10, func(c pgconf.ControlData) int { return c.MaxWALSenders }},
	{"max_prepared_transactions", 0, func(c pgconf.ControlData) int { return c.MaxPreparedXacts }},
	{"max_locks_per_transaction", 64, func(c pgconf.ControlData) int { return c.MaxLocksPerXact }},
	{slotLimit, 10, func(pgconf.ControlData) int { return 0 }},
}

// slotLimit also limits the number of replication origins, until PostgreSQL 18 introduces originLimit for that.
const (
	slotLimit        = "max_replication_slots"
	originLimit      = "max_active_replication_origins"
	originLimitSince = 18
)

// nextLimits are those of the next start: what the files say, or the former values, but never less than the members need, or than the log held here.
// They stand on the command line, which no file beats.
func (m *Manager) nextLimits(log pgconf.ControlData, former map[string]string) map[string]int {
	file, least, next := m.inFiles(), m.settings(Conf{}), map[string]int{}
	maps.Copy(file, former)
	for _, l := range limits {
		v, err := strconv.Atoi(file[l.name])
		if err != nil {
			v = l.std
		}
		next[l.name] = max(v, least.Least(l.name), l.need(log))
	}
	// Restored or cloned data may have more replication origins than this node's configuration allows.
	next[slotLimit] = max(next[slotLimit], len(m.readOrigins(m.cfg.DataDir)))
	return next
}

// running reads the limits that are in force.
func running(ctx context.Context, c *pgx.Conn) (map[string]int, error) {
	have := map[string]int{}
	for _, l := range limits {
		var v int
		if err := c.QueryRow(ctx, "SELECT current_setting($1)::int", l.name).Scan(&v); err != nil {
			return nil, err
		}
		have[l.name] = v
	}
	return have, nil
}

// LimitsTooLow reports whether the running server has less of something than the log held here needs. Its replay has then
// stopped until it is started again, with what StartCommand raises.
func (m *Manager) LimitsTooLow(ctx context.Context) (low bool, err error) {
	log, err := m.ControlData(ctx)
	if err != nil {
		return false, err
	}
	err = m.withConn(ctx, "read the limits", func(c *pgx.Conn) error {
		have, err := running(ctx, c)
		for _, l := range limits {
			low = low || err == nil && have[l.name] < l.need(log)
		}
		return err
	})
	return low, err
}

// asks leaves out settings that wait for a restart in vain, as the start command beats them, and adds what only a start changes.
func (m *Manager) asks(ctx context.Context, c *pgx.Conn, pending []string) ([]string, error) {
	safe, _ := pgconf.Overridden(m.tools.Version.Major())
	pending = slices.DeleteFunc(pending, func(name string) bool { _, never := safe[name]; return never || name == identSetting })
	if !m.mapped() {
		pending = append(pending, identSetting)
	}
	later, err := held(ctx, c)
	return slices.AppendSeq(pending, maps.Keys(later)), err
}

// waiting drops from the settings that wait for a restart the limits which it would leave as they are: a standby has its primary's, and some have
// a least value. lowers: it would lower limits of this primary, and raise none.
func (m *Manager) waiting(ctx context.Context, c *pgx.Conn, standby bool, pending []string) (names []string, lowers bool, err error) {
	if !slices.ContainsFunc(limits, func(l serverLimit) bool { return slices.Contains(pending, l.name) }) {
		return pending, false, nil
	}
	var log pgconf.ControlData // a primary writes its own
	if standby {
		if log, err = m.ControlData(ctx); err != nil {
			return nil, false, err
		}
	}
	have, err := running(ctx, c)
	if err != nil {
		return nil, false, err
	}
	next, raises := m.nextLimits(log, nil), false
	for _, name := range pending {
		to, limit := next[name]
		if limit && to == have[name] {
			continue
		}
		names = append(names, name)
		lowers, raises = lowers || limit && to < have[name], raises || limit && to > have[name]
	}
	return names, lowers && !raises && !standby, nil
}

// pendingValues returns a condition for each setting that waits for a restart. It has the current and the pending value
// if viewers may see these, and if PostgreSQL answers.
func (m *Manager) pendingValues(ctx context.Context, c *pgx.Conn, names []string) (found fsm.Conditions) {
	if len(names) == 0 {
		return nil
	}
	rows, _ := c.Query(ctx, `SELECT name, current_setting(name), coalesce((SELECT setting FROM pg_file_settings f
			WHERE lower(f.name) = lower(s.name) ORDER BY seqno DESC LIMIT 1), '')
		FROM pg_settings s WHERE name = ANY($1) ORDER BY name`, names) // ForEachRow returns the error.
	var name, current, pending string
	_, err := pgx.ForEachRow(rows, []any{&name, &current, &pending}, func() error {
		if name == identSetting || m.cfg.reportableValue(strings.ToLower(name), current) != current {
			found.Add(fsm.RestartPending.With(name))
		} else {
			found.Add(fsm.RestartPending.With(name, current, pending, true))
		}
		return nil
	})
	if err != nil {
		found = nil
		for _, name := range names {
			found.Add(fsm.RestartPending.With(name))
		}
	}
	return found
}

// LowerLimits makes lower limits count for a primary that has ended cleanly and is about to be one again. It starts as a standby, which has to
// have what its log was written with: so single-user mode writes the new limits into the log, behind all that anybody else has.
func (m *Manager) LowerLimits(ctx context.Context) error {
	log, err := m.ControlData(ctx)
	const asPrimary = "shut down"
	if err != nil || log.State != asPrimary || m.Standby() {
		return err
	}
	next, lower := m.nextLimits(pgconf.ControlData{}, nil), false
	for _, l := range limits {
		lower = lower || next[l.name] < l.need(log)
	}
	if !lower {
		return nil
	}
	prepared, err := m.os.ReadDir(filepath.Join(m.cfg.DataDir, "pg_twophase"))
	if err != nil {
		return fmt.Errorf("lower the limits: %w", err)
	}
	if n := next["max_prepared_transactions"]; len(prepared) > n {
		return fmt.Errorf("lower the limits: %d prepared transactions exist, and max_prepared_transactions is %d: end them first (pg_prepared_xacts)", len(prepared), n)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recoveryLimit) // broken off it would leave a crash to recover from
	defer cancel()
	m.log.Info("lowering limits of PostgreSQL", "path", m.cfg.DataDir)
	if err := m.single(ctx, m.cfg.ConfigFile, ""); err != nil {
		return fmt.Errorf("lower the limits: %w", err)
	}
	return nil
}
