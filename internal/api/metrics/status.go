package metrics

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
	e.boolGauge("matriarch_raft_leader", st.Raft.Leads, "1 if this node is the Raft leader, else 0.")
	e.gauge("matriarch_raft_term", float64(st.Raft.Term), "Current Raft term of this node.")
	e.gauge("matriarch_raft_applied_index", float64(st.Raft.Applied),
		"Index of the last Raft log entry that this node has applied.")
	e.gauge("matriarch_raft_leader_contact_seconds", st.Raft.LastContact.Seconds(),
		"Time since this node's last contact with the Raft leader, 0 on the Raft leader.")
	e.gauge("matriarch_archive_waiting_files", float64(st.Backlog.Files), "Number of WAL files waiting to be archived.")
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
		"Cluster incarnation (X in epoch X.Y) of this node's lease, 0 if it holds no lease.")
	e.gauge("matriarch_lease_epoch", float64(self.Epoch.N),
		"Election number (Y in epoch X.Y) of this node's lease, 0 if it holds no lease.")
	e.gauge("matriarch_lease_remaining_seconds", self.LeaseLeft.Seconds(),
		"Time until this node's lease expires, 0 if it holds no lease.")
	e.boolGauge("matriarch_failsafe_active", self.Failsafe != nil && self.Failsafe.Active,
		"1 if this node's primary is running in failsafe mode, without a Raft majority, else 0.")
	e.gauge("matriarch_former_data_directories", float64(len(self.SetAside)),
		"Number of former data directories that this node has renamed and retained.")
	e.boolGauge("matriarch_fence_weak", self.Report.Conditions.Has(fsm.WeakFence),
		"1 if an adopted server has not yet been restarted by Matriarch, which makes fencing less reliable, else 0.")
	for _, fault := range fsm.Faults {
		e.withLabel("reason", string(fault.Code())).boolGauge("matriarch_postgres_unhealthy",
			self.Report.Conditions.Has(fault),
			"1 if this node's PostgreSQL or disks are unhealthy for the given reason, else 0.")
	}
	e.boolGauge("matriarch_raft_log_failing", self.Report.Conditions.Has(fsm.RaftLogFaults...),
		"1 if this node cannot write its Raft log or stays behind the Raft leader, else 0.")
	for _, job := range fsm.Jobs {
		isFailing := self.Report.Conditions.HasFailingJob(job)
		e.withLabel("kind", string(job)).boolGauge("matriarch_job_failing", isFailing,
			"1 if this background job of the node has been failing for at least a minute, else 0.")
	}
	e.gauge("matriarch_transaction_id_age", float64(self.TransactionIDAge),
		"Age of the oldest unfrozen transaction ID in any database, 0 if unknown. Writes stop near 2^31.")
	e.gauge("matriarch_multixact_id_age", float64(self.MultixactIDAge),
		"Age of the oldest unfrozen multixact ID in any database, 0 if unknown. Shared row locks fail near 2^31.")
	sessions := self.Postgres.Sessions
	e.gauge("matriarch_postgres_connections", float64(sessions.Open),
		"Number of client connections to this node's PostgreSQL, 0 if unknown.")
	e.gauge("matriarch_postgres_connections_limit", float64(sessions.Limit),
		"max_connections without the reserved connections, 0 if unknown.")
	e.gauge("matriarch_postgres_lock_waits", float64(sessions.WaitingForLocks),
		"Number of sessions that wait for a lock other than an advisory lock.")
	for _, s := range self.Slots {
		slot := e.withLabel("slot", s.Name).withLabel("type", string(s.Type))
		slot.boolGauge("matriarch_replication_slot_active", s.Active, "1 if a client uses the slot, else 0.")
		slot.boolGauge("matriarch_replication_slot_lost", s.IsLost(),
			"1 if WAL that the slot needs has been removed, else 0.")
		slot.gauge("matriarch_replication_slot_retained_bytes", float64(s.Retained),
			"Bytes of WAL retained for the slot.")
	}
}

func collectProxy(e emitter, l proxy.ListenerStats) {
	e.gauge("matriarch_proxy_active", float64(l.Active),
		"Number of client connections that the proxy is forwarding to a server.")
	e.gauge("matriarch_proxy_waiting", float64(l.Waiting), "Number of client connections waiting for a server.")
	e.counter("matriarch_proxy_accepted_total", l.Accepted, "Number of client connections that the proxy has accepted.")
	e.counter("matriarch_proxy_cancels_total", l.Cancels,
		"Number of query cancel requests that the proxy has forwarded.")
	e.counter("matriarch_proxy_role_change_disconnects_total", l.RoleLost,
		"Number of connections that the proxy closed because their server changed its role.")
	for direction, n := range map[string]uint64{"to_server": l.ToServer, "to_client": l.ToClient} {
		e.withLabel("direction", direction).counter("matriarch_proxy_bytes_total", n,
			"Bytes that the proxy has forwarded.")
	}
	for reason, n := range l.Refused {
		e.withLabel("reason", string(reason)).counter("matriarch_proxy_refused_total", n,
			"Number of client connections that the proxy has refused, by reason.")
	}
}

func collectCluster(e emitter, st view.Status) {
	c := view.NewCluster(st)
	collectProblems(e, c.Problems, true)
	e.helpSuffix = " Only the Raft leader exports it."
	e.boolGauge("matriarch_cluster_healthy", c.Healthy,
		"1 if 'matriarch status' reports the cluster as healthy, else 0.")
	e.gauge("matriarch_raft_voters", float64(len(c.Raft.Voters)), "Number of Raft voters.")
	e.gauge("matriarch_raft_slowest_tick_seconds", st.Raft.SlowestTick.Seconds(),
		"Longest time to commit a Raft log entry in the last minute.")
	e.boolGauge("matriarch_citus_metadata_synced", st.Metadata == nil || st.Metadata.Synced && st.Metadata.Error == "",
		"1 if pg_dist_node is up to date on every node, else 0.")
	if v := c.Sites; v != nil {
		loss := math.Inf(1)
		if v.Err() == nil && !v.KeptUntil.IsZero() {
			loss = max(st.At.Sub(v.KeptUntil), 0).Seconds()
		}
		e.withLabel("site", v.Standby).gauge("matriarch_site_possible_loss_seconds", loss,
			"Age of the time up to which a failover to the standby site would keep all commits, +Inf if unknown.")
	}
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
			"Time since the node's last keepalive, +Inf if this Raft leader has received none.")
		member.boolGauge("matriarch_member_may_stop", view.ForecastLoss(st, st.State.Nodes[m.ID]).MayStop,
			"1 if writes would continue or resume if the node stopped or failed now, else 0.")
		if m.ReceiveLag != nil {
			member.gauge("matriarch_member_lag_bytes", float64(*m.ReceiveLag),
				"Bytes of WAL that the standby has not received, according to the latest reports.")
		}
	}
}

func collectGroup(e emitter, g view.Group) {
	e.boolGauge("matriarch_group_primary", g.Primary != "", "1 if a node holds the lease of the group, else 0.")
	e.boolGauge("matriarch_group_open", g.Open, "1 if the group's primary accepts clients, else 0.")
	e.boolGauge("matriarch_group_degraded", g.Degraded,
		"1 if commits wait for fewer standbys than configured, else 0.")
	e.boolGauge("matriarch_group_waiting", g.CommitsBlocked,
		"1 if commits are blocked because too few synchronous standbys are streaming, else 0.")
	e.boolGauge("matriarch_group_paused", g.Paused, "1 if automatic failover is suspended for the group, else 0.")
	e.boolGauge("matriarch_group_can_fail_over", g.FailoverForecast != "" && !g.HasNoSuccessor,
		"1 if writes would resume if the host of the group's primary failed now, else 0.")
	e.boolGauge("matriarch_group_early_failover", g.EarlyFailover != "" && g.EarlyFailoverObstacle == "",
		"1 if the group could fail over without data loss before the primary's lease expires, else 0.")
	until := 0.0
	if g.Maintenance != nil {
		until = float64(g.Maintenance.Until.Unix())
	}
	e.gauge("matriarch_group_maintenance_until_timestamp_seconds", until,
		"Unix time at which maintenance mode is expected to end, 0 if the group is not in maintenance mode.")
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
		"Unix time of the earliest target for a point-in-time restore, 0 if no such restore is possible.")
	e.gauge("matriarch_group_archive_missing_segments", float64(missing),
		"WAL segments since the oldest backup that are missing from the archive.")
	e.gauge("matriarch_group_archive_foreign_timelines", float64(len(g.Backups.Foreign)),
		"Number of timelines in the group's WAL archive that were created by servers outside the cluster.")
	e.gauge("matriarch_group_archived_until_timestamp_seconds", unixSeconds(g.Archived.To),
		"Unix time up to which the group's WAL is completely archived, 0 if nothing is archived.")
	e.gauge("matriarch_group_backup_age_seconds", age,
		"Age of the group's newest usable backup, +Inf if there is none, 0 if backups are off.")
	e.boolGauge("matriarch_group_backup_failed", g.Backups.Last != nil && g.Backups.Last.Outcome == fsm.Failed,
		"1 if the group's last backup failed, else 0.")
	e.boolGauge("matriarch_group_restore_test_failed", view.RestoreTestFailure(g.Backups) != "",
		"1 if the group's last restore test failed, else 0.")
}
