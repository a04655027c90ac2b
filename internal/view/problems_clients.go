package view

import (
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/wording"
)

// checkClients adds a problem for each group whose primary has not proved with a client probe that clients can work. It
// must run after all other checks, because it skips a group whose outage another problem already explains.
func (f *problemFinder) checkClients() {
	s := f.st.State
	var workerFailure fsm.ProbeFailure
	for _, g := range f.cluster.Groups {
		if g.Retired || f.isDown(g.ID) {
			continue
		}
		primary := s.Nodes[s.Groups[g.ID].Lease.Holder]
		probe := f.st.reportOf(primary).Clients
		switch _, silent := f.st.Silence(primary.ID); {
		case silent || probe.Epoch != s.Groups[g.ID].Epoch:
			f.add(ProblemHealthUnknown, g.ID, g.Primary, "%s has no recent result of a test client", g.Primary)
		case probe.Failure.Step == fsm.ProbeWorkers && g.ID == 0:
			workerFailure = probe.Failure
		case probe.Failure.Step == fsm.ProbeWrite && probe.Failure.Error == "" &&
			f.st.reportOf(primary).Conditions.Has(fsm.DiskSlow, fsm.StandbySlow): // The commit is only slow.
		case !probe.Failure.IsZero():
			f.addProbeFailure(g.ID, probe.Failure)
		}
	}
	// The coordinator's queries also fail while a worker is down, and wait during a switchover.
	isExplained := slices.ContainsFunc(f.cluster.Groups, func(g Group) bool {
		mayBeCause := workerFailure.Worker == 0 || workerFailure.Worker == g.ID
		return mayBeCause && !g.Retired && (f.isDown(g.ID) || s.Groups[g.ID].Op.BlocksClients())
	})
	if !workerFailure.IsZero() && !isExplained {
		f.addProbeFailure(0, workerFailure)
	}
}

func (f *problemFinder) addProbeFailure(g fsm.GroupID, failure fsm.ProbeFailure) {
	primary := f.st.State.Name(f.st.State.Groups[g].Lease.Holder)
	f.add(problemClientsFail, g, primary, "a test client fails on %s", primary).
		withDetail(wording.ProbeFailure(failure))
}
