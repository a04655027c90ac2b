package metrics

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// snapshotCollector is a prometheus.Collector that derives all its series from the most recently stored value of T. The
// series of one scrape therefore describe the same moment.
type snapshotCollector[T any] struct {
	current atomic.Pointer[T]
	collect func(emitter, T)
}

// Describe sends no descriptors, because the set of series varies between scrapes. Prometheus calls this an unchecked
// collector.
func (*snapshotCollector[T]) Describe(chan<- *prometheus.Desc) {}

// Collect sends the series for the most recently stored value, or nothing if no value has been stored yet.
func (c *snapshotCollector[T]) Collect(ch chan<- prometheus.Metric) {
	if value := c.current.Load(); value != nil {
		c.collect(emitter{ch: ch}, *value)
	}
}

// emitter sends Prometheus series with a common set of labels during one scrape.
type emitter struct {
	ch             chan<- prometheus.Metric
	helpSuffix     string
	labels, values []string
}

// withLabel returns an emitter whose series have one more label.
func (e emitter) withLabel(label, value string) emitter {
	e.labels, e.values = append(slices.Clip(e.labels), label), append(slices.Clip(e.values), value)
	return e
}

func (e emitter) send(kind prometheus.ValueType, name string, value float64, help string) {
	desc := prometheus.NewDesc(name, help+e.helpSuffix, e.labels, nil)
	e.ch <- prometheus.MustNewConstMetric(desc, kind, value, e.values...)
}

func (e emitter) gauge(name string, value float64, help string) {
	e.send(prometheus.GaugeValue, name, value, help)
}

func (e emitter) counter(name string, value uint64, help string) {
	e.send(prometheus.CounterValue, name, float64(value), help)
}

// boolGauge sends a gauge that is 1 or 0.
func (e emitter) boolGauge(name string, isSet bool, help string) {
	value := 0.0
	if isSet {
		value = 1
	}
	e.gauge(name, value, help)
}

// unixSeconds returns the Unix time, or 0 for the zero time.
func unixSeconds(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixMicro()) / 1e6
}
