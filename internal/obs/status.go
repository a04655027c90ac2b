package obs

import (
	"math"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/view"
)

// SetStatus replaces what the series say of the node, its slots and proxies and, on the Raft leader, of the cluster.
func (m *Metrics) SetStatus(st view.Status) {
	m.status.current.Store(&st)
	m.raftLeader.Set(number(st.Raft.Leads))
	m.raftTerm.Set(float64(st.Raft.Term))
	me, _ := st.OwnNode()
	m.arbiter.Set(number(me.Arbiter()))
	m.raftApplied.Set(float64(st.Raft.Applied))
	m.leaderContact.Set(st.Raft.LastContact.Seconds())
	self := view.Self{}
	if st.Self != nil {
		self = *st.Self
	}
	if self.LeaseLeft <= 0 {
		self.Epoch, self.LeaseLeft = fsm.Epoch{}, 0
	}
	m.leaseIncarnation.Set(float64(self.Epoch.Inc))
	m.leaseEpoch.Set(float64(self.Epoch.N))
	m.leaseRemaining.Set(self.LeaseLeft.Seconds())
	m.failsafe.Set(number(self.Failsafe != nil && self.Failsafe.Active))
	m.logWaits.Set(float64(st.Backlog.Files))
	m.logAge.Set(0)
	if !st.Backlog.Since.IsZero() {
		m.logAge.Set(max(0, st.At.Sub(st.Backlog.Since).Seconds()))
	}
	m.setAside.Set(float64(len(self.SetAside)))
	m.weakFence.Set(number(self.Report.Conditions.Has(fsm.WeakFence)))
	for _, reason := range fsm.Faults {
		m.sick.WithLabelValues(string(reason)).Set(number(self.Report.Conditions.Has(reason)))
	}
}

// RegisterCertificate has one of the node's certificates shown, by the function that tells when it expires. It is called once for each.
func (m *Metrics) RegisterCertificate(name string, expires func() time.Time) {
	m.labelled.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "matriarch_certificate_expiry_timestamp_seconds", Help: "Unix time at which a certificate of this node expires; 0: there is none.",
		ConstLabels: prometheus.Labels{"certificate": name},
	}, func() float64 { return seconds(expires()) }))
}

// statusCollector turns the last Status into series at each scrape, so that all of them are of one moment.
type statusCollector struct {
	current atomic.Pointer[view.Status]
}

func leaderDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("matriarch_"+name, help+" On the leader only.", labels, nil)
}

var (
	formationHealthy  = leaderDesc("formation_healthy", "1 if status says healthy, else 0.")
	formationVoters   = leaderDesc("raft_voters", "Voters of the control plane.")
	formationTick     = leaderDesc("raft_slowest_tick_seconds", "Slowest commit of a tick of leases in the last minute.")
	formationMetadata = leaderDesc("citus_metadata_right", "1 if pg_dist_node is as wanted on every node, else 0.")

	groupPrimary  = leaderDesc("group_primary", "1 if a node holds the lease of the group, else 0.", "group")
	groupOpen     = leaderDesc("group_open", "1 if the group's primary lets clients in, else 0.", "group")
	groupDegraded = leaderDesc("group_degraded", "1 if commits wait for fewer standbys than they should, else 0.", "group")
	groupWaiting  = leaderDesc("group_waiting", "1 if the group is strict and commits wait for a standby that is not there, else 0.", "group")
	groupPaused   = leaderDesc("group_paused", "1 if the group's primary is not changed automatically, else 0.", "group")
	groupWork     = leaderDesc("group_maintenance_until_timestamp_seconds", "When the group's maintenance was to be over; 0: it is not under maintenance.", "group")
	groupEarly    = leaderDesc("group_early_failover", "1 if the group could fail over before the end of the lease and lose nothing, else 0.", "group")

	groupArchived = leaderDesc("group_archived_until_timestamp_seconds", "Up to when the archive has all of the group's WAL; 0: it has nothing.", "group")
	groupBackup   = leaderDesc("group_backup_age_seconds", "Time since the newest backup of the group that can be restored, infinite if there is none, 0 if backups are off.", "group")
	groupFrom     = leaderDesc("group_recoverable_from_timestamp_seconds", "From when on the group can be restored to any time; 0: it cannot.", "group")
	groupMissing  = leaderDesc("group_archive_missing_segments", "WAL segments since the oldest backup that are missing from the archive.", "group")
	groupForeign  = leaderDesc("group_archive_foreign_timelines", "Timelines that other servers have begun in the group's archive.", "group")
	groupTested   = leaderDesc("group_restore_test_failed", "1 if the group's last restore test failed, else 0.", "group")
	groupFailed   = leaderDesc("group_backup_failed", "1 if the group's last backup failed, else 0.", "group")

	memberSilent = leaderDesc("member_silent_seconds", "Time since the node's last keepalive, infinite if this leader has had none.", "member", "group")
	memberLag    = leaderDesc("member_lag_bytes", "Bytes of the WAL that the standby has not received, by the last reports.", "member", "group")
)

func slotDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc("matriarch_replication_slot_"+name, help, []string{"slot", "type"}, nil)
}

var (
	slotActive   = slotDesc("active", "1 if a client uses the slot, else 0.")
	slotLost     = slotDesc("lost", "1 if the WAL that the slot needs is gone, else 0.")
	slotRetained = slotDesc("retained_bytes", "WAL that is kept for the slot.")
)

func proxyDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("matriarch_proxy_"+name, help, append([]string{"listener"}, labels...), nil)
}

var (
	proxyAccepted = proxyDesc("accepted_total", "Connections that clients opened.")
	proxyActive   = proxyDesc("active", "Sessions attached to a server.")
	proxyWaiting  = proxyDesc("waiting", "Clients that wait for a server.")
	proxyRefused  = proxyDesc("refused_total", "Clients turned away.", "reason")
	proxyCancels  = proxyDesc("cancels_total", "Cancel requests passed on.")
	proxyDeposed  = proxyDesc("deposed_total", "Sessions ended because their server lost the role.")
	proxyBytes    = proxyDesc("bytes_total", "Bytes of attached sessions.", "direction")
)

// Describe sends the description of every series.
func (c *statusCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		formationHealthy, formationVoters, formationTick, formationMetadata, groupPrimary, groupOpen, groupDegraded, groupWaiting, groupPaused, groupWork, groupEarly,
		groupArchived, groupBackup, groupFailed, groupTested, groupFrom, groupMissing, groupForeign,
		trouble, troubleSince,
		memberSilent, memberLag, slotActive, slotLost, slotRetained, proxyAccepted, proxyActive, proxyWaiting, proxyRefused, proxyCancels, proxyDeposed, proxyBytes,
	} {
		ch <- d
	}
}

// Collect sends the values: of the cluster on the Raft leader only, elsewhere they would be of another moment.
func (c *statusCollector) Collect(ch chan<- prometheus.Metric) {
	st := c.current.Load()
	if st == nil {
		return
	}
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	if st.Self != nil {
		for _, s := range st.Self.Slots {
			gauge(slotActive, number(s.Active), s.Name, string(s.Type))
			gauge(slotLost, number(s.Lost()), s.Name, string(s.Type))
			gauge(slotRetained, float64(s.Retained), s.Name, string(s.Type))
		}
	}
	for _, l := range st.Proxy {
		collectProxy(ch, l)
	}
	switch {
	case st.State == nil || st.State.Cluster.ID == "":
	case st.Raft.Leads:
		collectCluster(gauge, *st)
	case st.Raft.Leader == "":
		collectTroubles(gauge, view.NewCluster(*st).Problems, false)
	}
}

func collectProxy(ch chan<- prometheus.Metric, l proxy.ListenerStats) {
	kind := string(l.Kind)
	count := func(d *prometheus.Desc, n uint64, label ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), append([]string{kind}, label...)...)
	}
	ch <- prometheus.MustNewConstMetric(proxyActive, prometheus.GaugeValue, float64(l.Active), kind)
	ch <- prometheus.MustNewConstMetric(proxyWaiting, prometheus.GaugeValue, float64(l.Waiting), kind)
	count(proxyAccepted, l.Accepted)
	count(proxyCancels, l.Cancels)
	count(proxyDeposed, l.Deposed)
	count(proxyBytes, l.ToServer, "to_server")
	count(proxyBytes, l.ToClient, "to_client")
	for reason, n := range l.Refused {
		count(proxyRefused, n, string(reason))
	}
}

func collectCluster(gauge func(*prometheus.Desc, float64, ...string), st view.Status) {
	f := view.NewCluster(st)
	collectTroubles(gauge, f.Problems, true)
	gauge(formationHealthy, number(f.Healthy))
	gauge(formationVoters, float64(len(f.Raft.Voters)))
	gauge(formationTick, st.Raft.SlowestTick.Seconds())
	gauge(formationMetadata, number(st.Metadata == nil || st.Metadata.Synced && st.Metadata.Error == ""))
	for _, g := range f.Groups {
		id := strconv.Itoa(int(g.ID))
		gauge(groupPrimary, number(g.Primary != ""), id)
		gauge(groupOpen, number(g.Open), id)
		gauge(groupDegraded, number(g.Degraded), id)
		gauge(groupWaiting, number(g.Waiting), id)
		gauge(groupPaused, number(g.Paused), id)
		until := 0.0
		if g.Maintenance != nil {
			until = float64(g.Maintenance.Until.Unix())
		}
		gauge(groupWork, until, id)
		gauge(groupEarly, number(g.Early != "" && g.NotEarly == ""), id)
		collectBackups(gauge, st, g.ID, id)
	}
	for _, m := range f.Members {
		id := strconv.Itoa(int(m.Group))
		if m.Role == view.RoleArbiter {
			id = ""
		}
		silent := st.Heard[m.ID].Seconds()
		if m.Silent && silent == 0 { // this leader has not heard of it yet
			silent = math.Inf(1)
		}
		gauge(memberSilent, silent, m.Name, id)
		if m.ReceiveLag != nil {
			gauge(memberLag, float64(*m.ReceiveLag), m.Name, id)
		}
	}
}

func collectBackups(gauge func(*prometheus.Desc, float64, ...string), st view.Status, group fsm.GroupID, id string) {
	g, age := st.State.Groups[group], 0.0
	if st.State.Cluster.Settings.Backups.Tool != "" {
		age = math.Inf(1)
		if have := g.Usable(); len(have) > 0 {
			age = max(0, st.At.Sub(have[len(have)-1].Ended).Seconds())
		}
	}
	from, _ := g.Recoverable()
	missing := 0
	for _, h := range g.Backups.Holes {
		missing += h.Segments
	}
	gauge(groupFrom, seconds(from), id)
	gauge(groupMissing, float64(missing), id)
	gauge(groupForeign, float64(len(g.Backups.Foreign)), id)
	gauge(groupArchived, seconds(g.Archived.To), id)
	gauge(groupBackup, age, id)
	gauge(groupFailed, number(g.Backups.Last != nil && g.Backups.Last.Outcome == fsm.Failed), id)
	gauge(groupTested, number(g.Backups.RestoreTestFailure() != ""), id)
}
