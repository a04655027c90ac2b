package obs

import (
	"cmp"
	"math"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/view"
)

// collectStatus sends the metrics that derive from a node's status. Only the Raft leader sends the metrics about the
// whole cluster, because the state on other nodes may be stale.
func collectStatus(e emitter, st view.Status) {
	node, _ := st.OwnNode()
	e.boolGauge("matriarch_arbiter", node.IsArbiter(), "1 if this node is an arbiter, without PostgreSQL, else 0.")
	e.boolGauge("matriarch_raft_leader", st.Raft.Leads, "1 if this node leads the control plane, else 0.")
	e.gauge("matriarch_raft_term", float64(st.Raft.Term), "Raft term this node is in.")
	e.gauge("matriarch_raft_applied_index", float64(st.Raft.Applied),
		"Last log entry applied to this node's copy of the state.")
	e.gauge("matriarch_raft_leader_contact_seconds", st.Raft.LastContact.Seconds(),
		"Time since this node heard from the leader of the control plane, 0 on the leader.")
	e.gauge("matriarch_archive_waiting_files", float64(st.Backlog.Files), "WAL files that wait to be archived.")
	e.gauge("matriarch_archive_oldest_waiting_seconds", max(0, st.At.Sub(cmp.Or(st.Backlog.Since, st.At)).Seconds()),
		"How long the oldest unarchived WAL file has waited, 0 if there is none.")
	collectSelf(e, *cmp.Or(st.Self, &view.Self{}))
	for _, l := range st.Proxy {
		collectProxy(e.withLabel("listener", string(l.Kind)), l)
	}
	switch {
	case st.State == nil || st.State.Cluster.ID == "":
	case st.Raft.Leads:
		collectCluster(e, st)
	case st.Raft.Leader == "":
		collectProblems(e, view.NewCluster(st).Problems, false)
	}
}

func collectSelf(e emitter, self view.Self) {
	if self.LeaseLeft <= 0 {
		self.Epoch, self.LeaseLeft = fsm.Epoch{}, 0
	}
	e.gauge("matriarch_lease_incarnation", float64(self.Epoch.Inc),
		"First half of the epoch of the lease this node holds, 0 if it holds none.")
	e.gauge("matriarch_lease_epoch", float64(self.Epoch.N),
		"Second half of the epoch of the lease this node holds, 0 if it holds none.")
	e.gauge("matriarch_lease_remaining_seconds", self.LeaseLeft.Seconds(),
		"Time left of the lease this node holds, 0 if it holds none.")
	e.boolGauge("matriarch_failsafe_active", self.Failsafe != nil && self.Failsafe.Active,
		"1 while the primary here is up without a Raft majority, on the pledges of its group's members.")
	e.gauge("matriarch_set_aside", float64(len(self.SetAside)), "Former data directories that this node keeps aside.")
	e.boolGauge("matriarch_fence_weak", self.Report.Conditions.Has(fsm.WeakFence),
		"1 while an adopted server has not been restarted under the sentinel, else 0.")
	for _, fault := range fsm.Faults {
		e.withLabel("reason", string(fault)).boolGauge("matriarch_postgres_sick", self.Report.Conditions.Has(fault),
			"1 for the reason why this node's PostgreSQL or disks are unhealthy, 0 for every other reason.")
	}
	for _, s := range self.Slots {
		slot := e.withLabel("slot", s.Name).withLabel("type", string(s.Type))
		slot.boolGauge("matriarch_replication_slot_active", s.Active, "1 if a client uses the slot, else 0.")
		slot.boolGauge("matriarch_replication_slot_lost", s.IsLost(),
			"1 if the WAL that the slot needs is gone, else 0.")
		slot.gauge("matriarch_replication_slot_retained_bytes", float64(s.Retained), "WAL that is kept for the slot.")
	}
}

func collectProxy(e emitter, l proxy.ListenerStats) {
	e.gauge("matriarch_proxy_active", float64(l.Active), "Sessions attached to a server.")
	e.gauge("matriarch_proxy_waiting", float64(l.Waiting), "Clients that wait for a server.")
	e.counter("matriarch_proxy_accepted_total", l.Accepted, "Connections that clients opened.")
	e.counter("matriarch_proxy_cancels_total", l.Cancels, "Cancel requests passed on.")
	e.counter("matriarch_proxy_deposed_total", l.RoleLost, "Sessions ended because their server lost the role.")
	for direction, n := range map[string]uint64{"to_server": l.ToServer, "to_client": l.ToClient} {
		e.withLabel("direction", direction).counter("matriarch_proxy_bytes_total", n, "Bytes of attached sessions.")
	}
	for reason, n := range l.Refused {
		e.withLabel("reason", string(reason)).counter("matriarch_proxy_refused_total", n, "Clients turned away.")
	}
}

func collectCluster(e emitter, st view.Status) {
	c := view.NewCluster(st)
	collectProblems(e, c.Problems, true)
	e.helpSuffix = " On the leader only."
	e.boolGauge("matriarch_formation_healthy", c.Healthy, "1 if status says healthy, else 0.")
	e.gauge("matriarch_raft_voters", float64(len(c.Raft.Voters)), "Voters of the control plane.")
	e.gauge("matriarch_raft_slowest_tick_seconds", st.Raft.SlowestTick.Seconds(),
		"Slowest commit of a tick of leases in the last minute.")
	e.boolGauge("matriarch_citus_metadata_right", st.Metadata == nil || st.Metadata.Synced && st.Metadata.Error == "",
		"1 if pg_dist_node is as wanted on every node, else 0.")
	for _, g := range c.Groups {
		group := e.withLabel("group", groupLabel(g.ID))
		collectGroup(group, g)
		collectBackups(group, st, st.State.Groups[g.ID])
	}
	for _, m := range c.Members {
		member := e.withLabel("member", m.Name).withLabel("group", groupLabel(m.Group))
		silent := st.SinceKeepalive[m.ID].Seconds()
		if m.Silent && silent == 0 { // This leader has had no keepalive from the member.
			silent = math.Inf(1)
		}
		member.gauge("matriarch_member_silent_seconds", silent,
			"Time since the node's last keepalive, infinite if this leader has had none.")
		if m.ReceiveLag != nil {
			member.gauge("matriarch_member_lag_bytes", float64(*m.ReceiveLag),
				"Bytes of the WAL that the standby has not received, by the last reports.")
		}
	}
}

func collectGroup(e emitter, g view.Group) {
	e.boolGauge("matriarch_group_primary", g.Primary != "", "1 if a node holds the lease of the group, else 0.")
	e.boolGauge("matriarch_group_open", g.Open, "1 if the group's primary lets clients in, else 0.")
	e.boolGauge("matriarch_group_degraded", g.Degraded,
		"1 if commits wait for fewer standbys than they should, else 0.")
	e.boolGauge("matriarch_group_waiting", g.CommitsBlocked,
		"1 if the group is strict and commits wait for a standby that is not there, else 0.")
	e.boolGauge("matriarch_group_paused", g.Paused, "1 if the group's primary is not changed automatically, else 0.")
	e.boolGauge("matriarch_group_early_failover", g.EarlyFailover != "" && g.EarlyFailoverObstacle == "",
		"1 if the group could fail over before the end of the lease and lose nothing, else 0.")
	until := 0.0
	if g.Maintenance != nil {
		until = float64(g.Maintenance.Until.Unix())
	}
	e.gauge("matriarch_group_maintenance_until_timestamp_seconds", until,
		"When the group's maintenance was to be over; 0: it is not under maintenance.")
}

func collectBackups(e emitter, st view.Status, g fsm.Group) {
	age := 0.0
	if st.State.Cluster.Settings.Backups.Tool != "" {
		age = math.Inf(1)
		if usable := g.UsableBackups(); len(usable) > 0 {
			age = max(0, st.At.Sub(usable[len(usable)-1].Ended).Seconds())
		}
	}
	from, _ := g.RecoverableRange()
	missing := 0
	for _, gap := range g.Backups.Gaps {
		missing += gap.Segments
	}
	e.gauge("matriarch_group_recoverable_from_timestamp_seconds", unixSeconds(from),
		"From when on the group can be restored to any time; 0: it cannot.")
	e.gauge("matriarch_group_archive_missing_segments", float64(missing),
		"WAL segments since the oldest backup that are missing from the archive.")
	e.gauge("matriarch_group_archive_foreign_timelines", float64(len(g.Backups.Foreign)),
		"Timelines that other servers have begun in the group's archive.")
	e.gauge("matriarch_group_archived_until_timestamp_seconds", unixSeconds(g.Archived.To),
		"Up to when the archive has all of the group's WAL; 0: it has nothing.")
	e.gauge("matriarch_group_backup_age_seconds", age,
		"Time since the newest backup of the group that can be restored, infinite if there is none, 0 if "+
			"backups are off.")
	e.boolGauge("matriarch_group_backup_failed", g.Backups.Last != nil && g.Backups.Last.Outcome == fsm.Failed,
		"1 if the group's last backup failed, else 0.")
	e.boolGauge("matriarch_group_restore_test_failed", view.RestoreTestFailure(g.Backups) != "",
		"1 if the group's last restore test failed, else 0.")
}
