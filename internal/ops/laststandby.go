package ops

import (
	"context"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// checkNotLastStandby returns an error if commits would wait while the server of n is down, because n is the only
// standby that streams. An operator who has set strict=true has accepted that wait.
func (r *Runner) checkNotLastStandby(ctx context.Context, s *fsm.State, n fsm.Node) error {
	g := s.Groups[n.Group]
	if g.IsStrict() || !g.IsOpen() || !s.NeedsStandby(g) || !g.Sync.Has(n.ID) {
		return nil
	}
	primary := r.fetchSelf(ctx, s.Nodes[g.Lease.Holder])
	if primary == nil || primary.Report.Conditions.Has(fsm.StandbysAbsent) { // Commits may need this repair.
		return nil
	}
	isStreaming := func(id fsm.NodeID) bool {
		return slices.ContainsFunc(primary.Postgres.Senders, func(s view.Sender) bool {
			return s.Node == id && s.Streaming
		})
	}
	canTakeOver := func(id fsm.NodeID) bool { // A cascading standby connects to the primary when commits need it.
		return isStreaming(id) || s.Nodes[id].Report.Cascades && r.fetchSelf(ctx, s.Nodes[id]) != nil
	}
	others := Subtract(s.SyncCandidates(g.ID, g.Lease.Holder), []fsm.NodeID{n.ID})
	if !isStreaming(n.ID) || slices.ContainsFunc(others, canTakeOver) {
		return nil
	}
	return refuseLastStandby(s, n)
}

func refuseLastStandby(s *fsm.State, n fsm.Node) error {
	group := s.Label(n.Group)
	return Refusef("commits%s would wait without node %s, because no other standby can acknowledge them:"+
		"\nHINT: first bring another standby back, or allow commits on one host with 'matriarch config set%s "+
		"strict=false'", group.In(), n.Name, group.Flag())
}
