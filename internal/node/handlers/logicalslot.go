package handlers

import (
	"context"
	"slices"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/rpc"
)

// checkLogicalSlot refuses a logical slot whose output plugin, wal_level or database the group's primary does not
// have. A group without a primary is not checked: its slots are created later.
func (n *DatabaseNode) checkLogicalSlot(ctx context.Context, c fsm.Command) error {
	put, ok := c.(fsm.SlotPut)
	if !ok || put.Slot.Type != fsm.Logical || put.Slot.Check() != nil {
		return nil //nolint:nilerr // The state machine refuses an invalid slot.
	}
	primary, open := n.Env.State().Primary(put.Group)
	if !open {
		return nil
	}
	switch installed, err := n.Postgres.Slots.HasLibrary(ctx, primary, put.Slot.Plugin); {
	case err != nil:
		return rpc.Refusef("nothing was changed: could not check whether output plugin %q is installed: %v",
			put.Slot.Plugin, err)
	case !installed:
		return rpc.Refusef("nothing was changed: output plugin %q is not installed on %s:"+
			"\nHINT: install its package on all members of %s, or use pgoutput", put.Slot.Plugin, primary.Name,
			n.Env.State().Label(put.Group).String())
	}
	switch level, err := n.Postgres.Slots.QuerySetting(ctx, primary, "wal_level"); {
	case err != nil:
		return rpc.Refusef("nothing was changed: %v", err)
	case *level != "logical":
		return rpc.Refusef("nothing was changed: %s is running with wal_level = %s:"+
			"\nHINT: set it to logical, and run 'matriarch restart --all --pending'", primary.Name, *level)
	}
	switch allowed, err := n.Postgres.Slots.QuerySetting(ctx, primary, pgformat.PluginsSetting); {
	case err != nil:
		return rpc.Refusef("nothing was changed: %v", err)
	case allowed != nil && !slices.Contains(host.SplitLibraries(*allowed), put.Slot.Plugin):
		return rpc.Refusef("nothing was changed: PostgreSQL on %s allows only the output plugins %q:"+
			"\nHINT: add %s to that list with 'matriarch config set -p %s=LIST'",
			primary.Name, *allowed, put.Slot.Plugin, pgformat.PluginsSetting)
	}
	database := put.Slot.Database
	if slices.Contains(n.Env.State().Cluster.Settings.Databases, database) { // The primary may be about to create it.
		return nil
	}
	switch exists, err := n.Postgres.Slots.HasDatabase(ctx, primary, database); {
	case err != nil:
		return rpc.Refusef("nothing was changed: %v", err)
	case !exists:
		return rpc.Refusef("nothing was changed: database %q does not exist on %s, or does not allow connections:"+
			"\nHINT: create the database first", database, primary.Name)
	}
	return nil
}
