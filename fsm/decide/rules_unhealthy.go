package decide

import (
	"fmt"
	"slices"

	"matriarch/fsm"
)

// unhealthyRules replace or restart a primary whose agent reports a fault. They only end the lease. The election then
// chooses the next primary as it does after a crash, so none of these rules can lose a synchronous commit.
var unhealthyRules = []ClusterRule{
	{
		ID: "C136", Name: "fail over from an unhealthy primary",
		Why: "the primary no longer accepts writes, so its lease is revoked, it is stopped immediately, and a " +
			"standby is elected",
		When: func(f GroupFacts) bool {
			return f.mayStopHolder() && !StillAcceptsWrites(f.holderFault()) && f.replacementObstacle().IsZero()
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := f.explainFault()
			return RevokeLease{Epoch: f.Group.Epoch, Reason: why, Early: f.earlyFailoverObstacle().IsZero()}, why
		},
		Class: ClassHolderUnhealthy,
	},
	{
		ID: "C137", Name: "switch over from an unhealthy primary",
		Why: "the primary still accepts writes and can shut down cleanly; a refused switchover is repeated after 30 s",
		When: func(f GroupFacts) bool {
			return f.mayStopHolder() && StillAcceptsWrites(f.holderFault()) && f.replacementObstacle().IsZero() &&
				f.Group.IsOpen() && !f.hasOperation()
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			successors, _ := f.listSuccessors()
			to := f.bestCandidate(successors).ID
			return BeginOperation{fsm.Operation{
				ID: fmt.Sprintf("unhealthy-%d-%s", f.Group.ID, f.Group.Epoch), Kind: fsm.Switchover, To: to,
				By: fsm.Author{Kind: fsm.AuthorHealthCheck}, FromUnhealthy: true,
			}}, becausef("%s; switching over to %s", f.explainFault(), f.State.Name(to))
		},
	},
	{
		ID: "C138", Name: "unhealthy primary cannot be replaced",
		When: func(f GroupFacts) bool { return f.holderIsUnhealthy() && !f.hasOperation() && !f.holderNeedsRestart() },
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := f.stopObstacle().Or(f.replacementObstacle()).Or(becausef("it has not finished its promotion"))
			return nil, becausef("%s; it remains primary because %s", f.explainFault(), why)
		},
		Class: ClassUnhealthyStays,
	},
	{
		ID: "C139", Name: "restart a hung primary",
		Why: "no standby can take over, so the primary is stopped immediately, and can be elected after its crash " +
			"recovery",
		When: GroupFacts.holderNeedsRestart,
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RevokeLease{Epoch: f.Group.Epoch, Reason: f.explainFault()}, f.explainFault()
		},
		Class: ClassHolderUnhealthy,
	},
}

// holderFault returns the fault that the lease holder reports, such as a full disk. It is empty if the holder is
// healthy.
func (f GroupFacts) holderFault() fsm.ConditionCode {
	return f.State.Nodes[f.Group.Lease.Holder].Report.Fault().Code
}

// holderIsUnhealthy reports whether the primary's agent is alive and reports a fault. A shutdown that a
// switchover or restart has requested is no fault. Any other fault may keep that shutdown from beginning or ending.
func (f GroupFacts) holderIsUnhealthy() bool {
	isStopping := f.Group.Op.IsDemoting(f.Group.Epoch) && f.holderFault() == fsm.FaultShuttingDown
	return f.Group.HasHolder() && !f.Group.Lease.Revoked && !isStopping &&
		f.isAlive(f.Group.Lease.Holder) && f.holderFault() != ""
}

// hasOperation reports whether a switchover, restart or manual failover is running or due.
func (f GroupFacts) hasOperation() bool {
	return f.Group.Op != nil || f.Due && f.Group.Scheduled != nil
}

func (f GroupFacts) mayStopHolder() bool { return f.holderIsUnhealthy() && f.stopObstacle().IsZero() }

// RestartMayCure reports whether PostgreSQL itself hangs, and could start again. A restart would not repair a disk or a
// file, or add memory.
func RestartMayCure(r fsm.Report) bool {
	hangs := []fsm.ConditionCode{fsm.FaultStopped, fsm.FaultSessionsHang, fsm.FaultWALHangs, fsm.FaultRefuses}
	return slices.Contains(hangs, r.Fault().Code) && !r.CannotRestart()
}

// holderNeedsRestart reports whether a hung primary is due for its restart. Crash recovery costs more than a failover,
// and the server may only be overloaded. So it first gets twice unhealthy_after to pass a single health check.
func (f GroupFacts) holderNeedsRestart() bool {
	holder := f.State.Nodes[f.Group.Lease.Holder]
	return f.mayStopHolder() && RestartMayCure(holder.Report) &&
		f.SinceUnhealthy[holder.ID] >= 2*f.State.Cluster.Settings.UnhealthyAfter
}

func (f GroupFacts) explainFault() fsm.Reason {
	holder := f.State.Nodes[f.Group.Lease.Holder]
	return fsm.ReasonHolderUnhealthy.With(holder.Name, holder.Report.Fault())
}

// stopObstacle says why an unhealthy primary may be neither replaced nor restarted now. Otherwise the result is zero.
func (f GroupFacts) stopObstacle() fsm.Reason {
	switch {
	case f.Group.KeepUnhealthy:
		return becausef("failover_on_unhealthy is off")
	case f.Group.AutoFailoverOff:
		return becausef("automatic_failover is off")
	case f.Group.Sync.Unknown:
		return becausef("the synchronous standbys are unknown")
	case f.isBackingOff():
		return f.explainBackoff()
	}
	return fsm.Reason{}
}

// replacementObstacle says why no standby can replace the unhealthy primary. The result is zero if one can. The WAL of
// every running standby counts for the quorum, whether or not that standby could become primary.
func (f GroupFacts) replacementObstacle() fsm.Reason {
	// A primary that still accepts writes is about to put the mode off into effect.
	becomesAsynchronous := f.Group.Mode == fsm.Off && StillAcceptsWrites(f.holderFault())
	switch successors, whyNot := f.listSuccessors(); {
	case f.isAsynchronous() || becomesAsynchronous:
		return becausef("replication is asynchronous, so a standby may be missing commits")
	case len(successors) == 0:
		return becausef("no standby can take over%s", whyNot)
	case !StillAcceptsWrites(f.holderFault()):
		isDown := func(id fsm.NodeID) bool { return f.State.Nodes[id].Report.Role != fsm.RoleStandby }
		standbys := slices.DeleteFunc(f.liveStandbys(), isDown)
		if canElect, _ := CanSurvivorsElect(f.State, f.Group, standbys); canElect {
			return fsm.Reason{}
		}
		return f.explainShortfall(standbys)
	case f.State.PausesClients():
		return becausef("a switchover of another group is in progress")
	case f.triedSwitchover():
		return becausef("the switchover was refused: %s",
			f.Group.LastOp.Reason.Or(fsm.Quote(string(f.Group.LastOp.Cause))))
	}
	return fsm.Reason{}
}

// listSuccessors returns the standbys that could replace the unhealthy primary, and says why the others cannot. A
// failover requires less than a switchover. In particular, a standby cannot be expected to stream from a hung primary.
func (f GroupFacts) listSuccessors() (successors []fsm.Node, whyNot fsm.Reason) {
	var parts []fsm.Reason
	for _, n := range f.Members {
		isHealthy := f.isAlive(n.ID) && n.Report.Role == fsm.RoleStandby && !n.Report.IsUnhealthy()
		needsWatchdog := refusedPromotion(n) && n.Report.Conditions.Has(fsm.WatchdogFailed)
		isElectable := isHealthy && f.mayWin(n) && !needsWatchdog
		why := SwitchoverObstacle(f.State, f.Group, n, f.SinceKeepalive).Or(HostObstacle(f.State, n))
		switch {
		case n.ID == f.Group.Lease.Holder:
		case why.IsZero(), isElectable && !StillAcceptsWrites(f.holderFault()):
			successors = append(successors, n)
		default:
			parts = append(parts, fsm.ReasonAbout.With(n.Name, why))
			whyNot = fsm.ReasonRemark.With(fsm.JoinReasons(parts...))
		}
	}
	return successors, whyNot
}

// triedSwitchover reports whether a switchover away from the unhealthy primary has just failed.
func (f GroupFacts) triedSwitchover() bool {
	op := f.Group.LastOp
	return op != nil && op.FromUnhealthy && !op.Succeeded() && f.SinceLastOp < fsm.StablePeriod
}
