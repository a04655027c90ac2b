package decide

import (
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// underMaintenance reports whether the group is in maintenance mode. After a restart, the node's copy of the replicated
// state may predate the start of the maintenance. Until that copy has caught up, the node relies on a record on its own
// disk.
func (f Facts) underMaintenance() bool {
	return f.Group.Maintenance != nil || f.Local.MaintenanceNumber > f.State.Index
}

// isInMaintenanceMode reports whether the agent leaves this server to the operator because the group is in maintenance
// mode. The result is false for a server that was already writable without the lease when the maintenance began,
// because that server must still be fenced.
func (f Facts) isInMaintenanceMode() bool {
	return f.underMaintenance() && !f.Removed && !f.Superseded &&
		(f.Sentinel.InMaintenance || !f.Primary || f.HoldsValidLease && f.Sentinel.Epoch == f.Epoch)
}

// onlyDuringMaintenance changes the rules in place, so that they match only while the server is in maintenance mode.
func onlyDuringMaintenance(rules []NodeRule) []NodeRule {
	for i, r := range rules {
		rules[i].When = func(f Facts) bool { return f.isInMaintenanceMode() && r.When(f) }
	}
	return rules
}

// maintenanceRules apply while a node's server is in maintenance mode. They never stop, start or promote PostgreSQL.
var maintenanceRules = onlyDuringMaintenance([]NodeRule{
	{
		ID: "R010", Name: "action in progress during maintenance mode",
		Why:  "the agent runs one action at a time",
		When: func(f Facts) bool { return f.Job != "" },
		Then: func(f Facts) (Action, fsm.Reason) { return nil, becausef("action in progress: %s", f.Job.Phrase()) },
	},
	{
		ID: "R015", Name: "sentinel exited during maintenance mode",
		Why:    "a server that the sentinel started has exited with it; a manually started server keeps running",
		When:   func(f Facts) bool { return !f.Sentinel.Connected },
		Action: ReplaceSentinel{},
		Reason: becausef("the sentinel (fencing process) has exited: starting a new one without touching PostgreSQL"),
	},
	{
		ID: "R020", Name: "maintenance mode, local cluster state is outdated",
		Why: "after a restart without a Raft majority, the cluster state does not yet show that maintenance mode " +
			"has started",
		When: func(f Facts) bool { return f.Group.Maintenance == nil },
		Reason: becausef("not managing PostgreSQL: maintenance mode was on when this node last had contact with the " +
			"cluster"),
	},
	{
		ID: "R025", Name: "monitor a manually started server",
		Why:  "the server keeps running, and health checks and proxies see it again",
		When: func(f Facts) bool { return f.Local.Unmanaged && f.Sentinel.InMaintenance },
		Then: func(f Facts) (Action, fsm.Reason) {
			return WatchUnmanaged{f.heldEpoch()}, becausef("monitoring a PostgreSQL server that was started manually")
		},
	},
	{
		ID: "R028", Name: "data directory was replaced or damaged during maintenance mode",
		Why: "it may belong to a different database cluster, and standbys would be cloned from it",
		When: func(f Facts) bool {
			isForeign := f.Local.SystemID != "" && f.Local.SystemID != f.Group.SystemID
			return f.Group.Maintenance.Ending && f.NamedAsHolder && (isForeign || f.Local.Damage != "")
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			if f.Local.Damage != "" {
				return nil, becausef("%s; repair the file, or stop PostgreSQL and name another member with "+
					"'matriarch maintenance end --primary NODE'", f.Local.Damage)
			}
			return nil, fsm.ReasonOtherSystemID.With(f.Local.SystemID, f.State.Label(f.Group.ID),
				coded.AsExpected(f.Group.SystemID))
		},
	},
	{
		ID: "R030", Name: "leave maintenance mode",
		Why:  "the primary's lease may expire only after the sentinel enforces it again",
		When: func(f Facts) bool { return f.Group.Maintenance.Ending && f.NamedAsHolder },
		Then: func(f Facts) (Action, fsm.Reason) {
			return EndMaintenanceAsHolder{f.Group.Maintenance.Number},
				becausef("maintenance mode is ending: PostgreSQL will again be stopped if its lease expires")
		},
	},
	{
		ID: "R035", Name: "enter maintenance mode",
		Why:  "the lease does not expire, and neither the sentinel nor the watchdog stops PostgreSQL",
		When: func(f Facts) bool { return !f.Sentinel.InMaintenance },
		Then: func(f Facts) (Action, fsm.Reason) {
			return BeginMaintenance{f.Group.Maintenance.Number}, explainMaintenance(f.State, f.Group)
		},
	},
	{
		ID: "R040", Name: "update replication slots during maintenance mode",
		Why:    "a restarted standby must be able to resume streaming",
		When:   func(f Facts) bool { return f.runsGroupPrimary() && f.PG.SlotsOutdated },
		Action: ReconcileSlots{},
		Reason: becausef("updating the members' replication slots"),
	},
	{
		ID: "R045", Name: "update the configuration during maintenance mode",
		Why: "commits wait only for running standbys, because operators may stop standbys even without a Raft " +
			"majority; a later election does not assume that any standby has every commit",
		When: func(f Facts) bool { return f.PG.Reachable && !f.Conf.Equal(f.maintenanceConf()) },
		Then: func(f Facts) (Action, fsm.Reason) {
			return Configure{f.maintenanceConf()}, f.explainConf(f.maintenanceConf())
		},
	},
	{
		ID: "R050", Name: "in maintenance mode",
		When: always[Facts],
		Then: func(f Facts) (Action, fsm.Reason) { return nil, explainMaintenance(f.State, f.Group) },
	},
})

func explainMaintenance(s *fsm.State, g fsm.Group) fsm.Reason {
	var ending fsm.Reason
	if g.Maintenance.Ending {
		ending = fsm.ReasonMaintenanceEnding.With(s.Label(g.ID))
	}
	return becausef("maintenance mode was started by %s: Matriarch is not managing PostgreSQL%s", g.Maintenance.By,
		ending)
}

// heldEpoch returns the epoch of this node's lease, or zero.
func (f Facts) heldEpoch() fsm.Epoch {
	if !f.NamedAsHolder {
		return fsm.Epoch{}
	}
	return f.Epoch
}

// runsGroupPrimary reports whether this node holds the lease and runs a writable server, even if an operator started
// that server.
func (f Facts) runsGroupPrimary() bool { return f.NamedAsHolder && f.PG.Reachable && !f.PG.InRecovery }

// maintenanceConf returns the configuration of a server during maintenance. Unless the group is strict or too few
// would remain, a primary removes missing standbys from synchronous_standby_names without recording the change in the
// Raft log.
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
	present := slices.DeleteFunc(slices.Clone(c.Sync.S), func(id fsm.NodeID) bool {
		return !f.removalReason(id).IsZero()
	})
	if !f.Group.IsStrict() && len(present) >= f.minStandbys() {
		c.Sync = f.syncSetOf(present)
		c.Order = SyncOrder(f.State, f.Group, present)
	}
	return c
}
