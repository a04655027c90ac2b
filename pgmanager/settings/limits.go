package settings

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
)

// Limit is a setting that can keep a server from starting if it is too low.
type Limit struct {
	Name     string
	Default  int                          // PostgreSQL's default
	Required func(pgconf.ControlData) int // the value that the WAL was written with
}

// Limits lists the limits. For most of them a standby needs at least the value of the primary that wrote its WAL, which
// the control file records. With a lower value recovery stops.
var Limits = []Limit{
	{"max_connections", 100, func(c pgconf.ControlData) int { return c.MaxConnections }},
	{"max_worker_processes", 8, func(c pgconf.ControlData) int { return c.MaxWorkerProcesses }},
	{"max_wal_senders", 10, func(c pgconf.ControlData) int { return c.MaxWALSenders }},
	{"max_prepared_transactions", 0, func(c pgconf.ControlData) int { return c.MaxPreparedXacts }},
	{"max_locks_per_transaction", 64, func(c pgconf.ControlData) int { return c.MaxLocksPerXact }},
	{SlotLimit, 10, func(pgconf.ControlData) int { return 0 }},
}

// SlotLimit also limits the number of replication origins, until PostgreSQL 18 introduces OriginLimit for that.
const (
	SlotLimit        = "max_replication_slots"
	OriginLimit      = "max_active_replication_origins"
	OriginLimitSince = 18
)

// nextLimits returns the limits of the next start. They come from the files or the fallback values, but are never lower
// than the members or the local WAL need. They are passed on the command line, which overrides every file.
func (f *Files) nextLimits(control pgconf.ControlData, fallback map[string]string) map[string]int {
	file, least, next := f.ReadNextStartValues(), f.Effective(Desired{}), map[string]int{}
	maps.Copy(file, fallback)
	for _, l := range Limits {
		v, err := strconv.Atoi(file[l.Name])
		if err != nil {
			v = l.Default
		}
		next[l.Name] = max(v, least.Minimum(l.Name), l.Required(control))
	}
	// Restored or cloned data may have more replication origins than this node's configuration allows.
	next[SlotLimit] = max(next[SlotLimit], len(f.Host.ReadOrigins(f.Host.DataDir)))
	return next
}

// queryLimits returns the limits in force.
func queryLimits(ctx context.Context, c *pgx.Conn) (map[string]int, error) {
	have := map[string]int{}
	for _, l := range Limits {
		var v int
		if err := c.QueryRow(ctx, "SELECT current_setting($1)::int", l.Name).Scan(&v); err != nil {
			return nil, err
		}
		have[l.Name] = v
	}
	return have, nil
}

// LimitsTooLow reports whether the running server has a lower limit than its WAL needs. Replay has then stopped until a
// restart, which raises the limit.
func (f *Files) LimitsTooLow(ctx context.Context) (low bool, err error) {
	control, err := f.Host.ControlData(ctx)
	if err != nil {
		return false, err
	}
	err = f.Sessions.WithConn(ctx, "read the limits", func(c *pgx.Conn) error {
		have, err := queryLimits(ctx, c)
		for _, l := range Limits {
			low = low || err == nil && have[l.Name] < l.Required(control)
		}
		return err
	})
	return low, err
}

// dropUnchangedLimits removes from pending the limits that a restart would not change: a standby needs those of its
// primary, and some have a minimum. lowers reports that a restart would lower limits of this primary and raise none.
func (f *Files) dropUnchangedLimits(
	ctx context.Context, c *pgx.Conn, standby bool, pending []string,
) (names []string, lowers bool, err error) {
	if !slices.ContainsFunc(Limits, func(l Limit) bool { return slices.Contains(pending, l.Name) }) {
		return pending, false, nil
	}
	var control pgconf.ControlData // A primary is not bound by its WAL.
	if standby {
		if control, err = f.Host.ControlData(ctx); err != nil {
			return nil, false, err
		}
	}
	have, err := queryLimits(ctx, c)
	if err != nil {
		return nil, false, err
	}
	next, raises := f.nextLimits(control, nil), false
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

// LowerLimits puts lower limits into effect on a primary that was shut down cleanly and will be primary again. The
// server starts as a standby, which needs the limits that its WAL was written with. So single-user mode first appends
// the new limits to the WAL.
func (f *Files) LowerLimits(ctx context.Context) error {
	control, err := f.Host.ControlData(ctx)
	if err != nil || control.State != "shut down" || f.Host.HasStandbySignal() {
		return err
	}
	next, lower := f.nextLimits(pgconf.ControlData{}, nil), false
	for _, l := range Limits {
		lower = lower || next[l.Name] < l.Required(control)
	}
	if !lower {
		return nil
	}
	prepared, err := f.Host.Account.ReadDir(f.Host.DataPath("pg_twophase"))
	if err != nil {
		return fmt.Errorf("lower the limits: %w", err)
	}
	if n := next["max_prepared_transactions"]; len(prepared) > n {
		return fmt.Errorf("lower the limits: %d prepared transactions exist, and max_prepared_transactions is %d: "+
			"end them first (pg_prepared_xacts)", len(prepared), n)
	}
	f.Host.Log.Info("lowering limits of PostgreSQL", "path", f.Host.DataDir)
	return errutil.Wrap(f.RunSingleUserToEnd(ctx, ""), "lower the limits")
}
