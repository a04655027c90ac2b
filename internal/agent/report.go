package agent

import (
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/health"
)

// slowStartAfter is the time after which a start of PostgreSQL is reported as slow. PostgreSQL waits forever if WAL is
// missing from a copied data directory.
const slowStartAfter = time.Minute

// report builds the status report that this node sends with its keepalives.
func (a *Agent) report(v decide.View, p decide.Plan) fsm.Report {
	g, o := a.control.group(v.State), a.observed
	// The observation predates the promotion, and shows a standby that accepts clients.
	isPromoting := v.Sentinel.Primary && v.PG.InRecovery
	r := fsm.Report{
		Timeline: v.PG.Timeline, Receive: o.ReceiveLSN, Replay: v.PG.LSN, Flushed: o.Flushed, Archived: o.Archived,
		PGVersion: o.Version, Rule: p.Rule, RuleClass: p.Class, Conditions: a.conditions(v),
		Parameters: v.Conf.Revision, PendingRestart: len(o.PendingRestart) > 0, LowersLimits: o.LowersLimits,
		SetAsideCount: len(o.SetAsidePaths), Delay: o.ApplyDelay, InMaintenance: v.Sentinel.InMaintenance,
		Open: v.PG.Reachable && v.Conf.Phase == decide.Open && !isPromoting, RaisesLimits: o.RaisesLimits,
	}
	if r.Flushed.LSN != 0 {
		r.Flushed.Epoch = v.Local.LineageOf(r.Flushed.Timeline)
	}
	// A client that waits for a revision also needs to know which parameters await a restart.
	if o.IsPendingStale && r.Parameters > 0 {
		r.Parameters--
	}
	r.Copied, r.ToCopy = a.cfg.Rebuilder.CopyProgress()
	switch {
	case v.Job != "" && v.Sentinel.Postmaster == 0:
		r.State = v.Job
	case v.Sentinel.Postmaster == 0 && !v.Local.Unmanaged:
		r.State = fsm.StateStopped
	case !v.PG.Reachable && o.HasStarted:
		r.State = fsm.StateUnknown
	case !v.PG.Reachable:
		r.State = fsm.StateStarting
	case v.Sentinel.Primary:
		r.State = fsm.StateRunning
		r.Role = fsm.RolePrimary
		r.Epoch = v.Sentinel.Epoch
	case v.Sentinel.InMaintenance && !v.PG.InRecovery: // An operator has promoted the server during maintenance.
		r.State, r.Role = fsm.StateRunning, fsm.RolePrimary
	case v.PG.Streaming:
		r.State = fsm.StateStreaming
		r.Role = fsm.RoleStandby
		r.Epoch = v.Conf.Epoch
	default:
		r.State, r.Role = fsm.StateRunning, fsm.RoleStandby
	}
	if v.Job == fsm.StateRestarting { // The proxies must move their readers while the server still runs.
		r.State = v.Job
	}
	if g.HasHolder() && g.Lease.Holder == v.Self && !g.IsOpen() && v.Sentinel.Primary {
		r.State = fsm.StatePromoting
	}
	r = a.health.AddToReport(addRouteToReport(r, v, a.failure(v)))
	a.clients.SetTarget(clientTarget(v, g, r))
	r.Clients = a.clients.Result()
	r.Outage = a.measureOutage(v, g, r)
	if a.cfg.CitusVersions != nil && v.PG.Reachable {
		r.Citus = a.cfg.CitusVersions(v.Sentinel.Postmaster, r, g)
	}
	var replayed, end fsm.LSN
	if a.cfg.RecoveryProgress != nil {
		replayed, end = a.cfg.RecoveryProgress()
	}
	return a.progress.AddToReport(time.Now(), r, v.State.Nodes[g.Lease.Holder].Report.Replay, replayed, end)
}

// clientTarget returns what the client probe is to test, given the node's group and its report. The result is zero
// unless the node's server is the group's primary and should accept clients. It does not depend on whether the server
// answers the agent, because the probe must then quote the error that clients get.
func clientTarget(v decide.View, g fsm.Group, r fsm.Report) health.ClientTarget {
	isOpening := v.PG.InRecovery || v.Conf.Phase == decide.Members // pg_hba.conf does not admit the probe yet.
	isRunningPrimary := v.Sentinel.Primary && v.Sentinel.Epoch == g.Epoch && !isOpening || r.InMaintenance
	if g.Lease.Holder != v.Self || !g.IsOpen() || !isRunningPrimary || v.IsSuspended {
		return health.ClientTarget{}
	}
	databases := v.State.Cluster.Settings.Databases
	return health.ClientTarget{Epoch: g.Epoch, Postmaster: v.Sentinel.Postmaster, Databases: databases}
}

// conditions returns the warnings for the node's status report: those from the last observation of PostgreSQL, and
// those about the watchdog, promotion, certificates, hooks, failed starts, fencing and the data directory.
func (a *Agent) conditions(v decide.View) fsm.Conditions {
	found := slices.Clone(a.observed.Conditions)
	found.Add(v.Sentinel.Watchdog, a.releaser.promotionObstacle(), a.relinkCondition(v))
	found.Add(a.upgrade.update(v, a.control.group(v.State), a.observed.HasStarted, time.Now()))
	if a.observed.IsReceiverHung { // The primary keeps waiting for a standby that reports a slow disk.
		found = slices.DeleteFunc(found, func(c fsm.Condition) bool { return c.Is(fsm.DiskSlow) })
	} else if !found.Has(fsm.DiskSlow) {
		found.Add(a.health.Slowness())
	}
	found.Add(a.commits.condition())
	found.Add(a.clients.ListFailingDatabases()...)
	if id := a.senders.slowStandby; id != "" {
		found.Add(fsm.StandbySlow.With(v.State.Name(id)))
	}
	if decide.AreStandbysAbsent(v) {
		found.Add(fsm.StandbysAbsent.With())
	}
	if a.cfg.ListConditions != nil {
		found.Add(a.cfg.ListConditions()...)
	}
	if a.starter.attempts > 2 { // The second start uses the settings that last worked.
		found.Add(fsm.StartFails.With())
	}
	if a.observed.Replay.Paused && v.PG.Reachable && v.PG.InRecovery && !v.PG.Streaming {
		found.Add(fsm.ReplayPaused.With())
	}
	if v.Sentinel.Adopted && !v.Sentinel.InMaintenance {
		found.Add(fsm.WeakFence.With())
	}
	if v.Local.Damage != "" && (v.Sentinel.Postmaster != 0 || v.Local.Unmanaged) { // Otherwise it is a failure.
		found.Add(fsm.DataDamaged.With(v.Local.Damage))
	}
	// Outside maintenance mode, the agent runs no server on such a directory.
	own, wanted := v.Local.SystemID, a.control.group(v.State).SystemID
	if v.Sentinel.InMaintenance && own != "" && wanted != "" && own != wanted {
		found.Add(fsm.ForeignData.With(own, coded.AsExpected(wanted)))
	}
	return found
}

// failure returns a condition that says why a standby does not stream, or which action keeps failing on a primary. It
// returns the zero Condition if nothing fails.
func (a *Agent) failure(v decide.View) fsm.Condition {
	isFailing := !v.PG.Streaming
	isStartSlow := a.starter.attempts > 0 && time.Since(a.starter.lastAttempt) > slowStartAfter
	switch {
	case v.Sentinel.Primary:
		isFailing = time.Since(a.jobs.retryAt) < maxBackoff
	case v.Local.Damage != "" && v.Sentinel.Postmaster == 0 && v.Job == "" && v.Backoff == 0:
		return fsm.ActionFailed.With(v.Local.Damage)
	case !v.PG.Reachable && v.Sentinel.Postmaster != 0 && a.observed.HasStarted:
		return fsm.MonitoringFails.With(v.PG.UnreachableReason)
	case !v.PG.Reachable && v.Sentinel.ExitMessage != "":
		return fsm.ServerExited.With(v.Sentinel.ExitMessage)
	case !v.PG.Reachable && v.Sentinel.Postmaster != 0 && isStartSlow:
		return fsm.StartSlow.With()
	}
	if isFailing && v.LastFailure != "" {
		return fsm.ActionFailed.With(v.LastFailure)
	}
	return fsm.Condition{}
}
