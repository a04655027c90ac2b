package settings

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Limit describes a capacity setting, such as max_connections, that can keep a server from starting if it is too low.
type Limit struct {
	Name     string
	standard int                            // PostgreSQL's default up to version 18
	Required func(pgformat.ControlData) int // the value that the WAL was written with
}

// Default returns PostgreSQL's default in the given major version.
func (l Limit) Default(major int) int {
	if l.Name == "max_locks_per_transaction" && major >= 19 {
		return 128
	}
	return l.standard
}

// Limits lists max_connections and the similar capacity settings. For most of them, a standby needs at least the value
// of the primary that wrote its WAL, which the control file records. With a lower value, recovery stops.
var Limits = []Limit{
	{"max_connections", 100, func(c pgformat.ControlData) int { return c.MaxConnections }},
	{"max_worker_processes", 8, func(c pgformat.ControlData) int { return c.MaxWorkerProcesses }},
	{"max_wal_senders", 10, func(c pgformat.ControlData) int { return c.MaxWALSenders }},
	{"max_prepared_transactions", 0, func(c pgformat.ControlData) int { return c.MaxPreparedXacts }},
	{"max_locks_per_transaction", 64, func(c pgformat.ControlData) int { return c.MaxLocksPerXact }},
	{SlotLimit, 10, func(pgformat.ControlData) int { return 0 }},
}

// These settings limit the number of replication origins: SlotLimit before PostgreSQL 18, and OriginLimit from then on.
const (
	SlotLimit        = "max_replication_slots"
	OriginLimit      = "max_active_replication_origins"
	OriginLimitSince = 18
)

// nextLimits returns the values of max_connections and similar capacity parameters for the next start. Each value comes
// from the map fallback, which holds the last working values after a failed start, or else from the configuration
// files. The value is then raised to Matriarch's minimum, and to the value that pg_control requires. The caller passes
// the results on the command line, which overrides every file.
func (f *Files) nextLimits(control pgformat.ControlData, fallback map[string]string) map[string]int {
	file := f.ReadNextStartValues()
	least := f.Effective(Desired{})
	next := map[string]int{}
	maps.Copy(file, fallback)
	for _, l := range Limits {
		v, err := strconv.Atoi(file[l.Name])
		if err != nil {
			v = l.Default(f.Host.Tools().Version.Major())
		}
		next[l.Name] = max(v, least.Minimum(l.Name), l.Required(control))
	}
	next[SlotLimit] = max(next[SlotLimit], f.countUsedSlots())
	return next
}

// countUsedSlots returns the lowest max_replication_slots with which the server starts. The data directory may have
// more replication slots or origins than this node's configuration allows, for example after a restore.
func (f *Files) countUsedSlots() int {
	slots, _ := f.Host.ReadSlotNames()
	return max(len(slots), len(f.Host.ReadReplicationOrigins(f.Host.DataDir)))
}

// queryLimits returns the running server's values of max_connections and the similar limits.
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

// LimitsTooLow reports whether the running standby has a lower limit, such as max_connections, than the primary that
// wrote its WAL. Replay then stops until a restart, which raises the limit.
func (f *Files) LimitsTooLow(ctx context.Context) (low bool, err error) {
	control, err := f.Host.ControlData(ctx)
	if err != nil {
		return false, err
	}
	err = f.Sessions.WithConn(ctx, "read max_connections and related parameters", func(c *pgx.Conn) error {
		have, err := queryLimits(ctx, c)
		for _, l := range Limits {
			low = low || err == nil && have[l.Name] < l.Required(control)
		}
		return err
	})
	return low, err
}

// dropUnchangedLimits takes the names of the parameters that wait for a restart, and removes each capacity parameter,
// such as max_connections, that a restart would not change. A lowered value has no effect if it is below Matriarch's
// minimum or, on a standby, below the primary's value. The result change is set only on a primary.
func (f *Files) dropUnchangedLimits(
	ctx context.Context, c *pgx.Conn, standby bool, pending []string,
) (names []string, change limitChange, err error) {
	if !slices.ContainsFunc(Limits, func(l Limit) bool { return slices.Contains(pending, l.Name) }) {
		return pending, change, nil
	}
	var control pgformat.ControlData // A primary is not bound by its WAL.
	if standby {
		control, err = f.Host.ControlData(ctx)
		if err != nil {
			return nil, change, err
		}
	}
	have, err := queryLimits(ctx, c)
	if err != nil {
		return nil, change, err
	}
	next := f.nextLimits(control, nil)
	for _, name := range pending {
		to, limit := next[name]
		if limit && to == have[name] {
			continue
		}
		names = append(names, name)
		if limit && !standby {
			change.lowers = change.lowers || to < have[name]
			change.raises = change.raises || to > have[name]
		}
	}
	return names, change, nil
}

// limitChange says in which directions a restart would change capacity parameters such as max_connections.
type limitChange struct{ lowers, raises bool }

// LowerLimits prepares a cleanly stopped primary for a restart with lower values of capacity parameters, such as
// max_connections. Matriarch starts every server as a standby, and a standby refuses values below those that its WAL
// records. LowerLimits therefore first runs the server in single-user mode, which writes the new values to the WAL.
func (f *Files) LowerLimits(ctx context.Context) error {
	control, err := f.Host.ControlData(ctx)
	if err != nil || control.State != "shut down" || f.Host.HasStandbySignal() {
		return err
	}
	next, lower := f.nextLimits(pgformat.ControlData{}, nil), false
	for _, l := range Limits {
		lower = lower || next[l.Name] < l.Required(control)
	}
	if !lower {
		return nil
	}
	prepared, err := f.Host.Account.ReadDir(f.Host.DataPath("pg_twophase"))
	if err != nil {
		return fmt.Errorf("could not lower max_connections or a related parameter: %w", err)
	}
	if n := next["max_prepared_transactions"]; len(prepared) > n {
		return message.Errorf("cannot lower max_prepared_transactions:"+
			"\nDETAIL: the number of prepared transactions (%d) exceeds the new value (%d);"+
			"\nHINT: commit or roll them back first (see pg_prepared_xacts)", len(prepared), n)
	}
	f.Host.Log.Info("running PostgreSQL in single-user mode to apply lowered values of parameters such as "+
		"max_connections", "path", f.Host.DataDir)
	return errutil.Wrap(f.RunSingleUserToEnd(ctx, ""), "could not lower max_connections or a related parameter")
}
