package view

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func (f *problemFinder) checkGroup(g Group) {
	raw := f.st.State.Groups[g.ID]
	if raw.Lost {
		f.addLostGroup(raw)
		return
	}
	if f.checkWrites(g, raw) {
		f.checkDurability(g, raw)
	}
	if found := raw.FalseStandby; found != nil {
		primary := f.st.State.Name(raw.LastHolder)
		f.addForGroupOn(problemFalseStandby, g.ID, primary, "commits on %s may not wait for its standbys: %s", primary,
			describeFalseStandby(*found))
	}
	f.checkPolicy(g, raw)
	f.checkFailovers(g)
	f.checkSlots(raw)
	f.checkIndexOrder(raw)
	f.checkArchive(raw)
	f.checkBackups(raw)
	f.checkSettings(raw)
}

// checkIndexOrder reports the indexes that were built before a host with another order of C.UTF-8 became the primary.
func (f *problemFinder) checkIndexOrder(g fsm.Group) {
	outdated, order := g.Host.ListOutdatedIndexes()
	for _, need := range outdated {
		p := f.addForGroupOn(problemIndexOrder, g.ID, f.st.State.Name(g.LastHolder), "indexes on text may be corrupt")
		p.withDetail(fmt.Sprintf("those in %s were not all built with the primary's version %s of C.UTF-8; "+
			"after REINDEX, set %s = '%s'", need.Users, order, fsm.SortOrderParameter, need.Version))
	}
}

// addLostGroup adds the only problem of a group whose data was abandoned: the next step of its removal.
func (f *problemFinder) addLostGroup(g fsm.Group) {
	var p *Problem
	if g.Retired {
		p = f.addAboutGroup("retired", g.ID, "is retired: its data was abandoned")
		p.Step = NextStep{"for each of its nodes", "matriarch remove NODE"}
	} else {
		p = f.addAboutGroup("no-primary", g.ID, "has no primary: its data was abandoned, and its removal is pending")
		p.Step = NextStep{"unless it is still running, repeat", formatGroupRemoval(p.Group)}
	}
	p.Reaction, p.Since = "promotes none of its members", f.st.lastEvent(g.ID, fsm.EventDataAbandoned, "").At
}

func formatGroupRemoval(g fsm.GroupID) string {
	return fmt.Sprintf("matriarch citus remove-group %d --accept-data-loss", g)
}

// offerLostGroupRemoval adds the last resort to the next step of a worker group that has no primary, and in which
// no responding member has data.
func (f *problemFinder) offerLostGroupRemoval(p *Problem, g fsm.Group) {
	_, hasData := decide.FindRespondingDataHolder(f.st.State, g.ID, func(id fsm.NodeID) time.Duration {
		if _, silent := f.st.Silence(id); silent {
			return math.MaxInt64
		}
		return 0
	})
	if hasData || g.CheckCanBeLost() != nil || f.st.hasNoRaftLeader() {
		return
	}
	switch {
	case p.Step == restoreStep:
		p.Step.Advice = "without a backup, the last resort is '" + formatGroupRemoval(p.Group) + "'; but first " +
			restoreStep.Advice
	case f.st.At.Sub(p.Since) >= electionStuckAfter: // The hosts may only be rebooting before that.
		p.Step = NextStep{p.Step.String() + "; only if the data is lost permanently", formatGroupRemoval(p.Group)}
	}
}

// checkWrites adds a problem if the group cannot accept writes. It returns true if the group accepts writes.
func (f *problemFinder) checkWrites(g Group, raw fsm.Group) bool {
	lost := f.primaryLostAt(raw)
	cause := "does not commit on one host, and is"
	if g.Strict {
		cause = "is in strict mode and"
	}
	switch k := raw.Sync.Target().K; {
	case raw.SystemID == "":
		f.addAboutGroup("not-initialised", g.ID, "is not initialised")
	case g.Primary == "" || raw.Lease.Revoked:
		p := f.addAboutGroup("no-primary", g.ID, "has no primary")
		p.Since = lost
		if g.Primary != "" { // The list of members shows the node as the primary until its lease has ended.
			p.withDetail(g.Primary + " is being replaced, because its lease was revoked")
		}
		if f.st.hasRebootedHolder(raw) {
			p.withDetail("the host of " + f.st.State.Name(raw.Lease.Holder) + " has rebooted")
		}
		f.explainElection(p, raw)
		f.offerLostGroupRemoval(p, raw)
		f.explainUpgradeOutage(p, raw)
	case g.CommitsBlocked && g.Strict && f.st.hasNoRaftLeader() && f.st.Node != raw.Lease.Holder:
		f.addAboutGroup("commits-wait", g.ID, "is in strict mode and may be waiting for a standby: without a Raft "+
			"leader, only %s knows which standbys are streaming", g.Primary)
	case g.CommitsBlocked && !g.Open:
		p := f.addAboutGroup("commits-wait", g.ID,
			"%s waiting for a standby: %s accepts clients once %s acknowledged its first commit",
			cause, g.Primary, Pluralize(k, "standby has", "standbys have"))
		p.Since = lost
		f.explainUpgradeWait(p, raw)
	case g.CommitsBlocked:
		f.addAboutGroup("commits-wait", g.ID, "%s waiting for a standby: commits on %s need %s",
			cause, g.Primary, g.Sync)
	case !g.Open:
		f.addForGroupOn(problemPrimaryOpening, g.ID, g.Primary, "writes are unavailable while %s becomes primary",
			g.Primary).Since = lost
	case !raw.Sync.Unknown && !raw.IsSyncEstablished() && k > 0:
		f.addForGroupOn(problemPrimaryOpening, g.ID, g.Primary, "commits on %s wait for its first standby", g.Primary)
	default:
		return true
	}
	return false
}

// primaryLostAt returns when the group last lost a writable primary. Failed promotions since then are ignored.
func (f *problemFinder) primaryLostAt(g fsm.Group) time.Time {
	var end fsm.HistoryEntry
	for _, h := range slices.Backward(f.st.State.History[g.ID]) {
		switch h.Kind {
		case fsm.EventRevoked, fsm.EventExpired, fsm.EventReleased:
			end = h
		case fsm.EventOpened:
			switch ago, silent := f.st.Silence(end.Node); {
			case silent && ago > 0 && f.timeAgo(ago).Before(end.At):
				return f.timeAgo(ago)
			case silent && ago == 0 && end.Kind == fsm.EventExpired:
				// This leader has had no keepalive from the node, but a lease expires only after a silence of one TTL.
				return end.At.Add(-f.st.State.Cluster.Settings.TTL)
			}
			return end.At
		}
	}
	return time.Time{} // The history does not reach back that far.
}

// Every election starts with too few answers, so that state is normal for electionUsualTime. A restore discards data,
// and is suggested only if the state has lasted for electionStuckAfter although every member responds.
const (
	electionUsualTime  = 5 * time.Second
	electionStuckAfter = time.Minute
)

// explainElection completes the problem p, which says that a group has no primary. It fills in what Matriarch is doing
// and what the operator should do, depending on what the election of a new primary is waiting for.
func (f *problemFinder) explainElection(p *Problem, g fsm.Group) {
	s, plan := f.st.State, f.st.LeaderDecisions[g.ID]
	missing := f.silentMembers(g.ID, func(id fsm.NodeID) bool {
		isSync := slices.ContainsFunc(g.Sync.Sets, func(p fsm.SyncSet) bool { return p.Has(id) })
		return isSync || id == g.LastHolder || g.Sync.Unknown
	})
	allStandbysRespond := len(missing) == 0 || slices.Equal(missing, []string{s.Name(g.LastHolder)})
	allRespond := len(f.silentMembers(g.ID, func(fsm.NodeID) bool { return true })) == 0
	var waited time.Duration // how long the current rule has matched
	if n := len(plan.Past); n > 0 {
		waited = f.st.At.Sub(plan.Past[n-1].At)
	} else if !p.Since.IsZero() {
		waited = f.st.At.Sub(p.Since)
	}
	switch {
	case f.hasNoUsableData(g):
		p.Reaction = "cannot elect a primary: every member has no data directory, or its PostgreSQL does not start"
		p.Step = restoreStep
	case g.AutoFailoverOff && g.Op == nil:
		p.Reaction = fmt.Sprintf("waits for %s and promotes no other member", s.Name(g.LastHolder))
		p.Step = NextStep{"start " + s.Name(g.LastHolder) + ", or", "matriarch failover" +
			f.st.State.Label(g.ID).Flag()}
	case plan.Class == decide.ClassNoQuorum && allStandbysRespond && waited < electionUsualTime:
		p.Reaction = "waits for the members to answer: an election is in progress"
		p.Step = NextStep{Advice: "wait: an election usually takes a few seconds"}
	case plan.Class == decide.ClassNoQuorum && len(missing) > 0:
		p.Reaction = fmt.Sprintf("waits for %s, which may have newer commits", strings.Join(missing, " or "))
		p.Step = NextStep{Advice: "start " + strings.Join(missing, " and ")}
	case plan.Class == decide.ClassNoQuorum && (!allRespond || waited < electionStuckAfter):
		p.Reaction = "waits until enough members have answered for a safe election"
		p.Step = NextStep{"if this persists", "matriarch explain" + f.st.State.Label(g.ID).Flag()}
	case plan.Class == decide.ClassNoQuorum:
		p.Reaction = "promotes no member, because each may be missing acknowledged commits"
		p.Step = NextStep{
			"if the data or WAL of every member is lost, use 'matriarch restore'; for each member's state",
			"matriarch explain" + f.st.State.Label(g.ID).Flag(),
		}
	case plan.Class == decide.ClassNoCandidate:
		p.Reaction = "has found no member that is eligible for promotion"
		p.Step = NextStep{Command: "matriarch explain" + f.st.State.Label(g.ID).Flag()}
	case plan.Class == decide.ClassAwaitingLeaseEnd:
		p.Reaction = fmt.Sprintf("waits up to %s for the lease of %s to expire", Span(g.Lease.TTL),
			s.Name(g.Lease.Holder))
	case g.Op != nil:
		p.Reaction = describeOperation(s, g)
	}
}

// restoreStep is the operator's next step if no member of a group has usable data.
var restoreStep = NextStep{
	"check PostgreSQL's log on each member; if the data or WAL is lost on all of them, restore a backup",
	"matriarch restore --help",
}

// hasNoUsableData reports whether a group has no primary, and each member reports that it has no data directory or that
// PostgreSQL fails to start. It is false if a member is silent, because that member may still have the data.
func (f *problemFinder) hasNoUsableData(g fsm.Group) bool {
	members := f.st.State.Members(g.ID)
	mayHaveData := func(n fsm.Node) bool {
		_, silent := f.st.Silence(n.ID)
		r := f.st.reportOf(n)
		return silent || r.RuleClass != decide.ClassNoData && r.RuleClass != decide.ClassDamagedData &&
			!r.Conditions.Has(fsm.StartFails)
	}
	return g.SystemID != "" && !g.HasHolder() && g.Restore == nil && len(members) > 0 &&
		!slices.ContainsFunc(members, mayHaveData)
}

// silentMembers returns the names of the group's members whose keepalives are overdue and for which isNeeded is true.
func (f *problemFinder) silentMembers(g fsm.GroupID, isNeeded func(fsm.NodeID) bool) (names []string) {
	for _, n := range f.st.State.Members(g) {
		if _, silent := f.st.Silence(n.ID); silent && isNeeded(n.ID) {
			names = append(names, n.Name)
		}
	}
	return names
}

func describeOperation(s *fsm.State, g fsm.Group) string {
	kind := g.Op.Kind
	if r := g.LastRestore; r != nil && g.Op.ID == r.OperationID() {
		kind = Restored
	}
	return fmt.Sprintf("runs a %s%s, requested by %s", kind, s.Label(g.ID).Of(), g.Op.By.String())
}

func describeFalseStandby(found fsm.FalseStandby) string {
	if found.Role == "" {
		return "an unknown client has acted as a synchronous standby"
	}
	return fmt.Sprintf("role %q from %s has acted as a synchronous standby", found.Role,
		cmp.Or(found.Address, "the Unix socket"))
}

func (f *problemFinder) checkDurability(g Group, raw fsm.Group) {
	switch k := raw.Sync.Target().K; {
	case raw.Sync.Unknown:
		p := f.addForGroup("sync-unknown", g.ID, "the synchronous standbys are unknown after 'matriarch recover'")
		p.Since = f.st.lastEvent(g.ID, fsm.EventRecovered, "").At
	case raw.Sync.Overridden:
		f.addForGroupOn(problemSyncOverridden, g.ID, g.Primary, "synchronous_standby_names on %s was changed outside "+
			"Matriarch, so its standbys may be missing commits", g.Primary)
	case g.Degraded && k > 0:
		p := f.addForGroup("degraded", g.ID, "commits wait for %s instead of %d", Pluralize(k, "standby", "standbys"),
			g.SyncCount)
		p.Step = f.degradedHint(g.ID)
	case g.Degraded:
		p := f.addForGroup("degraded", g.ID, "commits are not replicated: %s has no synchronous standby", g.Primary)
		p.Since, p.Step = f.unreplicatedSince(raw), f.degradedHint(g.ID)
	case len(g.Joint) > 0:
		f.addForGroupOn("sync-changing", g.ID, g.Primary, "the synchronous standbys are changing from %s",
			strings.Join(g.Joint, " to "))
	}
}

// degradedHint returns advice for the operator of a group with too few synchronous standbys. The advice is about the
// member in the worst state. From worst to best, the states are: down, not streaming, lagging, and being rebuilt. If
// several standbys run and all have stopped being synchronous, the advice is about what they have in common.
func (f *problemFinder) degradedHint(g fsm.GroupID) NextStep {
	var down, stuck, lagging, rebuilding NextStep
	stalled := 0
	for _, m := range f.cluster.Members {
		switch n := f.st.State.Nodes[m.ID]; {
		case m.Group != g || f.st.hasNoRaftLeader():
		case m.Role == RolePrimary && m.Silent:
			return NextStep{Advice: "start " + m.Name}
		case !m.isOutsideSyncSet(f.st.State.Groups[g]):
		case m.Delay != "" || f.st.State.EffectiveTags(n).NoSync || n.Report.Cascades:
		case m.Silent:
			down = NextStep{"on " + m.Name, "systemctl status matriarch"}
		case m.isRebuilding():
			rebuilding = m.rebuildHint()
		case m.State == fsm.StateStreaming:
			stalled++
			lagging = NextStep{
				m.Name + " is connected, but lags or hangs; if this persists, check its walreceiver process, " +
					"disk and network", "matriarch status " + m.Name,
			}
		default:
			stuck = NextStep{"if this persists", "matriarch explain " + m.Name}
			if m.State == fsm.StateRunning {
				stalled++
			}
		}
	}
	s, raw := f.st.State, f.st.State.Groups[g]
	hasLostAll := raw.Sync.Target().K == 0 && !f.unreplicatedSince(raw).IsZero() // A restored primary begins with none.
	if stalled >= 2 && hasLostAll && down == (NextStep{}) {
		return NextStep{
			"all standbys have stalled although their agents answer; if this persists, check the network of " +
				s.Name(raw.Lease.Holder) + " for packet loss and its MTU, or", "matriarch explain" + s.Label(g).Flag(),
		}
	}
	return cmp.Or(down, stuck, lagging, rebuilding, newProblem(f.st.State, "degraded", g, "").Step)
}

// unreplicatedSince returns when the present primary lost its last synchronous standby, or the zero time.
func (f *problemFinder) unreplicatedSince(g fsm.Group) time.Time {
	if h := f.st.lastEvent(g.ID, fsm.EventSyncProposed, ""); h.Epoch == g.Epoch {
		return h.At
	}
	return time.Time{}
}

// checkPolicy adds the problems that result from an operator's settings and requests, such as disabled failover,
// maintenance or a running restore.
func (f *problemFinder) checkPolicy(g Group, raw fsm.Group) {
	if g.Paused {
		p := f.addForGroup(problemPaused, g.ID, "automatic_failover is off")
		p.Since = f.st.lastEvent(g.ID, fsm.EventFailoverOff, "").At
	}
	if r := g.Restore; r != nil {
		p := f.addForGroup("restoring", g.ID, "a restore to %s is in progress, requested by %s",
			Time(r.To, cmp.Or(f.st.Zone, time.UTC)), r.By.String())
		p.Since = r.At
		if r.Final {
			p.Step = NextStep{Advice: "wait: the restore can no longer be cancelled"}
		}
	}
	switch m := g.Maintenance; {
	case m == nil:
	case f.st.At.After(m.Until):
		p := f.addAboutGroup(problemMaintenanceOverdue, g.ID,
			"is in maintenance mode (started by %s), which should have ended %s ago",
			m.By.String(), Span(f.st.At.Sub(m.Until)))
		p.Since = m.Until
	default:
		p := f.addAboutGroup(problemMaintenance, g.ID, "is in maintenance mode (started by %s), planned for another %s",
			m.By.String(), Span(m.Until.Sub(f.st.At)))
		p.Since = m.At
	}
	// During a change of primary, the former synchronous set still counts, and may include the new primary itself.
	isSettled := g.Open && !raw.Lease.Revoked && raw.Shutdown == nil
	if g.EarlyFailoverObstacle != "" && !g.Paused && g.Maintenance == nil && g.Mode != fsm.Off && isSettled {
		f.addSlowFailover(raw, g)
	}
	if g.Retired {
		p := f.addAboutGroup("retired", g.ID, "is retired: Citus no longer uses it")
		p.Since = f.st.lastEvent(g.ID, fsm.EventRetired, "").At
	}
}

func (f *problemFinder) addSlowFailover(g fsm.Group, shown Group) {
	if len(f.st.State.Members(g.ID)) < 2 {
		p := f.addAboutGroup("too-few-standbys", g.ID, "has no standby, so it cannot fail over")
		p.Reaction = "restarts the primary if it fails"
		p.Step = NextStep{"join another host to " + f.st.State.Label(g.ID).String(), "matriarch token create"}
		return
	}
	if g.Sync.Target().K == 0 { // No standby could take over, even after the lease expires.
		p := f.addAboutGroup("slow-failover", g.ID, "cannot fail over while it has no synchronous standby")
		p.Reaction = "waits for the primary to return if it fails"
		return
	}
	missing := f.silentMembers(g.ID, g.Sync.Target().Has)
	if len(missing) >= g.Sync.Target().K { // The silent standbys alone may have acknowledged a commit.
		p := f.addForGroup("slow-failover", g.ID, "a failover would wait for %s to return",
			strings.Join(missing, " or "))
		p.Reaction = "promotes no standby that may be missing commits"
		return
	}
	if shown.HasNoSuccessor {
		p := f.addForGroup("slow-failover", g.ID, "if %s failed, %s", shown.Primary, shown.FailoverForecast)
		p.Reaction = "waits for the primary to return if it fails"
		return
	}
	f.addForGroup("slow-failover", g.ID, "a failover would wait until the primary's lease expires (%s): %s",
		Span(g.Lease.TTL), shown.EarlyFailoverObstacle)
}

// A completed failover stays in the list of problems for recentChangeWindow. A group that loses its primary more than
// maxLossesPerHour times in an hour is reported as flapping.
const (
	recentChangeWindow = 10 * time.Minute
	maxLossesPerHour   = 4
)

func (f *problemFinder) checkFailovers(g Group) {
	if f.st.At.Sub(f.st.lastEvent(g.ID, fsm.EventOpened, "").At) >= time.Hour { // ChangesOf formats the whole history.
		return
	}
	var times []time.Time
	for _, c := range ChangesOf(f.st.State, g.ID) {
		if c.Kind == Unplanned && c.Done && c.From != "" && f.st.At.Sub(c.At) < time.Hour {
			times = append(times, c.At)
		}
	}
	switch n := len(times); {
	case n > maxLossesPerHour:
		f.addAboutGroup(problemPrimaryFlaps, g.ID, "lost its primary %d times in the last hour", n).Since = times[0]
	case n > 0 && g.Open && f.st.At.Sub(times[n-1]) < recentChangeWindow:
		f.addAboutGroup(problemPrimaryChanged, g.ID, "has recovered from the loss of its primary").Since = times[n-1]
	}
}

// lastEvent returns the newest history entry of a kind, or the zero value. If node is not empty, only entries about
// that node count.
func (st Status) lastEvent(g fsm.GroupID, kind fsm.EventKind, node fsm.NodeID) fsm.HistoryEntry {
	for _, h := range slices.Backward(st.State.History[g]) {
		if h.Kind == kind && (node == "" || h.Node == node) {
			return h
		}
	}
	return fsm.HistoryEntry{}
}

// Pluralize returns a number with the matching form of a noun, such as "1 host" or "2 hosts".
func Pluralize(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
