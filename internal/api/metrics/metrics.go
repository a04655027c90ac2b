package metrics

import (
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// Metrics holds a node's Prometheus metrics. As in Patroni, every series has the labels "scope" for the cluster and
// "name" for the node.
type Metrics struct {
	registry *prometheus.Registry
	factory  promauto.Factory // The factory adds the labels scope and name.
	patroni  snapshotCollector[Patroni]
	status   snapshotCollector[view.Status]

	elections                    prometheus.Counter
	tick                         prometheus.Histogram
	decisions, events, failovers *prometheus.CounterVec
}

// tickBuckets are the histogram buckets, in seconds, for the time that the Raft leader takes to commit a log entry.
// They range from a commit on a fast disk to a stall in which leases expire.
var tickBuckets = []float64{.002, .005, .01, .02, .05, .1, .2, .5, 1, 2, 5}

// New returns the metrics of one node. The argument scope identifies the cluster while it has no name, name is
// the node's name, and version is Matriarch's version.
func New(scope, name, version string) *Metrics {
	m := &Metrics{registry: prometheus.NewRegistry()}
	labelled := prometheus.WrapRegistererWith(prometheus.Labels{"scope": scope, "name": name}, m.registry)
	m.patroni.collect, m.status.collect = collectPatroni, collectStatus
	labelled.MustRegister(&m.patroni, &m.status,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))

	m.factory = promauto.With(labelled)
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return m.factory.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m.decisions = counter("matriarch_rule_decisions_total",
		"Number of decisions, by the rule that made them (see 'matriarch explain').", "rule")
	m.events = counter("matriarch_events_total", "Number of events such as promotions and lease expiries, by kind.",
		"kind")
	m.failovers = counter("matriarch_failovers_total",
		"Number of times that this node saw a newly elected primary of the group start accepting clients.", "group")
	m.elections = counter("matriarch_elections_total", "Number of times that this node became the Raft leader.").
		WithLabelValues()
	m.tick = m.factory.NewHistogram(prometheus.HistogramOpts{
		Name: "matriarch_tick_duration_seconds", Buckets: tickBuckets,
		Help: "Time that the Raft leader took to commit a log entry.",
	})
	m.factory.NewGauge(prometheus.GaugeOpts{
		Name: "matriarch_build_info", Help: "Always 1. The version label has Matriarch's version.",
		ConstLabels: prometheus.Labels{"version": version},
	}).Set(1)
	return m
}

// Handler serves the metrics in Prometheus' text format.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(prometheus.GathererFunc(m.gatherSeries), promhttp.HandlerOpts{})
}

// gatherSeries returns all series, with the cluster's current name in the label scope. The name can change at any time,
// whereas the registry's labels are constant.
func (m *Metrics) gatherSeries() ([]*dto.MetricFamily, error) {
	families, err := m.registry.Gather()
	st := m.status.current.Load()
	if st == nil || st.State == nil || st.State.Cluster.Settings.Name == "" {
		return families, err
	}
	scope := &dto.LabelPair{Name: new("scope"), Value: new(st.State.Cluster.Settings.Name)}
	for _, family := range families {
		for _, series := range family.GetMetric() {
			series.Label = slices.Clone(series.GetLabel()) // A collector may share its labels between scrapes.
			for i, label := range series.GetLabel() {
				if label.GetName() == scope.GetName() {
					series.Label[i] = scope
				}
			}
		}
	}
	return families, err
}

// CountDecision counts one decision of the rule-based decision logic. The argument rule is the ID of the rule that made
// the decision, and becomes a label of the counter.
func (m *Metrics) CountDecision(rule string) { m.decisions.WithLabelValues(rule).Inc() }

// CountElection increments the counter of the Raft elections that this node has won.
func (m *Metrics) CountElection() { m.elections.Inc() }

// ObserveTick records how long one of the Raft leader's log entries took from proposal to commit.
func (m *Metrics) ObserveTick(d time.Duration) { m.tick.Observe(d.Seconds()) }

// CountFailover increments the group's failover counter. The node calls it whenever a primary starts to accept writes
// in a new epoch.
func (m *Metrics) CountFailover(group fsm.GroupID) {
	m.failovers.WithLabelValues(groupLabel(group)).Inc()
}

// SetPatroni replaces the values of the patroni_* series.
func (m *Metrics) SetPatroni(p Patroni) { m.patroni.current.Store(&p) }

// SetStatus replaces the values of the series about the node, its slots, its proxy and the cluster.
func (m *Metrics) SetStatus(st view.Status) { m.status.current.Store(&st) }

// RegisterCertificate exports the expiry time of one of the node's certificates. The function expires is called at each
// scrape. RegisterCertificate panics if the name is already registered.
func (m *Metrics) RegisterCertificate(name string, expires func() time.Time) {
	m.factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name:        "matriarch_certificate_expiry_timestamp_seconds",
		Help:        "Unix time at which a certificate of this node expires, or 0 if there is no such certificate.",
		ConstLabels: prometheus.Labels{"certificate": name},
	}, func() float64 { return unixSeconds(expires()) })
}

// groupLabel returns the value of the label group, which is empty for fsm.NoGroup.
func groupLabel(id fsm.GroupID) string {
	if id == fsm.NoGroup {
		return ""
	}
	return strconv.Itoa(int(id))
}
