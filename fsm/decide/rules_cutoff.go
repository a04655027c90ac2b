package decide

import (
	"maps"
	"slices"

	"matriarch/fsm"
)

// cutOffRules replace a primary whose agent is alive, but whose PostgreSQL port no standby can reach. Its commits would
// otherwise wait forever.
var cutOffRules = []ClusterRule{
	{
		ID: "C141", Name: "primary is cut off from its standbys",
		Why: "its commits wait, and its standbys reach each other but not its port, so its lease is revoked and a " +
			"standby is elected",
		When: func(f GroupFacts) bool { return f.mayBeCutOff() && f.probesShowCutOff() },
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonHolderCutOff.With(f.holderName(), f.listProbes())
			return RevokeLease{Epoch: f.Group.Epoch, Reason: why, Early: f.earlyFailoverObstacle().IsZero()}, why
		},
		Class: ClassHolderCutOff,
	},
	{
		ID: "C142", Name: "check why no standby acknowledges commits",
		Why:  "the standbys connect to the primary's port, and to each other's",
		When: GroupFacts.mayBeCutOff,
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			probes := f.listProbes()
			if len(probes.Args) == 0 {
				probes = becausef("asking them whether they can reach it")
			}
			why := becausef("commits on %s wait although its standbys run; %s", f.holderName(), probes)
			if f.Probing {
				return nil, why
			}
			return ProbeHolder{f.runningStandbys()}, why
		},
		Class: ClassProbing,
	},
}

// mayBeCutOff reports whether the primary has lost all synchronous standbys, although enough of them run to replace it
// and to acknowledge the commits of its successor.
func (f GroupFacts) mayBeCutOff() bool {
	g := f.Group
	if !f.isAlive(g.Lease.Holder) || g.Lease.Revoked || !f.hasLostStandbys() || f.hasOperation() ||
		f.hasHolderRebooted() {
		return false
	}
	standbys := f.runningStandbys()
	return len(standbys) >= 2 && f.stopObstacle().IsZero() && f.canReplaceCutOffHolder(standbys) &&
		slices.ContainsFunc(standbys, func(id fsm.NodeID) bool { return f.mayWin(f.State.Nodes[id]) })
}

// hasLostStandbys reports whether a primary that must not commit alone has no synchronous standby, by its own report or
// by theirs. An idle primary notices that much later than its standbys.
func (f GroupFacts) hasLostStandbys() bool {
	g := f.Group
	isStreaming := func(id fsm.NodeID) bool { return f.isAlive(id) && f.State.Nodes[id].Report.StreamsIn(g.Epoch) }
	return f.State.Nodes[g.Lease.Holder].Report.Conditions.Has(fsm.StandbysAbsent) ||
		g.IsSyncEstablished() && !slices.ContainsFunc(g.Sync.Target().S, isStreaming) && isAbsenceTracked(f.State, g)
}

// isAbsenceTracked reports whether a group's primary must not commit alone, and all nodes know the condition and the
// reason that describe the absence of its standbys.
func isAbsenceTracked(s *fsm.State, g fsm.Group) bool {
	return s.Cluster.ActiveProtocol >= fsm.StrictAutoProtocol && s.NeedsStandby(g)
}

// runningStandbys returns the live standbys whose PostgreSQL answers, and which may be synchronous.
func (f GroupFacts) runningStandbys() []fsm.NodeID {
	return slices.DeleteFunc(f.liveStandbys(), func(id fsm.NodeID) bool {
		n := f.State.Nodes[id]
		return n.Report.Role != fsm.RoleStandby || f.State.EffectiveTags(n).NoSync
	})
}

// probesShowCutOff reports whether the fault is the primary's own. No standby reaches the primary, and two have failed
// to do so for longer than a pause may last, while they reach another standby.
func (f GroupFacts) probesShowCutOff() bool {
	witnesses := 0
	for _, p := range f.Probes {
		if p.ReachesPeer && p.DeadFor >= f.State.Cluster.Settings.ToleratedSilence()+silenceMargin {
			witnesses++
		}
	}
	return witnesses >= 2 && allProbesFoundDead(f.Probes) &&
		f.canReplaceCutOffHolder(slices.Collect(maps.Keys(f.Probes)))
}

// canReplaceCutOffHolder reports whether one of the standbys could prove in an election that it has every acknowledged
// commit. A holder that no standby has ever followed is still in its predecessor's synchronous set; see
// standsInForHolder.
func (f GroupFacts) canReplaceCutOffHolder(standbys []fsm.NodeID) bool {
	canStandIn := func(id fsm.NodeID) bool {
		report := f.State.Nodes[id].Report
		end := report.Flushed
		end.LSN = max(end.LSN, report.Replay) // A former primary has replayed its own WAL, and has received none.
		return hasElectedWAL(f.Group, end)
	}
	if slices.ContainsFunc(standbys, canStandIn) {
		return intersectsAllSets(f.Group, append(slices.Clone(standbys), f.Group.Lease.Holder))
	}
	return f.explainShortfall(standbys).IsZero()
}

// wasCutOff reports whether a member has lost the group's newest lease because its standbys could not reach it. That
// member has the most WAL, so it would otherwise win the election.
func (v GroupView) wasCutOff(id fsm.NodeID) bool {
	return id == v.Group.LastHolder && slices.ContainsFunc(v.State.History[v.Group.ID], func(h fsm.HistoryEntry) bool {
		return h.Class == ClassHolderCutOff && h.Epoch == v.Group.Epoch
	})
}

// AreStandbysAbsent reports whether a primary's commits wait because all its synchronous standbys are missing or stand
// still, and it must not continue alone.
func AreStandbysAbsent(v View) bool {
	f := nodeFacts(v)
	isPresent := func(id fsm.NodeID) bool { return f.absenceReason(id).IsZero() }
	return f.Primary && f.PG.Reachable && isAbsenceTracked(f.State, f.Group) &&
		!slices.ContainsFunc(f.Group.Sync.Target().S, isPresent)
}
