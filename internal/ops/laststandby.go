package ops

import (
	"context"
	"slices"

	"matriarch/fsm"
)

// checkNotLastStandby returns an error if commits would wait while the server of n is down, because n is the only
// standby that streams. An operator who has set strict=true has accepted that wait.
func (r *Runner) checkNotLastStandby(ctx context.Context, s *fsm.State, n fsm.Node) error {
	g := s.Groups[n.Group]
	if g.IsStrict() || !g.IsOpen() || !s.NeedsStandby(g) || !g.Sync.Has(n.ID) {
		return nil
	}
	// The cluster state keeps the last report of a node that is down, so each node is asked.
	isStreaming := func(id fsm.NodeID) bool {
		self := r.fetchSelf(ctx, s.Nodes[id])
		return self != nil && self.Report.StreamsIn(g.Epoch)
	}
	isOtherStreaming := func(id fsm.NodeID) bool { return id != n.ID && isStreaming(id) }
	areCommitsWaiting := s.Nodes[g.Lease.Holder].Report.Conditions.Has(fsm.StandbysAbsent) // n may need the repair.
	if areCommitsWaiting || !isStreaming(n.ID) ||
		slices.ContainsFunc(s.SyncCandidates(g.ID, g.Lease.Holder), isOtherStreaming) {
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
