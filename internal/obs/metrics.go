package obs

import (
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"matriarch/fsm"
)

// Metrics is a node's registry. Every series carries the labels scope (the cluster's name) and name (the node's), as Patroni's do.
type Metrics struct {
	registry *prometheus.Registry
	labelled prometheus.Registerer // adds scope and name
	patroni  patroniCollector
	status   statusCollector

	raftLeader  prometheus.Gauge
	raftTerm    prometheus.Gauge
	raftApplied prometheus.Gauge
	arbiter     prometheus.Gauge
	elections   prometheus.Counter

	logWaits      prometheus.Gauge
	logAge        prometheus.Gauge
	setAside      prometheus.Gauge
	weakFence     prometheus.Gauge
	leaderContact prometheus.Gauge

	leaseRemaining   prometheus.Gauge
	leaseIncarnation prometheus.Gauge
	leaseEpoch       prometheus.Gauge
	failsafe         prometheus.Gauge

	tick      prometheus.Histogram
	decisions *prometheus.CounterVec
	events    *prometheus.CounterVec
	failovers *prometheus.CounterVec
	sick      *prometheus.GaugeVec
}

// tickBuckets reach from a good disk's commit to a stall that costs leases, in seconds.
var tickBuckets = []float64{.002, .005, .01, .02, .05, .1, .2, .5, 1, 2, 5}

// Scope is the beginning of a cluster's id: enough to tell clusters apart. All of it opens more at the peer port.
func Scope(clusterID string) string {
	scope, _, _ := strings.Cut(clusterID, "-")
	return scope
}

// NewMetrics returns the metrics of node name in cluster scope, run by the given version of the program.
func NewMetrics(scope, name, version string) *Metrics {
	m := &Metrics{registry: prometheus.NewRegistry()}
	reg := prometheus.WrapRegistererWith(prometheus.Labels{"scope": scope, "name": name}, m.registry)
	m.labelled = reg

	gauge := func(name, help string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
		reg.MustRegister(g)
		return g
	}
	vec := func(name, help, label string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
		reg.MustRegister(c)
		return c
	}
	m.raftLeader = gauge("matriarch_raft_leader", "1 if this node leads the control plane, else 0.")
	m.raftTerm = gauge("matriarch_raft_term", "Raft term this node is in.")
	m.raftApplied = gauge("matriarch_raft_applied_index", "Last log entry applied to this node's copy of the state.")
	m.arbiter = gauge("matriarch_arbiter", "1 if this node is an arbiter, without PostgreSQL, else 0.")
	m.leaseRemaining = gauge("matriarch_lease_remaining_seconds", "Time left of the lease this node holds, 0 if it holds none.")
	m.leaseIncarnation = gauge("matriarch_lease_incarnation", "First half of the epoch of the lease this node holds, 0 if it holds none.")
	m.failsafe = gauge("matriarch_failsafe_active", "1 while the primary here is up without a Raft majority, on the pledges of its group's members.")
	m.leaseEpoch = gauge("matriarch_lease_epoch", "Second half of the epoch of the lease this node holds, 0 if it holds none.")
	m.logWaits = gauge("matriarch_archive_waiting_files", "WAL files that wait to be archived.")
	m.logAge = gauge("matriarch_archive_oldest_waiting_seconds", "How long the oldest unarchived WAL file has waited, 0 if there is none.")
	m.setAside = gauge("matriarch_set_aside", "Former data directories that this node keeps aside.")
	m.weakFence = gauge("matriarch_fence_weak", "1 while an adopted server has not been restarted under the sentinel, else 0.")
	m.leaderContact = gauge("matriarch_raft_leader_contact_seconds", "Time since this node heard from the leader of the control plane, 0 on the leader.")
	m.decisions = vec("matriarch_rule_decisions_total", "Decisions taken by each rule.", "rule")
	m.events = vec("matriarch_events_total", "Events of each kind.", "kind")
	m.failovers = vec("matriarch_failovers_total", "Times that a primary of the group opened for clients under a new epoch, as this node saw it.", "group")

	m.elections = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "matriarch_elections_total", Help: "Times this node became the leader of the control plane.",
	})
	m.tick = prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "matriarch_tick_duration_seconds", Help: "From the proposal of a tick of leases to its commit, on the leader.", Buckets: tickBuckets,
	})
	m.sick = prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "matriarch_postgres_sick", Help: "1 for the reason why this node's PostgreSQL or disks are unhealthy, 0 for every other reason."}, []string{"reason"})
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "matriarch_build_info", Help: "Always 1; the version is the label.", ConstLabels: prometheus.Labels{"version": version},
	})
	build.Set(1)
	reg.MustRegister(m.elections, m.tick, m.sick, build, &m.patroni, &m.status,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

// Handler serves the metrics in Prometheus' text format.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{})
}

// CountDecision counts a decision taken by the rule with this id.
func (m *Metrics) CountDecision(rule string) { m.decisions.WithLabelValues(rule).Inc() }

// CountElection counts that this node became the leader of the control plane.
func (m *Metrics) CountElection() { m.elections.Inc() }

// ObserveTick records how long one tick took from proposal to commit.
func (m *Metrics) ObserveTick(d time.Duration) { m.tick.Observe(d.Seconds()) }

// CountFailover counts that a primary of the group opened under a new epoch.
func (m *Metrics) CountFailover(group fsm.GroupID) {
	m.failovers.WithLabelValues(strconv.Itoa(int(group))).Inc()
}

// SetPatroni replaces what the patroni_* series say.
func (m *Metrics) SetPatroni(s Patroni) { m.patroni.current.Store(&s) }

func (m *Metrics) event(k Kind) { m.events.WithLabelValues(string(k)).Inc() }

func number(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// patroniCollector turns the last Patroni into series at each scrape, so that all of them are of one moment.
type patroniCollector struct {
	current atomic.Pointer[Patroni]
}

// Describe sends the description of every patroni_* series.
func (c *patroniCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, s := range patroniSeries {
		ch <- s.desc
	}
}

// Collect sends the values; none before the first Patroni.
func (c *patroniCollector) Collect(ch chan<- prometheus.Metric) {
	p := c.current.Load()
	if p == nil {
		return
	}
	for _, s := range patroniSeries {
		ch <- prometheus.MustNewConstMetric(s.desc, s.kind, s.value(p))
	}
}
