package agent

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	relayPatience = 5 * time.Second  // without WAL from the relay, before a standby falls back to the primary
	relaySteady   = time.Second      // a walreceiver also says "streaming" for a moment before it is refused
	relayRetry    = 15 * time.Second // before the relay is tried again; it doubles with each failure
	relayDoubled  = 5                // so often at most
)

// routeTracker measures the times that the choice of a route depends on.
type routeTracker struct {
	broken   time.Time // since when the relay has sent nothing
	steady   time.Time // since when it streams
	retry    time.Time
	failures int

	replayed fsm.LSN
	behind   time.Time // since when replay stands there while the archive has more
}

// hasRelayFailed reports whether the relay failed lately.
func (w *routeTracker) hasRelayFailed(v decide.View, now time.Time) bool {
	switch {
	case v.Conf.Via == "" || !v.PG.Reachable || v.PG.Waits != "": // while replay waits, PostgreSQL connects to no server
		w.broken, w.steady = time.Time{}, time.Time{}
	case v.PG.Streaming && w.steady.IsZero():
		w.steady = now
	case v.PG.Streaming:
		if now.Sub(w.steady) >= relaySteady {
			w.broken, w.failures = time.Time{}, 0
		}
	case w.broken.IsZero():
		w.broken, w.steady = now, time.Time{}
	case now.Sub(w.broken) < relayPatience:
		w.steady = time.Time{}
	default:
		w.broken, w.retry = time.Time{}, now.Add(relayRetry<<min(w.failures, relayDoubled))
		w.failures++
	}
	return now.Before(w.retry)
}

// stalledFor is decide.View.Standstill.
func (w *routeTracker) stalledFor(replayed, archived fsm.LSN, now time.Time) time.Duration {
	const segment = 16 << 20 // the next record may end in one that is not archived yet
	if replayed != w.replayed || archived < replayed+segment || w.behind.IsZero() {
		w.replayed, w.behind = replayed, now
	}
	return now.Sub(w.behind)
}

// withRoute adds what the choice of a route depends on.
func (a *Agent) withRoute(v decide.View) decide.View {
	n, now := v.State.Nodes[v.Self], time.Now()
	if n.Tags.ReplicateFrom != "" {
		v.Silent, v.RelayFailed = slices.Sorted(maps.Keys(a.MissingMembers())), a.route.hasRelayFailed(v, now)
	}
	if n.Tags.NoStream {
		v.Standstill = a.route.stalledFor(v.PG.LSN, v.State.Groups[n.Group].Archived.LSN, now)
	}
	return v
}

// reportRoute adds to a standby's report how it gets WAL. The agent's own failure is reported in place of the route's.
func reportRoute(r fsm.Report, v decide.View, failure fsm.Condition) fsm.Report {
	if r.Role != fsm.RoleStandby {
		r.Conditions.Add(failure)
		return r
	}
	route := decide.RouteOf(v)
	r.Via, r.Cascades, failure = v.Conf.Via, route.Cascades, cmp.Or(failure, route.Failure)
	r.Conditions.Add(failure, route.Fallback)
	if v.Conf.NoStream {
		r.Receive = r.Replay // PostgreSQL still shows the end of its last stream
	}
	if route.State != "" && failure.Code == "" {
		r.State, r.Epoch = route.State, v.Conf.Epoch
	}
	return r
}

func (a *Agent) trimWAL(ctx context.Context, r Topology, x decide.TrimWAL) error {
	if err := a.still(ctx, r, x.Epoch); err != nil {
		return err
	}
	if err := a.stop(ctx); err != nil {
		return err
	}
	return a.cfg.Postgres.TrimWAL(ctx, x.Timeline, x.Fork)
}

// Downstream lists the standbys that name this node in replicatefrom and are not absent.
func (r Topology) Downstream() (out []fsm.NodeID) {
	self := slices.IndexFunc(r.Members, func(n fsm.Node) bool { return n.ID == r.Self })
	for _, n := range r.Members {
		from := n.Tags.ReplicateFrom
		if self >= 0 && from != "" && from == r.Members[self].Name && n.ID != r.Group.Lease.Holder && !slices.Contains(r.Absent, n.ID) {
			out = append(out, n.ID)
		}
	}
	return out
}
