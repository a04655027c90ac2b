package fsm

import "slices"

const (
	// outageProtocol is the first protocol version whose history has the outages of a running primary.
	outageProtocol = 4
	// maxOutageEvents limits the share of outages in a group's history, so that a fault which comes and goes cannot
	// displace the changes of primary.
	maxOutageEvents = 20
)

// recordOutage adds a history entry when a primary's report first shows that clients cannot write. It adds another when
// the same or a later primary has proved that they can.
func recordOutage(e transition, n Node, r Report) {
	g := e.Groups[n.Group]
	if e.Cluster.ActiveProtocol < outageProtocol || n.IsArbiter() || n.ID != g.Lease.Holder || !g.IsOpen() {
		return
	}
	past := slices.DeleteFunc(slices.Clone(e.History[g.ID]), func(h HistoryEntry) bool { return !h.Kind.IsOutage() })
	isOngoing := len(past) > 0 && past[len(past)-1].Kind == EventOutageBegun
	event, fails := e.findOutage(g, r)
	switch {
	case fails && !isOngoing && !g.Op.isPausing():
		event.Kind, event.Node = EventOutageBegun, n.ID
	case !fails && isOngoing && r.Clients.Epoch == g.Epoch && r.Clients.Failure.IsZero():
		begun := past[len(past)-1]
		event = Event{Kind: EventOutageEnded, Node: n.ID, Duration: begun.Duration + max(e.at.Sub(begun.At), 0)}
	default:
		return
	}
	if len(past) >= maxOutageEvents { // The oldest outage goes, with both of its events.
		oldestEnd := past[slices.IndexFunc(past, func(h HistoryEntry) bool { return h.Kind == EventOutageEnded })]
		e.History[g.ID] = slices.DeleteFunc(slices.Clone(e.History[g.ID]), func(h HistoryEntry) bool {
			return h.Kind.IsOutage() && h.Index <= oldestEnd.Index
		})
	}
	e.record(g, event)
}

// findOutage returns an event with the cause why the clients of a group's primary fail, and whether they do.
func (s *State) findOutage(g Group, r Report) (Event, bool) {
	failure := r.Clients.Failure
	switch {
	case r.Conditions.Has(CommitsHang):
		return Event{Fault: r.Conditions.Find(CommitsHang).truncateArgs(maxMessage), Duration: MaxCommitWait}, true
	case r.Conditions.Has(StandbysAbsent):
		return Event{Fault: StandbysAbsent.With()}, true
	case r.Clients.Epoch != g.Epoch || failure.IsZero():
		return Event{}, false
	}
	// A worker's change of primary is in that worker's history.
	isExplained := failure.Step == ProbeWorkers && slices.ContainsFunc(s.GroupIDs(), func(id GroupID) bool {
		worker := s.Groups[id]
		return !worker.Retired && (!worker.IsOpen() || worker.Lease.Revoked || worker.Op.isPausing())
	})
	return Event{Probe: &failure}, !isExplained
}
