package leader

import (
	"slices"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	// maxSteps limits the events that are recorded for one change of primary. Beyond the limit, an event in the middle
	// is dropped.
	maxSteps = 24
	// maxEntryGap is the longest normal time between two Raft entries or renewals, with an allowance for one Raft
	// election. After a longer gap, this node may be replaying old entries.
	maxEntryGap = lease.MaxRenewalInterval + 2500*time.Millisecond
	// sameIncidentWithin is the time within which two failures are assumed to have the same cause.
	sameIncidentWithin = 3 * time.Second
	// catchUpTime is how long after a gap between Raft entries this node is assumed to apply entries as they are
	// committed.
	catchUpTime = time.Second
	fenceMargin = 1500 * time.Millisecond // A sentinel stops its primary fenceMargin before the lease ends.
)

// stopwatch measures how long each change of primary takes. It runs on every node, because any voter may be the Raft
// leader by the time the change ends. It reads only the local monotonic clock, because wall clocks differ between
// hosts. See design/interfaces.md#problems-and-timings.
type stopwatch struct {
	mu           sync.Mutex
	applied      []time.Time // applied holds the times of the last Raft entries and renewals, oldest first.
	renewalAt    time.Time   // renewalAt is when the Raft leader is next due to renew the leases.
	steadySince  time.Time   // steadySince is the end of the last gap longer than maxEntryGap.
	leadingSince time.Time   // leadingSince is zero on a follower.
	// previousLeaderContact is when the previous leader was last known to work, or zero if that is unknown.
	previousLeaderContact time.Time
	previousLeaderEntry   time.Time // its last entry or renewal
	signsOfLife           map[fsm.GroupID]signsOfLife
	changes               map[fsm.GroupID]*primaryChange
	// lastMaintenance says when each group was last seen under maintenance.
	lastMaintenance map[fsm.GroupID]time.Time
}

// signsOfLife holds the times of a primary's last keepalive and of its last successful probe.
type signsOfLife struct{ keepalive, probe time.Time }

// primaryChange collects the timed events of one failover, switchover or restart of a primary.
type primaryChange struct {
	steps        []step
	isLowerBound bool
	lostMajority bool
	openedEpoch  fsm.Epoch // openedEpoch is zero until clients can write again.
}

type step struct {
	at    time.Time
	event fsm.Event
}

func (change *primaryChange) add(at time.Time, event fsm.Event) {
	if len(change.steps) >= maxSteps {
		change.steps = slices.Delete(change.steps, maxSteps/2, maxSteps/2+1)
	}
	change.steps = append(change.steps, step{at, event})
}

// findEndOfPause returns when the clients of a finished operation were resumed. It prefers the operation's own
// measurement, which its result shows. That is too short if the pause has ended early, or the Raft leader has changed.
func (change *primaryChange) findEndOfPause(now time.Time, op fsm.Operation) time.Time {
	if len(change.steps) == 0 || change.steps[0].event.Kind != fsm.EventClientsPaused {
		return now
	}
	end := change.steps[0].at.Add(time.Duration(op.PausedMS) * time.Millisecond)
	if end.Before(change.steps[len(change.steps)-1].at) {
		return now
	}
	return end
}

// acknowledgesCommits reports whether clients can commit on the group's primary, according to the replicated state.
func acknowledgesCommits(g fsm.Group) bool {
	return g.IsOpen() && !g.Lease.Revoked && !g.Op.IsIrreversible() && (g.IsSyncEstablished() || g.Sync.Target().K == 0)
}

// StateConfirmed must be called when the answer to a keepalive shows that this node is current. It never blocks.
func (l *Leader) StateConfirmed(answer lease.KeepaliveAnswer) {
	l.stopwatch.onConfirmed(time.Now(), answer.RenewIn)
}

// onConfirmed records a renewal of the leases if one was due. An idle cluster appends no entry for it.
func (w *stopwatch) onConfirmed(now time.Time, renewIn time.Duration) {
	const jitter = 200 * time.Millisecond
	w.mu.Lock()
	defer w.mu.Unlock()
	if !now.Before(w.renewalAt) {
		w.recordContact(now)
	}
	w.renewalAt = now.Add(renewIn - jitter)
}

// recordContact notes that this node follows a working Raft leader. The caller holds w.mu.
func (w *stopwatch) recordContact(now time.Time) {
	if n := len(w.applied); n == 0 || now.Sub(w.applied[n-1]) > maxEntryGap {
		w.steadySince = now
	}
	w.applied = append(w.applied[max(0, len(w.applied)-63):], now)
}

// onApplied records the time of each step in a change of primary that one Raft entry has caused.
func (w *stopwatch) onApplied(now time.Time, prev, next *fsm.State) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.recordContact(now)
	if !fsm.StateChanged(prev, next) {
		return
	}
	if w.changes == nil {
		w.changes, w.lastMaintenance = map[fsm.GroupID]*primaryChange{}, map[fsm.GroupID]time.Time{}
	}
	for id, g := range next.Groups {
		was, change := prev.Groups[id], w.changes[id]
		if was.Maintenance != nil {
			w.lastMaintenance[id] = now
		}
		switch {
		case was.Sync.Confirmed.IsZero(), acknowledgesCommits(was) && acknowledgesCommits(g):
			continue
		case w.leadingSince.IsZero() && now.Sub(w.steadySince) < catchUpTime: // This node is replaying old entries.
			delete(w.changes, id)
			continue
		case acknowledgesCommits(was):
			change = &primaryChange{}
		case change == nil || !change.openedEpoch.IsZero():
			change = &primaryChange{isLowerBound: true}
		}
		w.changes[id] = change
		w.addSteps(now, change, prev, next, id)
	}
}

// addSteps appends to change the events that one Raft entry has caused in the group id.
func (w *stopwatch) addSteps(now time.Time, change *primaryChange, prev, next *fsm.State, id fsm.GroupID) {
	was, g := prev.Groups[id], next.Groups[id]
	if g.Op.IsIrreversible() && !was.Op.IsIrreversible() {
		change.add(now, fsm.Event{Kind: fsm.EventClientsPaused, Node: g.Op.From})
	}
	for _, h := range next.History[id] {
		if h.Index <= prev.Index || !h.Kind.ChangesPrimary() {
			continue
		}
		if len(change.steps) == 0 && !change.isLowerBound {
			w.addFirstSteps(now, change, was, h.Event)
		}
		change.add(now, h.Event)
	}
	switch {
	case was.IsOpen() && was.Op.IsIrreversible() && g.Op == nil && g.LastOp != nil && g.LastOp.Succeeded():
		change.add(change.findEndOfPause(now, *g.LastOp), fsm.Event{Kind: fsm.EventClientsResumed})
	case was.IsOpen() && !was.IsSyncEstablished() && g.IsSyncEstablished():
		change.add(now, fsm.Event{Kind: fsm.EventStandbysAttached})
	}
	if acknowledgesCommits(g) {
		change.openedEpoch = g.Epoch
	}
}

// addFirstSteps starts the record of a change of primary. It estimates when the old primary stopped accepting writes,
// and adds the events since that time. The argument h is the event that ended the lease.
func (w *stopwatch) addFirstSteps(now time.Time, change *primaryChange, was fsm.Group, h fsm.Event) {
	s, leads := w.signsOfLife[was.ID], !w.leadingSince.IsZero()
	silent := h.Kind == fsm.EventExpired || h.Class == decide.ClassHolderDead
	add := func(at time.Time, kind fsm.EventKind) { change.add(at, fsm.Event{Kind: kind, Node: h.Node}) }
	newLeader := leads && (s.keepalive.IsZero() || now.Sub(w.leadingSince) < sameIncidentWithin)
	change.lostMajority = newLeader && w.followsLostMajority(was)
	switch {
	case h.Kind == fsm.EventExpired && s.probe.After(s.keepalive.Add(sameIncidentWithin)):
		add(s.probe, fsm.EventLastProbe) // PostgreSQL outlived its agent.
	case silent && !s.keepalive.IsZero():
		add(s.keepalive, fsm.EventLastKeepalive)
	case silent && !leads && h.Kind == fsm.EventExpired:
		add(now.Add(-was.Lease.TTL), fsm.EventLastKeepalive)
	case silent && !leads:
		add(now.Add(-h.Duration), fsm.EventLastKeepalive)
	case newLeader && w.previousLeaderContact.IsZero():
		change.isLowerBound = true
		add(w.leadingSince, fsm.EventLeaderElected)
	case silent, newLeader && h.Reason.Has(fsm.ReasonHolderRebooted, fsm.ReasonStandbysStopped):
		add(w.previousLeaderContact, fsm.EventLastLeaderContact)
		add(w.leadingSince, fsm.EventLeaderElected)
	case newLeader && h.Kind == fsm.EventReleased && !was.Failsafe &&
		w.leadingSince.Sub(w.previousLeaderEntry) > was.Lease.TTL-fenceMargin:
		add(w.previousLeaderEntry.Add(was.Lease.TTL-fenceMargin), fsm.EventFenced)
		add(w.leadingSince, fsm.EventLeaderElected)
	default: // An unhealthy primary refuses writes before it reports the fault, and a release waits for a Raft leader.
		change.isLowerBound = h.Class == decide.ClassHolderUnhealthy || newLeader && h.Kind == fsm.EventReleased ||
			h.Class == decide.ClassHolderCutOff || h.Reason.Has(fsm.ReasonHolderRebooted)
	}
	first := now
	if len(change.steps) > 0 {
		first = change.steps[0].at
	}
	// The primary may have stopped without a record: while Raft had no majority, or by hand during maintenance.
	if first.Before(w.steadySince.Add(catchUpTime)) || first.Before(w.lastMaintenance[was.ID].Add(was.Lease.TTL)) {
		change.isLowerBound = true
	}
}

// followsLostMajority reports whether this node's term has ended a time without a Raft majority. Either the node has
// known no leader since its start, or it has had none for longer than an election takes.
func (w *stopwatch) followsLostMajority(g fsm.Group) bool {
	if w.previousLeaderContact.IsZero() {
		return !g.ColdStartAt.IsZero()
	}
	return w.leadingSince.Sub(w.previousLeaderContact) > maxEntryGap+sameIncidentWithin
}

// onTermBegin records that this node has become the Raft leader, and estimates when the previous leader failed. The
// estimate is the start of the longest recent pause between applied Raft entries. The most recent pause would be wrong,
// because a new leader first applies the entries that its predecessor left. The time of the last Raft message,
// lastMessageAt, is more precise if it is shortly after that start. A later message was probably from a candidate.
func (w *stopwatch) onTermBegin(now, lastMessageAt time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadingSince = now
	w.previousLeaderContact = time.Time{}
	w.signsOfLife = map[fsm.GroupID]signsOfLife{}
	end, longest := now, time.Duration(0)
	for _, at := range slices.Backward(w.applied) {
		if end.Sub(at) > longest {
			w.previousLeaderContact, longest = at, end.Sub(at)
		}
		end = at
		if now.Sub(end) > catchUpTime {
			break
		}
	}
	w.previousLeaderEntry = w.previousLeaderContact
	since := w.previousLeaderContact.Sub(w.steadySince)
	if since >= 0 && since < catchUpTime || len(w.applied) > 0 && w.previousLeaderContact.Equal(w.applied[0]) {
		w.previousLeaderContact = time.Time{} // This node has just started.
	} else if after := lastMessageAt.Sub(w.previousLeaderEntry); after > 0 && after < sameIncidentWithin {
		w.previousLeaderContact = lastMessageAt
	}
	for _, change := range w.changes {
		if change.openedEpoch.IsZero() {
			change.add(now, fsm.Event{Kind: fsm.EventLeaderElected})
		}
	}
}

func (w *stopwatch) onTermEnd() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadingSince, w.signsOfLife = time.Time{}, nil
}

// setSignsOfLife records when a group's primary was last known to be alive. It must be called between onTermBegin and
// onTermEnd.
func (w *stopwatch) setSignsOfLife(g fsm.GroupID, s signsOfLife) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.signsOfLife[g] = s
}

// onDecision records why the election of a primary is waiting. The group's history has no entries for such waits.
func (w *stopwatch) onDecision(g fsm.GroupID, at time.Time, d decide.ClusterPlan) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change := w.changes[g]
	if change == nil || !change.openedEpoch.IsZero() {
		return
	}
	switch d.Class {
	case decide.ClassRecruiting:
		action, _ := d.Action.(decide.RecruitAll)
		change.add(at, fsm.Event{Kind: fsm.EventRecruiting, Rule: d.Rule, Reason: action.Reason})
	case decide.ClassFailoverOff, decide.ClassNoQuorum, decide.ClassNoCandidate, decide.ClassElectionDelayed:
		change.add(at, fsm.Event{Kind: fsm.EventElectionWaiting, Rule: d.Rule})
	}
}

// takeTiming removes the group's finished change of primary, and returns the Raft command that records its timing. It
// returns false if no change has finished, or if the group's history already has the timing.
func (w *stopwatch) takeTiming(s *fsm.State, g fsm.GroupID) (fsm.RecordTiming, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change := w.changes[g]
	if change == nil || change.openedEpoch.IsZero() {
		return fsm.RecordTiming{}, false
	}
	delete(w.changes, g)
	c := fsm.RecordTiming{Group: g, Epoch: change.openedEpoch, Timing: fsm.Timing{AtLeast: change.isLowerBound}}
	c.Timing.LostMajority = change.lostMajority
	var ms int64
	for _, m := range change.steps {
		ms = max(ms, m.at.Sub(change.steps[0].at).Milliseconds())
		c.Timing.Steps = append(c.Timing.Steps, fsm.TimedEvent{MS: ms, Event: m.event})
	}
	known := slices.ContainsFunc(s.History[g], func(h fsm.HistoryEntry) bool {
		return h.Epoch == c.Epoch && h.Timing != nil
	})
	return fsm.WithoutNewerFields(c, s.Cluster.ActiveProtocol), !known
}
