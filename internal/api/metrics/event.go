package metrics

import (
	"context"
	"log/slog"

	"matriarch/fsm"
)

// Kind identifies a kind of Event. The values appear in logs and as label values, so they never change.
type Kind string

// These are the kinds of events.
const (
	Granted       Kind = "granted"      // A node got the lease of a group.
	Promoted      Kind = "promoted"     // A standby was promoted.
	Released      Kind = "released"     // A primary released its lease.
	Expired       Kind = "expired"      // A lease expired.
	SyncChanged   Kind = "sync_changed" // The synchronous set changed.
	FailoverDone  Kind = "failover"     // Another member accepts clients after a failover.
	Opened        Kind = "opened"       // A primary accepts clients after any other change, such as a switchover.
	OperatorAsked Kind = "operation"    // An operation was scheduled, has begun or has ended.
)

// Event is a notable change in a group, such as a promotion or the expiry of a lease, for the log and the metrics.
type Event struct {
	Kind    Kind
	Node    string // Node is the name of the node concerned, if there is one.
	Group   fsm.GroupID
	Epoch   fsm.Epoch
	Message string
}

// Events logs and counts a node's events.
type Events struct {
	Log     *slog.Logger
	Metrics *Metrics
}

// Emit logs and counts an event. The expiry of a lease and a failover are logged as warnings.
func (e Events) Emit(ctx context.Context, ev Event) {
	level := slog.LevelInfo
	if ev.Kind == Expired || ev.Kind == FailoverDone {
		level = slog.LevelWarn
	}
	attrs := []slog.Attr{slog.String("event", string(ev.Kind))}
	if ev.Node != "" {
		attrs = append(attrs, slog.String("node", ev.Node))
	}
	attrs = append(attrs, slog.Int("group", int(ev.Group)))
	if !ev.Epoch.IsZero() {
		attrs = append(attrs, slog.String("epoch", ev.Epoch.String()))
	}
	e.Log.LogAttrs(ctx, level, ev.Message, attrs...) //nolint:sloglint // The kind is the constant part of an event.
	e.Metrics.events.WithLabelValues(string(ev.Kind)).Inc()
}
