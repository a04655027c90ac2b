package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	// idleInterval is the time between two iterations of the agent's main loop when no event arrives.
	idleInterval = time.Second
	// busyInterval replaces idleInterval on a primary that writes WAL, does not answer, or awaits a standby. Commits
	// may then depend on the agent to repair the synchronous set.
	busyInterval = 500 * time.Millisecond
	// observeTimeout limits the status query on the lease holder, so that a hung PostgreSQL cannot delay fencing.
	observeTimeout = 500 * time.Millisecond
	// standbyObserveTimeout limits the status query on a node without the lease. It is longer, because a healthy server
	// answers late on a busy host.
	standbyObserveTimeout = 2 * time.Second
	// maxDecisions is the number of past decisions that a Snapshot keeps.
	maxDecisions = 50
)

// Snapshot is the agent's latest decision, with the facts that the decision was based on.
type Snapshot struct {
	At        time.Time
	View      decide.View
	Plan      decide.Plan
	Report    fsm.Report
	Observed  Observation
	Decisions []Decision // oldest first

	// isAlternating is true while two rules keep taking turns. Their repetitions are left out of Decisions and the log.
	isAlternating bool
}

// Decision is an entry in the agent's decision history. An entry is added whenever a different rule starts to match.
type Decision struct {
	At     time.Time `json:"at"`
	Rule   string    `json:"rule"`
	Name   string    `json:"name"`
	Reason string    `json:"reason"`
}

func (a *Agent) loop(ctx context.Context) error {
	// An agent that is stopping must not act: it may not even have learned that its sentinel is alive.
	for lastLSN := fsm.LSN(0); ctx.Err() == nil; {
		if a.cfg.OnRound != nil {
			a.cfg.OnRound()
		}
		isReportAwaited := a.isReportAwaited.Swap(false)
		view := a.observe(ctx)
		plan := decide.Node(view)
		a.publish(view, plan)
		if isReportAwaited {
			a.renewer.urgentReport.Notify()
		}
		if _, exit := plan.Action.(decide.Exit); exit {
			drainCtx, cancel := context.WithTimeout(ctx, actionTimeout)
			a.cfg.Hooks.Drain(drainCtx)
			cancel()
			return ErrRemoved
		}
		a.act(ctx, view, plan)
		if a.cfg.SetLead != nil {
			a.cfg.SetLead(observationLead(view))
		}
		wait := nextRoundIn(view, plan, lastLSN)
		lastLSN = view.PG.LSN
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		case <-a.wakeLoop:
		case err := <-a.jobs.done:
			a.jobs.finish(err)
		case request := <-a.requests:
			request(ctx)
		}
	}
	return ctx.Err()
}

// nextRoundIn returns how long the agent's main loop may sleep if no event arrives. The argument lastLSN is the
// server's WAL position in the previous iteration.
func nextRoundIn(v decide.View, plan decide.Plan, lastLSN fsm.LSN) time.Duration {
	interval := idleInterval
	awaitsStandby := slices.ContainsFunc(v.PG.Senders, func(s decide.Sender) bool { return !s.Streaming || s.Lag > 0 })
	if v.Sentinel.Primary && (v.PG.LSN > lastLSN || !v.PG.Reachable || awaitsStandby) {
		interval = busyInterval
	}
	wait := cmp.Or(plan.Interval, interval-(time.Duration(time.Now().UnixNano())+observationLead(v))%interval)
	if v.Backoff > 0 {
		wait = min(wait, v.Backoff)
	}
	if v.Sentinel.Primary && v.LeaseLeft > 0 {
		wait = min(wait, v.LeaseLeft)
	}
	if v.Sentinel.SinceAnswer >= decide.SentinelSilence && v.Sentinel.Postmaster != 0 {
		wait = min(wait, max(v.LeaseLeft, 10*time.Millisecond))
	}
	return wait
}

// observationLead returns how long before the full second a node observes its server. Nodes take turns, because those
// that share a machine would otherwise occupy all its cores at once. The turns of a group's members are adjacent, so
// that their WAL positions can be compared. The primary comes first, so that no standby appears to lag.
func observationLead(v decide.View) time.Duration {
	const turns, turnTime = 3, 10 * time.Millisecond
	g := v.State.Groups[v.State.Nodes[v.Self].Group]
	members := v.State.MemberIDs(g.ID)
	afterPrimary := slices.Index(members, v.Self) - slices.Index(members, g.Lease.Holder)
	if afterPrimary < 0 {
		afterPrimary += len(members)
	}
	turnsOfLaterGroups, laterTurnsInGroup := (int(g.ID)%turns)*turns, turns-1-afterPrimary%turns
	return time.Duration(turnsOfLaterGroups+laterTurnsInGroup) * turnTime
}

// publish stores a decision as the new Snapshot, and logs the decision if its rule has changed. It also queues the
// operator's callbacks, and requests an early keepalive if the node's status has changed.
func (a *Agent) publish(v decide.View, p decide.Plan) {
	snap := &Snapshot{At: time.Now(), View: v, Plan: p, Report: a.report(v, p), Observed: a.observed}
	old := a.snapshot.Load()
	if old != nil {
		snap.Decisions, snap.isAlternating = old.Decisions, old.isAlternating
	}
	if old == nil || p.Index != old.Plan.Index {
		d := Decision{At: snap.At, Rule: p.Rule, Name: p.Name, Reason: p.Reason.String()}
		snap.Decisions, snap.isAlternating = appendDecision(snap.Decisions, d, snap.isAlternating)
		if !snap.isAlternating {
			a.log.Info("agent decision changed", "rule", d.Rule, "name", d.Name, "reason", d.Reason)
		}
		if a.cfg.OnDecision != nil {
			a.cfg.OnDecision(p)
		}
	}
	a.snapshot.Store(snap)
	a.runCallbacks(v, snap.Report)
	isStoppingForUpgrade := v.State.Cluster.Upgrade.Phase == fsm.UpgradeStopping
	switch {
	case old != nil && old.Report.Flushed != snap.Report.Flushed && isStoppingForUpgrade:
		a.renewer.urgentReport.Notify() // The conversion awaits a standby's last WAL position.
	case old != nil && old.Report.EqualIgnoringProgress(snap.Report):
	case old != nil && snap.Report.Open && !old.Report.Open, isStoppingForUpgrade:
		a.renewer.urgentReport.Notify()
	default:
		a.reportChanged.Notify()
	}
}

// appendDecision returns a copy of the decision history that ends with d. Two decisions can alternate many times a
// second, for example while an action is retried during a slow start of PostgreSQL. Such repetitions replace each
// other, so that they do not displace older entries. The result isAlternating reports whether d is such a repetition,
// and the caller passes it back with the next decision.
func appendDecision(history []Decision, d Decision, wasAlternating bool) (_ []Decision, isAlternating bool) {
	isSame := func(a, b Decision) bool { return a.Rule == b.Rule && a.Reason == b.Reason }
	if n := len(history); n >= 2 && isSame(history[n-2], d) && d.At.Sub(history[n-1].At) < idleInterval {
		isAlternating = wasAlternating
		if n >= 3 && isSame(history[n-3], history[n-1]) {
			history, isAlternating = history[:n-2], true
		}
	}
	return append(slices.Clone(history[max(0, len(history)-maxDecisions+1):]), d), isAlternating
}
