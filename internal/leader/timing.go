package leader

import (
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	maxMarks    = 24                      // steps of one change; beyond that the middle is dropped
	lostContact = 3 * time.Second         // without a log entry: what comes next may be old
	caughtUp    = time.Second             // of steady entries after that: they arrive as they are made
	fenceAhead  = 1500 * time.Millisecond // a sentinel stops its primary so long before the lease ends
)

// stopwatch times changes of primary. It runs on every node and reads only that node's monotonic clock, as entries are applied: wall clocks
// differ between hosts, and any voter may lead by the time the change ends. See ADR 74.
type stopwatch struct {
	mu      sync.Mutex
	applied []time.Time // of the last entries, oldest first
	steady  time.Time   // since when entries have come without a break
	led     time.Time   // since when this node leads; zero: it does not
	quiet   time.Time   // of the last entry from the leader before; zero: unknown
	signs   map[fsm.GroupID]signs
	laps    map[fsm.GroupID]*lap
	manual  map[fsm.GroupID]time.Time // when each group was last seen under maintenance
}

// signs are the last signs of life of a group's primary that this leader had.
type signs struct{ keepalive, probe time.Time }

// lap is one change of primary.
type lap struct {
	marks   []mark
	atLeast bool
	opened  fsm.Epoch // zero until clients write again
}

type mark struct {
	at    time.Time
	event fsm.Event
}

func (l *lap) add(at time.Time, event fsm.Event) {
	if len(l.marks) >= maxMarks {
		l.marks = slices.Delete(l.marks, maxMarks/2, maxMarks/2+1)
	}
	l.marks = append(l.marks, mark{at, event})
}

// serves reports whether a group acknowledges commits, as far as the state knows.
func serves(g fsm.Group) bool {
	return g.Opened() && !g.Lease.Revoked && !g.Op.Forward() && (g.Attached() || g.Sync.Target().K == 0)
}

// entry notes one applied log entry.
func (w *stopwatch) entry(now time.Time, prev, next *fsm.State) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := len(w.applied); n == 0 || now.Sub(w.applied[n-1]) > lostContact {
		w.steady = now
	}
	w.applied = append(w.applied[max(0, len(w.applied)-63):], now)
	if !fsm.Moved(prev, next) {
		return
	}
	if w.laps == nil {
		w.laps, w.manual = map[fsm.GroupID]*lap{}, map[fsm.GroupID]time.Time{}
	}
	for id, g := range next.Groups {
		was, l := prev.Groups[id], w.laps[id]
		if was.Maintenance != nil {
			w.manual[id] = now
		}
		switch {
		case was.Sync.Confirmed.IsZero(), serves(was) && serves(g):
			continue
		case w.led.IsZero() && now.Sub(w.steady) < caughtUp: // it replays the past
			delete(w.laps, id)
			continue
		case serves(was):
			l = &lap{}
		case l == nil || !l.opened.IsZero():
			l = &lap{atLeast: true}
		}
		w.laps[id] = l
		w.steps(now, l, prev, next, id)
	}
}

// steps adds what one entry did to a group.
func (w *stopwatch) steps(now time.Time, l *lap, prev, next *fsm.State, id fsm.GroupID) {
	was, g := prev.Groups[id], next.Groups[id]
	if g.Op.Forward() && !was.Op.Forward() {
		l.add(now, fsm.Event{Kind: fsm.EventClientsPaused, Node: g.Op.From})
	}
	for _, h := range next.History[id] {
		if h.Index <= prev.Index || !h.Kind.ChangesPrimary() {
			continue
		}
		if len(l.marks) == 0 && !l.atLeast {
			w.begin(now, l, was, h.Event)
		}
		l.add(now, h.Event)
	}
	switch {
	case was.Opened() && was.Op.Forward() && g.Op == nil && g.LastOp != nil && g.LastOp.Succeeded():
		l.add(now, fsm.Event{Kind: fsm.EventClientsResumed})
	case was.Opened() && !was.Attached() && g.Attached():
		l.add(now, fsm.Event{Kind: fsm.EventStandbysAttached})
	}
	if serves(g) {
		l.opened = g.Epoch
	}
}

// begin finds when writes stopped, given the line that ended the lease.
func (w *stopwatch) begin(now time.Time, l *lap, was fsm.Group, h fsm.Event) {
	s, leads := w.signs[was.ID], !w.led.IsZero()
	silent := h.Kind == fsm.EventExpired || h.Class == decide.ClassHolderDead
	add := func(at time.Time, kind fsm.EventKind) { l.add(at, fsm.Event{Kind: kind, Node: h.Node}) }
	newLeader := leads && (s.keepalive.IsZero() || now.Sub(w.led) < lostContact)
	switch {
	case h.Kind == fsm.EventExpired && s.probe.After(s.keepalive.Add(lostContact)): // PostgreSQL outlived its agent
		add(s.probe, fsm.EventLastProbe)
	case silent && !s.keepalive.IsZero():
		add(s.keepalive, fsm.EventLastKeepalive)
	case silent && !leads && h.Kind == fsm.EventExpired:
		add(now.Add(-was.Lease.TTL), fsm.EventLastKeepalive)
	case silent && !leads:
		add(now.Add(-h.Duration), fsm.EventLastKeepalive)
	case newLeader && w.quiet.IsZero():
		l.atLeast = true
		add(w.led, fsm.EventLeaderElected)
	case silent:
		add(w.quiet, fsm.EventLastLeaderContact)
		add(w.led, fsm.EventLeaderElected)
	case newLeader && h.Kind == fsm.EventReleased && !was.Failsafe && w.led.Sub(w.quiet) > was.Lease.TTL-fenceAhead:
		add(w.quiet.Add(was.Lease.TTL-fenceAhead), fsm.EventFenced)
		add(w.led, fsm.EventLeaderElected)
	default: // an unhealthy primary refuses writes before it is reported, and a release waits for a leader
		l.atLeast = h.Class == decide.ClassHolderUnhealthy || newLeader && h.Kind == fsm.EventReleased
	}
	first := now
	if len(l.marks) > 0 {
		first = l.marks[0].at
	}
	// The primary may have stopped unrecorded: while there was no majority, or by hand during maintenance.
	if first.Before(w.steady.Add(caughtUp)) || first.Before(w.manual[was.ID].Add(was.Lease.TTL)) {
		l.atLeast = true
	}
}

// lead begins a term. The election is the longest of the last breaks between entries: a winner first applies what its predecessor left.
func (w *stopwatch) lead(now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.led, w.quiet, w.signs = now, time.Time{}, map[fsm.GroupID]signs{}
	end, longest := now, time.Duration(0)
	for _, at := range slices.Backward(w.applied) {
		if end.Sub(at) > longest {
			w.quiet, longest = at, end.Sub(at)
		}
		if end = at; now.Sub(end) > caughtUp {
			break
		}
	}
	if since := w.quiet.Sub(w.steady); since >= 0 && since < caughtUp || len(w.applied) > 0 && w.quiet.Equal(w.applied[0]) {
		w.quiet = time.Time{} // this node has just started
	}
	for _, l := range w.laps {
		if l.opened.IsZero() {
			l.add(now, fsm.Event{Kind: fsm.EventLeaderElected})
		}
	}
}

// follow ends the term.
func (w *stopwatch) follow() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.led, w.signs = time.Time{}, nil
}

// alive notes signs of life of a group's primary.
func (w *stopwatch) alive(g fsm.GroupID, s signs) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.signs != nil {
		w.signs[g] = s
	}
}

// decided notes a rule of an election that leaves no line in the history: what the leader waited for.
func (w *stopwatch) decided(g fsm.GroupID, d Decision) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laps[g]
	if l == nil || !l.opened.IsZero() {
		return
	}
	switch d.Class {
	case decide.ClassRecruiting:
		l.add(d.At, fsm.Event{Kind: fsm.EventRecruiting, Rule: d.Rule, Detail: d.Reason})
	case decide.ClassFailoverOff, decide.ClassNoQuorum, decide.ClassNoCandidate, decide.ClassElectionDelayed:
		l.add(d.At, fsm.Event{Kind: fsm.EventElectionWaiting, Rule: d.Rule, Detail: d.Name})
	}
}

// take returns, once, the timing of a change that has ended, unless the state has it.
func (w *stopwatch) take(s *fsm.State, g fsm.GroupID) (fsm.Timed, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laps[g]
	if l == nil || l.opened.IsZero() {
		return fsm.Timed{}, false
	}
	delete(w.laps, g)
	c := fsm.Timed{Group: g, Epoch: l.opened, Timing: fsm.Timing{AtLeast: l.atLeast}}
	var ms int64
	for _, m := range l.marks {
		ms = max(ms, m.at.Sub(l.marks[0].at).Milliseconds())
		c.Timing.Steps = append(c.Timing.Steps, fsm.TimedEvent{MS: ms, Event: m.event})
	}
	known := slices.ContainsFunc(s.History[g], func(h fsm.HistoryEntry) bool { return h.Epoch == c.Epoch && h.Timing != nil })
	return c, !known
}
