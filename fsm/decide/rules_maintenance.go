package decide

import (
	"fmt"
	"slices"

	"matriarch/fsm"
)

// underMaintenance reports whether the group is under maintenance. The node's own record counts while its copy of the
// state is older.
func (f Facts) underMaintenance() bool {
	return f.Group.Maintenance != nil || f.Local.MaintenanceNumber > f.State.Index
}

// leavesServerAlone reports whether the maintenance applies to this server. It does not apply to a server that is
// writable without the group's lease, which would have been stopped before the maintenance began.
func (f Facts) leavesServerAlone() bool {
	return f.underMaintenance() && !f.Removed && !f.Superseded &&
		(f.Sentinel.InMaintenance || !f.Primary || f.HoldsValidLease && f.Sentinel.Epoch == f.Epoch)
}

func onlyDuringMaintenance(rules []NodeRule) []NodeRule {
	for i, r := range rules {
		rules[i].When = func(f Facts) bool { return f.leavesServerAlone() && r.When(f) }
	}
	return rules
}

// maintenanceRules stop, start and promote nothing.
var maintenanceRules = onlyDuringMaintenance([]NodeRule{
	rule(
		"R010", "action under way, during maintenance", "one action at a time",
		func(f Facts) bool { return f.Job != "" },
		func(f Facts) (Action, string) { return nil, string(f.Job) + " is under way" },
	),
	rule(
		"R015", "sentinel lost during maintenance",
		"a PostgreSQL that the sentinel started has ended with it; one started by hand still runs",
		func(f Facts) bool { return !f.Sentinel.Connected },
		fixed(ReplaceSentinel{}, "the sentinel is gone: starting another, and leaving PostgreSQL alone"),
	),
	rule(
		"R020", "maintenance, the state is older",
		"after a restart without a majority the Raft log does not say yet that it has begun",
		func(f Facts) bool { return f.Group.Maintenance == nil },
		fixed(nil, "PostgreSQL is left alone: when this node last had contact with its group, "+
			"the group was under maintenance"),
	),
	rule(
		"R025", "watch a server started by hand", "it is not stopped; health checks and proxies know it again",
		func(f Facts) bool { return f.Local.Unmanaged && f.Sentinel.InMaintenance },
		func(f Facts) (Action, string) {
			return WatchUnmanaged{f.heldEpoch()}, "PostgreSQL was started by hand: watching it"
		},
	),
	rule(
		"R028", "the maintenance ends with another database",
		"the group's history does not cover this data, and standbys would be cloned from it",
		func(f Facts) bool {
			return f.Group.Maintenance.Ending && f.NamedAsHolder && f.Local.SystemID != "" &&
				f.Local.SystemID != f.Group.SystemID
		},
		func(f Facts) (Action, string) {
			return nil, f.Describe.Text(fsm.ReasonOtherSystemID.With(f.Local.SystemID, f.Group.ID, f.Group.SystemID))
		},
	),
	rule(
		"R030", "the maintenance ends", "the primary gets a deadline first: only then may its lease end",
		func(f Facts) bool { return f.Group.Maintenance.Ending && f.NamedAsHolder },
		func(f Facts) (Action, string) {
			return EndMaintenanceAsHolder{f.Group.Maintenance.Number},
				"the maintenance ends: PostgreSQL gets its deadline back"
		},
	),
	rule(
		"R035", "leave PostgreSQL alone", "no deadline, no watchdog: the Raft log keeps the lease",
		func(f Facts) bool { return !f.Sentinel.InMaintenance },
		func(f Facts) (Action, string) {
			return BeginMaintenance{f.Group.Maintenance.Number}, maintenanceText(f.Group, f.Describe)
		},
	),
	rule(
		"R040", "slots of the members, during maintenance", "a standby that was restarted goes on where it was",
		func(f Facts) bool { return f.runsGroupPrimary() && f.PG.SlotsWrong },
		fixed(ReconcileSlots{}, "the members' replication slots need work"),
	),
	rule(
		"R045", "commits wait for standbys that are there",
		"operators may stop standbys, even without a majority; a later election does not rely on any standby to have "+
			"every commit",
		func(f Facts) bool { return f.PG.Reachable && !f.Conf.Equal(f.maintenanceConf()) },
		func(f Facts) (Action, string) { return Configure{f.maintenanceConf()}, f.confText(f.maintenanceConf()) },
	),
	rule(
		"R050", "under maintenance", "",
		always,
		func(f Facts) (Action, string) { return nil, maintenanceText(f.Group, f.Describe) },
	),
})

func maintenanceText(g fsm.Group, describe Describer) string {
	text := fmt.Sprintf("group %d is under maintenance, begun by %s: PostgreSQL is left alone", g.ID,
		describe.Text(g.Maintenance.By))
	if g.Maintenance.Ending {
		text += describe.Text(fsm.ReasonMaintenanceEnding.With(g.ID))
	}
	return text
}

// heldEpoch returns the epoch of this node's lease, or zero.
func (f Facts) heldEpoch() fsm.Epoch {
	if !f.NamedAsHolder {
		return fsm.Epoch{}
	}
	return f.Epoch
}

// runsGroupPrimary reports whether the group's primary runs here, whoever started it.
func (f Facts) runsGroupPrimary() bool { return f.NamedAsHolder && f.PG.Reachable && !f.PG.InRecovery }

// maintenanceConf returns the configuration of a server during maintenance. A primary omits missing standbys without
// recording that in the Raft log.
func (f Facts) maintenanceConf() Conf {
	if !f.runsGroupPrimary() {
		c := f.Conf
		if f.PG.InRecovery && f.CanFollow && f.Relation == Follows && (f.Conf.Upstream != "" || f.PG.ReplayComplete) {
			c = f.wantStandbyConf()
		}
		c.AsyncIfPromoted = true
		return c
	}
	c := f.wantPrimaryConf()
	there := slices.DeleteFunc(slices.Clone(c.Sync.S), func(id fsm.NodeID) bool { return !f.removalReason(id).IsZero() })
	if !f.Group.IsStrict() {
		c.Sync = f.pairOf(there)
		c.Order = SyncOrder(f.State, f.Group, there)
	}
	return c
}
