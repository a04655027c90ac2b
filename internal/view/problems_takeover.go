package view

import (
	"slices"

	"matriarch/fsm"
)

// checkTakeover reports a takeover from Patroni that has not been finished.
func (f *problemFinder) checkTakeover() {
	switch f.st.State.Cluster.Takeover.Stage {
	case fsm.TakeoverPrepared:
		f.addForCluster(problemNotManaging, "Patroni manages the servers, and the takeover is prepared")
	case fsm.TakeoverStopping, fsm.TakeoverAdopting:
		f.addForCluster(problemTakeoverIncomplete, "the takeover from Patroni is incomplete: failover is off")
		f.found = slices.DeleteFunc(f.found, func(p *Problem) bool { // Patroni's primary needs no lease to take writes.
			return (p.Code == "no-primary" || p.Code == problemPrimaryOpening || p.Code == ProblemHealthUnknown) &&
				isAwaitingAdoption(f.st, f.st.State.Groups[p.Group])
		})
	case fsm.TakeoverBegun:
		f.addForCluster("takeover-unfinished", "the takeover from Patroni is not finished")
		f.found = slices.DeleteFunc(f.found, func(p *Problem) bool { // 'takeover finish' solves these problems.
			n, _ := f.st.State.NodeByName(p.Node)
			return n.Report.Conditions.Has(fsm.WeakFence) && (p.Code == "weak-fence" || p.Code == ProblemRestartPending)
		})
	case fsm.TakeoverUndoing:
		f.addForCluster(problemTakeoverIncomplete, "the return to Patroni is incomplete: failover may be off").
			Step.Command = "matriarch takeover undo"
	case fsm.TakeoverUndone:
		f.addForCluster(problemNotManaging, "Patroni manages the servers, because the takeover was undone").
			Step = NextStep{"follow the runbook to remove Matriarch", "matriarch runbook takeover"}
	case fsm.TakeoverFinished:
	}
}

// isAwaitingAdoption reports whether the primary that Patroni left running has yet to get its first lease and its first
// client probe. The result is false if there is a sign that this primary has failed.
func isAwaitingAdoption(st Status, g fsm.Group) bool {
	report := st.reportOf(st.State.Nodes[g.LastHolder])
	_, isSilent := st.Silence(g.LastHolder)
	hasLostLease := g.Epoch.N > 1 || g.Lease.Revoked || !g.Epoch.IsZero() && !g.HasHolder()
	isAdopted := g.IsOpen() && report.Clients.Epoch == g.Epoch
	if st.State.Cluster.Takeover.Stage != fsm.TakeoverAdopting || isSilent || hasLostLease || isAdopted {
		return false
	}
	return report.State == fsm.StateStandingBy ||
		report.Role == fsm.RolePrimary && (report.State == fsm.StateRunning || report.State == fsm.StatePromoting)
}

// isRelevantWithoutServers reports whether a problem is meaningful while the nodes do not observe their servers.
func (p Problem) isRelevantWithoutServers() bool {
	return p.Runbook == "takeover" || p.Code == "node-silent" || p.Code == ProblemStaleState
}
