package fsm

import (
	"slices"
	"time"
)

const (
	// outageProtocol is the first protocol version whose history has the outages of a running primary.
	outageProtocol = 4
	// maxOutageEvents limits the share of outages in a group's history, so that a fault which comes and goes cannot
	// displace the changes of primary.
	maxOutageEvents = 20
)

// Outage is a primary's own measurement of the last time that its clients had to wait for a disk, a standby or the Raft
// leader. No decision depends on it.
type Outage struct {
	Age    time.Duration `json:"age"`              // the time since its start
	Length time.Duration `json:"length,omitempty"` // 0 until clients can write again
	// LostMajority means that no Raft leader has answered the primary for a part of the outage.
	LostMajority bool `json:"lost_majority,omitempty"`
}

// IsOngoing reports whether there is an outage that has not ended.
func (o Outage) IsOngoing() bool { return o.Age > 0 && o.Length == 0 }

// recordOutage adds a history entry when a primary's report first shows that clients cannot write. It adds another when
// the same or a later primary has proved that they can.
func recordOutage(e transition, n Node, r Report) {
	g := e.Groups[n.Group]
	if e.Cluster.ActiveProtocol < outageProtocol || n.IsArbiter() || n.ID != g.Lease.Holder || !g.IsOpen() {
		return
	}
	event, fails := e.findOutage(g, r)
	// Without a majority, the whole outage may have passed between two reports.
	hasJustEnded := r.Outage.Length > 0 && r.Outage.Length != n.Report.Outage.Length
	if r.Outage.IsOngoing() || hasJustEnded && !fails {
		event.Duration, event.IsMeasured = r.Outage.Age, true
		event.LostMajority = r.Outage.LostMajority
	}
	// A revoked lease ends with a change of primary, which has its own entries.
	wasUnreported := event.LostMajority && !g.Lease.Revoked
	if _, isOngoing := e.findOngoingOutage(g); !isOngoing && (fails || wasUnreported) && !g.Op.isPausing() {
		event.Kind, event.Node = EventOutageBegun, n.ID
		e.recordOutageEvent(g, event)
	}
	begun, isOngoing := e.findOngoingOutage(g)
	if !isOngoing || fails || r.Outage.IsOngoing() || r.Clients.Epoch != g.Epoch || !r.Clients.Failure.IsZero() {
		return
	}
	length := begun.Duration + max(e.at.Sub(begun.At), 0)
	if hasJustEnded && begun.IsMeasured {
		sinceEnd := r.Outage.Age - r.Outage.Length
		length = max(length-sinceEnd, r.Outage.Length)
	}
	e.recordOutageEvent(g, Event{Kind: EventOutageEnded, Node: n.ID, Duration: length, IsMeasured: begun.IsMeasured})
}

// findOngoingOutage returns the entry with which a group's last outage has begun, and whether that outage still lasts.
func (s *State) findOngoingOutage(g Group) (HistoryEntry, bool) {
	for _, h := range slices.Backward(s.History[g.ID]) {
		if h.Kind.IsOutage() {
			return h, h.Kind == EventOutageBegun
		}
	}
	return HistoryEntry{}, false
}

// recordOutageEvent adds an event to a group's history, within the limit of maxOutageEvents.
func (e transition) recordOutageEvent(g Group, event Event) {
	past := slices.DeleteFunc(slices.Clone(e.History[g.ID]), func(h HistoryEntry) bool { return !h.Kind.IsOutage() })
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
	case r.Conditions.Has(StandbysAbsent) && r.Open: // An earlier report describes the change of primary.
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
