package agent

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	// relayTimeout is how long a cascading standby waits for WAL from its upstream standby (its relay) before it falls
	// back to the primary.
	relayTimeout = 5 * time.Second
	// relayStableAfter is how long a cascading standby must stream before its upstream counts as working. A walreceiver
	// also reports "streaming" for a moment before the upstream refuses it.
	relayStableAfter = time.Second
	// relayRetryDelay is the time until a cascading standby tries a failed upstream again. The delay doubles with each
	// failure, up to maxRelayDoublings times.
	relayRetryDelay   = 15 * time.Second
	maxRelayDoublings = 5
)

// routeTracker measures for how long a standby has received no WAL from its upstream standby or from the archive. The
// agent uses these times to fall back to streaming from the primary.
type routeTracker struct {
	brokenSince    time.Time // since when the upstream standby has sent nothing
	streamingSince time.Time
	retryAt        time.Time
	failures       int

	replayed     fsm.LSN
	stalledSince time.Time // since when replay has not advanced although the archive has more WAL
}

// hasRelayFailed updates the tracker, and reports whether a cascading standby should avoid its upstream standby for
// now.
func (t *routeTracker) hasRelayFailed(v decide.View, now time.Time) bool {
	switch {
	// PostgreSQL does not connect while replay is blocked.
	case v.Conf.Via == "" || !v.PG.Reachable || v.PG.ReplayObstacle != "":
		t.brokenSince, t.streamingSince = time.Time{}, time.Time{}
	case v.PG.Streaming && t.streamingSince.IsZero():
		t.streamingSince = now
	case v.PG.Streaming:
		if now.Sub(t.streamingSince) >= relayStableAfter {
			t.brokenSince, t.failures = time.Time{}, 0
		}
	case t.brokenSince.IsZero():
		t.brokenSince, t.streamingSince = now, time.Time{}
	case now.Sub(t.brokenSince) < relayTimeout:
		t.streamingSince = time.Time{}
	default:
		t.brokenSince, t.retryAt = time.Time{}, now.Add(relayRetryDelay<<min(t.failures, maxRelayDoublings))
		t.failures++
	}
	return now.Before(t.retryAt)
}

// stalledFor returns for how long replay has not advanced although the archive has more WAL.
func (t *routeTracker) stalledFor(replayed, archived fsm.LSN, now time.Time) time.Duration {
	const segmentSize = 16 << 20 // The next record may end in a segment that is not archived yet.
	if replayed != t.replayed || archived < replayed+segmentSize || t.stalledSince.IsZero() {
		t.replayed, t.stalledSince = replayed, now
	}
	return now.Sub(t.stalledSince)
}

// addRouteFacts returns v with the facts that determine whether a standby gets its WAL from the primary, from another
// standby or from the archive.
func (a *Agent) addRouteFacts(v decide.View) decide.View {
	n, now := v.State.Nodes[v.Self], time.Now()
	v.Unreachable = slices.Sorted(maps.Keys(a.MissingMembers()))
	if v.State.EffectiveTags(n).ReplicateFrom != "" {
		v.RelayFailed = a.route.hasRelayFailed(v, now)
	}
	if v.State.EffectiveTags(n).NoStream {
		available := v.State.Groups[n.Group].Archived.LSN
		if v.State.IsHeld(n) {
			available = v.State.Cluster.Sites.Hold.Ends[n.Group].LSN
		}
		v.ReplayStalledFor = a.route.stalledFor(v.PG.LSN, available, now)
	}
	return v
}

// addRouteToReport adds a failure to a status report. For a standby, it also adds where the standby gets its WAL. If no
// failure is given, any problem with that WAL source is reported instead.
func addRouteToReport(r fsm.Report, v decide.View, failure fsm.Condition) fsm.Report {
	if r.Role != fsm.RoleStandby {
		r.Conditions.Add(failure)
		return r
	}
	route := decide.RouteOf(v)
	r.Via = v.Conf.Via
	r.Cascades = route.Cascades
	failure = cmp.Or(failure, route.Failure)
	r.Conditions.Add(failure, route.Fallback)
	if v.Conf.NoStream {
		r.Receive = r.Replay // PostgreSQL still shows the end of its last stream.
	}
	if route.State != "" && failure.Code == "" {
		r.State, r.Epoch = route.State, v.Conf.Epoch
	}
	return r
}
