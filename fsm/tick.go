package fsm

import (
	"maps"
	"slices"
)

func init() { register(sanitizeText, Tick{}) }

// Tick is the command that stores the nodes' changed status reports. An empty Tick shows the nodes which entries are
// committed, and serves as a linearizable read.
type Tick struct {
	Reports map[NodeID]Report `json:"reports,omitempty"`
}

// Kind implements Command.
func (Tick) Kind() string { return "tick" }

func (c Tick) apply(e transition) Result {
	e.Nodes = maps.Clone(e.Nodes)
	for _, id := range slices.Sorted(maps.Keys(c.Reports)) { // The history must not depend on the order of a map.
		r := c.Reports[id]
		if n, ok := e.Nodes[id]; ok {
			r.At, r.UnhealthyAt = e.at, n.Report.UnhealthyAt
			r.Flushed = e.Groups[n.Group].highestFlushed(n.Report.Flushed, r.Flushed)
			if r.Fault().Code != n.Report.Fault().Code {
				r.UnhealthyAt = e.at
			}
			if !r.EqualIgnoringProgress(n.Report) {
				e.lastChange = e.index
			}
			recordHealthChange(e, n, r)
			recordOutage(e, n, r)
			recordManualPromotion(e, n, r)
			recordFirstStandby(e, n, r)
			updateArchived(e, n, r)
			n.Report = r
			e.Nodes[id] = n
		}
	}
	return done
}

// recordHealthChange adds a history entry when a node becomes unhealthy or healthy again.
func recordHealthChange(e transition, n Node, r Report) {
	switch was := n.Report.Fault(); {
	case r.Fault().Code == was.Code || n.IsArbiter(): // An arbiter has no group, and so no history.
	case r.IsUnhealthy():
		e.record(e.Groups[n.Group], Event{Kind: EventUnhealthy, Node: n.ID, Fault: r.Fault().truncateArgs(maxMessage)})
	default:
		e.record(e.Groups[n.Group], Event{Kind: EventHealthy, Node: n.ID, Fault: was.truncateArgs(maxMessage)})
	}
}
