package agent

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	slowPace = time.Second
	// primaryPace is the slow pace of a primary, whose standbys may be missed soon.
	primaryPace = 500 * time.Millisecond
	// observeTimeout keeps a PostgreSQL that hangs from keeping the safety rules waiting.
	observeTimeout = 500 * time.Millisecond
	// longStart is after how long a start is told of: a copied data directory may lack log, and PostgreSQL waits for that.
	longStart = time.Minute
	// standbyTimeout is for a server that no lease depends on: on a busy host it answers late, and is well.
	standbyTimeout = 2 * time.Second
)

func (a *Agent) loop(ctx context.Context) error {
	for ctx.Err() == nil { // an agent that is ending knows too little to act: perhaps not even that its sentinel lives
		a.cfg.OnRound()
		view := a.observe(ctx)
		plan := decide.Node(view)
		a.remember(view, plan)
		if _, exit := plan.Action.(decide.Exit); exit {
			fctx, cancel := context.WithTimeout(ctx, quickTimeout)
			a.cfg.Hooks.Drain(fctx)
			cancel()
			return ErrRemoved
		}
		a.act(ctx, view, plan)
		wait := slowPace
		if view.Sentinel.Primary {
			wait = primaryPace
		}
		wait = cmp.Or(plan.Interval, wait)
		if view.Backoff > 0 {
			wait = min(wait, view.Backoff)
		}
		if view.Sentinel.Primary && view.LeaseLeft > 0 {
			wait = min(wait, view.LeaseLeft)
		}
		if view.Sentinel.Silent >= decide.SentinelSilence && view.Sentinel.Postmaster != 0 {
			wait = min(wait, max(view.LeaseLeft, 10*time.Millisecond))
		}
		if err := a.idle(ctx, wait); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// idle waits for whatever comes first.
func (a *Agent) idle(ctx context.Context, wait time.Duration) error {
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-t.C:
	case <-a.wake:
	case d := <-a.jobs:
		a.finish(d)
	case c := <-a.recruits:
		a.recruit(ctx, c)
	case reply := <-a.restarts:
		reply <- a.restart(ctx)
	case c := <-a.reinits:
		c.reply <- a.reinit(ctx, c.request)
	}
	return nil
}

// observe gathers all inputs of one decision.
func (a *Agent) observe(ctx context.Context) decide.View {
	s := a.cfg.Control.State()
	v := decide.View{Self: a.cfg.Self, State: s, Instance: a.cfg.Sentinel.Instance(), Sentinel: a.sentinel.get(), Failed: a.failed, Removed: a.removed.Load(), Links: a.links.told(s), Revision: a.revision.told(s, a.cfg.Self)}
	v.Superseded = a.cfg.IsSuperseded != nil && a.cfg.IsSuperseded()
	if left := time.Until(a.backoff); left > 0 {
		v.Backoff = left
	}
	local, err := a.cfg.Postgres.Local()
	if err != nil {
		a.cfg.Log.Error("read the node's own record", "error", err)
		v.Backoff, v.Failed = max(v.Backoff, slowPace), err.Error()
	}
	v.Local = local
	if a.job != nil {
		v.Job = a.job.name
	} else if v.Sentinel.Postmaster != 0 || local.Unmanaged {
		patience := observeTimeout
		if !v.Sentinel.Primary && s.Groups[s.Nodes[a.cfg.Self].Group].Lease.Holder != a.cfg.Self {
			patience = standbyTimeout
		}
		octx, cancel := context.WithTimeout(ctx, patience)
		a.obs = a.cfg.Postgres.Observe(octx, a.roster(s))
		cancel()
		if a.obs.PG.Reachable {
			a.starts = 0
			a.cleanStart.Store(nil)
		}
	} else {
		asideLimit := a.obs.Conditions.Find(fsm.AsideLimitReached)
		a.obs = Observation{SetAsideCount: a.obs.SetAsideCount, SetAsidePaths: a.obs.SetAsidePaths}
		a.obs.Conditions.Add(asideLimit)
	}
	if e := a.equipped.Load(); e != nil && slices.Equal(e.databases, s.Cluster.Settings.Databases) {
		v.Equipped = e.epoch
	}
	if c := a.cleanStart.Load(); c != nil && c.postmaster == v.Sentinel.Postmaster {
		v.Shutdown = c.Shutdown
	}
	v.PG, v.Conf = a.obs.PG, a.obs.Conf
	v.Tried = a.tried.outlived(v, a.obs)
	v.PG.Senders = a.withMissing(s, v)
	epoch := s.Groups[s.Nodes[a.cfg.Self].Group].Lease.Epoch
	if v.Sentinel.Primary {
		epoch = v.Sentinel.Epoch
	}
	a.noticeSyncResets(v)
	v.PG.SyncOverridden = v.PG.SyncOverridden || a.hasUnrecordedOverride(epoch)
	now := a.cfg.Clock()
	v.Fresh = a.lease.isConfirmed(v.Instance, epoch, s.Index)
	v.LeaseLeft, v.Leased, v.PledgeLeft = a.lease.timeLeft(v.Instance, epoch, now), a.lease.isRenewedByLeader(v.Instance, epoch, s.Index), max(a.pledge.timeLeft(now), 0)
	if g := s.Groups[s.Nodes[a.cfg.Self].Group]; v.Sentinel.Free && g.Lease.Holder == a.cfg.Self && (g.Maintenance != nil || local.Free > s.Index) {
		v.LeaseLeft = g.Lease.TTL // it does not end
	}
	return a.withRoute(v)
}

// links is what this node's PostgreSQL is told of decide.Links, and since when there is something newer.
type links struct {
	known     bool
	tell, now uint64
	since     time.Time
}

func (l *links) told(s *fsm.State) uint64 {
	if now := decide.Links(s); now != l.now || !l.known {
		l.now, l.since = now, time.Now()
	}
	if !l.known || l.tell != l.now && decide.TellLinks(s, time.Since(l.since)) {
		l.known, l.tell = true, l.now
	}
	return l.tell
}

// revision is that of the operators' parameters by which this node's PostgreSQL is to go, and since when there is a newer one.
type revision struct {
	aim   atomic.Uint64 // read by whoever makes a roster
	next  uint64
	since time.Time
}

func (r *revision) told(s *fsm.State, self fsm.NodeID) uint64 {
	if next := s.RevisionOf(self); next != r.next {
		r.next, r.since = next, time.Now()
	}
	aim := decide.Revision(s, self, r.aim.Load(), time.Since(r.since))
	r.aim.Store(aim)
	return aim
}

// withMissing completes the senders: every member of the synchronous set has a row, and how long it has been missing.
func (a *Agent) withMissing(s *fsm.State, v decide.View) []decide.Sender {
	if byHand := v.Local.Unmanaged && v.PG.Reachable && !v.PG.InRecovery; !v.Sentinel.Primary && !byHand {
		a.primaryAt = time.Time{}
		clear(a.missing)
		return nil
	}
	now := time.Now()
	if a.primaryAt.IsZero() {
		a.primaryAt = now
	}
	out := slices.Clone(v.PG.Senders)
	for i := range out {
		if out[i].Streaming {
			a.missing[out[i].Node] = now
		}
	}
	for _, id := range s.Groups[s.Nodes[a.cfg.Self].Group].Sync.Target().S {
		if !slices.ContainsFunc(out, func(x decide.Sender) bool { return x.Node == id }) {
			out = append(out, decide.Sender{Node: id})
		}
	}
	for i := range out {
		since := a.primaryAt
		if seen, ok := a.missing[out[i].Node]; ok && seen.After(since) {
			since = seen
		}
		out[i].Missing = now.Sub(since)
	}
	return out
}

func (a *Agent) roster(s *fsm.State) Topology {
	n := s.Nodes[a.cfg.Self]
	set := s.Cluster.Settings
	r := Topology{
		Self: a.cfg.Self, Group: s.Groups[n.Group], Members: s.Members(n.Group), Addresses: s.Addresses(), Databases: set.Databases, Citus: set.Citus,
		Security: set.PostgresTLS, Parameters: s.ParametersOf(a.cfg.Self, a.revision.aim.Load()), ClosedByDefault: set.ClosedByDefault, Backups: set.Backups,
	}
	r.Absent, r.Proxies = a.absent(s, r.Members), s.ProxiesTo(n.Group)
	r.Incarnation, r.Index = s.Cluster.Incarnation, s.Index
	return r
}

// remember publishes the decision and logs it when another rule holds than before.
func (a *Agent) remember(v decide.View, p decide.Plan) {
	snap := &Snapshot{At: time.Now(), View: v, Plan: p, Report: a.report(v, p), SetAsidePaths: a.obs.SetAsidePaths, Slots: a.obs.Slots, Replay: a.obs.Replay}
	old := a.view.Load()
	if old != nil {
		snap.Decisions = old.Decisions
	}
	if p.Rule != a.lastRule {
		a.lastRule = p.Rule
		past := snap.Decisions
		if len(past) >= pastDecisions {
			past = past[1:]
		}
		snap.Decisions = append(slices.Clone(past), Decision{At: snap.At, Rule: p.Rule, Name: p.Name, Reason: p.Reason})
		a.cfg.Log.Info("decided", "rule", p.Rule, "name", p.Name, "reason", p.Reason)
		if a.cfg.OnDecision != nil {
			a.cfg.OnDecision(p)
		}
	}
	a.view.Store(snap)
	a.tellCourse(v, snap.Report)
	switch {
	case old != nil && old.Report.SameButLSN(snap.Report):
	case old != nil && snap.Report.Open && !old.Report.Open:
		nudge(a.opened)
	default:
		nudge(a.news)
	}
}

// report is what others get to see of this node.
func (a *Agent) report(v decide.View, p decide.Plan) fsm.Report {
	g := v.State.Groups[v.State.Nodes[v.Self].Group]
	r := fsm.Report{
		Timeline: v.PG.Timeline, Receive: a.obs.ReceiveLSN, Replay: v.PG.LSN, PGVersion: a.obs.Version, Rule: p.Rule, RuleClass: p.Class,
		Pending: len(a.obs.PendingRestart) > 0, SetAside: a.obs.SetAsideCount, LowersLimits: a.obs.LowersLimits, Delay: a.obs.ApplyDelay,
		Parameters: v.Conf.Revision, Archived: a.obs.Archived, Free: v.Sentinel.Free, Conditions: a.conditions(v),
	}
	promoting := v.Sentinel.Primary && v.PG.InRecovery // the last look still shows the standby, which was open
	r.Open = v.PG.Reachable && v.Conf.Phase == decide.Open && !promoting
	if r.Flushed = a.obs.Flushed; r.Flushed.LSN != 0 {
		r.Flushed.Epoch = v.Local.LineageOf(r.Flushed.Timeline)
	}
	if a.obs.IsPendingStale && r.Parameters > 0 { // whoever waits for the revision wants to know what waits for a restart
		r.Parameters--
	}
	r.Copied, r.ToCopy = a.cfg.Postgres.CopyProgress()
	switch {
	case v.Job != "" && v.Sentinel.Postmaster == 0:
		r.State = fsm.NodeState(v.Job)
	case v.Sentinel.Postmaster == 0 && !v.Local.Unmanaged:
		r.State = fsm.StateStopped
	case !v.PG.Reachable:
		r.State = fsm.StateStarting
	case v.Sentinel.Primary:
		r.State, r.Role, r.Epoch = fsm.StateRunning, fsm.RolePrimary, v.Sentinel.Epoch
	case v.Sentinel.Free && !v.PG.InRecovery: // a person promoted it
		r.State, r.Role = fsm.StateRunning, fsm.RolePrimary
	case v.PG.Streaming:
		r.State, r.Role, r.Epoch = fsm.StateStreaming, fsm.RoleStandby, v.Conf.Epoch
	default:
		r.State, r.Role = fsm.StateRunning, fsm.RoleStandby
	}
	if g.Held() && g.Lease.Holder == v.Self && !g.Opened() && v.Sentinel.Primary {
		r.State = fsm.StatePromoting
	}
	r = a.withFault(reportRoute(r, v, a.failure(v)))
	return a.withProgress(r, v.State.Nodes[g.Lease.Holder].Report.Replay)
}

// conditions returns the conditions of the last observation, and those that the agent finds itself.
func (a *Agent) conditions(v decide.View) fsm.Conditions {
	found := slices.Clone(a.obs.Conditions)
	found.Add(v.Sentinel.Watchdog)
	if why := a.unfitNow(); why != "" {
		found.Add(fsm.CannotPromote.With(why))
	}
	if a.cfg.Expiring != nil {
		found.Add(a.cfg.Expiring())
	}
	if a.starts > 2 { // The second start uses the settings that last worked.
		found.Add(fsm.StartFails.With())
	}
	if v.Sentinel.Adopted && !v.Sentinel.Free {
		found.Add(fsm.WeakFence.With())
	}
	return found
}

// failure returns the condition that keeps a standby from streaming, or the action that keeps failing on a primary. It
// returns the zero Condition if nothing fails.
func (a *Agent) failure(v decide.View) fsm.Condition {
	isFailing := !v.PG.Streaming
	switch {
	case v.Sentinel.Primary:
		isFailing = !a.backoff.IsZero() && time.Since(a.backoff) < maxBackoff
	case !v.PG.Reachable && v.Sentinel.Words != "":
		return fsm.ServerExited.With(v.Sentinel.Words)
	case !v.PG.Reachable && v.Sentinel.Postmaster != 0 && !a.started.IsZero() && time.Since(a.started) > longStart:
		return fsm.StartSlow.With()
	}
	if isFailing && v.Failed != "" {
		return fsm.ActionFailed.With(v.Failed)
	}
	return fsm.Condition{}
}
