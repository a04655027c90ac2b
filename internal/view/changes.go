package view

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// These are the values of Change.Kind for a change of primary that was not a requested switchover, failover or restart.
const (
	Unplanned    fsm.OperationKind = "unplanned"
	Restored     fsm.OperationKind = "restore"
	Upgraded     fsm.OperationKind = "upgrade" // The primary stopped for a major upgrade.
	FirstPrimary fsm.OperationKind = "start"   // The group got its first primary.
	SiteFailover fsm.OperationKind = "site failover"
	// CleanShutdown means that the former primary's node was stopped in an orderly way, and did not fail.
	CleanShutdown fsm.OperationKind = "shutdown"
)

// Outage is the Kind of a Change that describes an outage which a running primary has reported.
const Outage fsm.OperationKind = "outage"

// Change describes one change of a group's primary, such as a failover or a switchover, as derived from the group's
// history.
type Change struct {
	Group fsm.GroupID       `json:"group"`
	At    time.Time         `json:"at"` // the start, by the clock of the proposing node
	Kind  fsm.OperationKind `json:"kind"`
	By    string            `json:"by,omitempty"` // the user who requested it, if any
	// Then is set if an operator's failover or restore completed an unplanned change.
	Then     fsm.OperationKind `json:"then,omitempty"`
	Cause    string            `json:"cause,omitempty"` // the cause of an unplanned change
	From     string            `json:"from,omitempty"`
	To       string            `json:"to,omitempty"` // empty: no member is elected yet
	Epoch    string            `json:"epoch,omitempty"`
	Timeline fsm.Timeline      `json:"timeline,omitempty"`
	Done     bool              `json:"done"`               // The new primary accepts writes.
	Timed    bool              `json:"timed"`              // GapMS and the times of the steps were measured
	AtLeast  bool              `json:"at_least,omitempty"` // writes may have stopped before the first step
	GapMS    int64             `json:"gap_ms"`             // the write outage, which is the sum of the steps
	Steps    []Step            `json:"steps"`
	Index    uint64            `json:"index"` // the Raft log index of its first event
	// Sessions says what a switchover or restart has cost the sessions of the proxies, if anything.
	Sessions string `json:"sessions,omitempty"`
}

// Step is one event within a change of primary, such as the expiry of the lease or the promotion.
type Step struct {
	MS     int64  `json:"ms"`   // the milliseconds since the first step
	Kind   string `json:"kind"` // the label of the event, such as "promoted"
	Name   string `json:"-"`    // the event as operators see it
	Rule   string `json:"rule,omitempty"`
	Text   string `json:"text"`
	TookMS int64  `json:"took_ms"` // the milliseconds until the next step
}

// IsWait reports whether the election is waiting in this step. Text then says why.
func (s Step) IsWait() bool { return s.Kind == eventLabels[fsm.EventElectionWaiting] }

// minLowerBound is the least lower bound of an outage that is shown. Detecting a failure can take that long, so a
// smaller one may be a fraction of the truth.
const minLowerBound = 10 * time.Second

// Gap returns how long clients could not write during the change of primary, as text such as "1840 ms" or "at least
// 38 s". It returns "" if that is unknown.
func (c Change) Gap() string {
	gap := time.Duration(c.GapMS) * time.Millisecond
	switch {
	case c.AtLeast && gap >= minLowerBound:
		return "at least " + Span(gap)
	case c.AtLeast || !c.Timed:
		return ""
	case gap >= 100*time.Second:
		return fsm.FormatDuration(gap.Truncate(time.Second))
	}
	return fmt.Sprintf("%d ms", c.GapMS)
}

// IsFailover reports whether another member has replaced a primary that failed, or that an operator has failed over.
func (c Change) IsFailover() bool {
	return (c.Kind == Unplanned || c.Kind == fsm.Failover || c.Kind == SiteFailover) && c.From != c.To
}

// Origin returns a short text that names the kind of the change of primary, such as a switchover, and the user who
// requested it.
func (c Change) Origin() string {
	switch {
	case c.By == "":
		return string(c.Kind)
	case c.Kind == Unplanned:
		return fmt.Sprintf("unplanned, then %s by %s", c.Then, c.By)
	}
	return string(c.Kind) + " by " + c.By
}

// Changes returns the changes of primary of all groups, oldest first. It covers only the events that the bounded
// history still holds.
func Changes(s *fsm.State) []Change {
	out := []Change{}
	for _, id := range s.GroupIDs() {
		out = append(out, ChangesOf(s, id)...)
	}
	slices.SortStableFunc(out, func(a, b Change) int { return cmp.Compare(a.Index, b.Index) })
	return out
}

// ChangesOf lists the changes of primary of one group, oldest first.
func ChangesOf(s *fsm.State, g fsm.GroupID) (out []Change) {
	kind, by := Unplanned, ""       // These two variables describe the next change of primary.
	wasStopped := false             // Matriarch itself stopped the former primary.
	hasRebooted := false            // The former primary stopped cleanly, and was elected again.
	var stoppedNode fsm.NodeID      // the former primary, if its whole node was stopped
	var previous fsm.Event          // the last step
	var recorded []fsm.HistoryEntry // the steps of the last change
	for _, h := range s.History[g] {
		switch {
		case h.Kind == fsm.EventRestoreFinal:
			kind, by = Restored, h.By.String()
		case h.Kind == fsm.EventSiteFailover:
			kind, by = SiteFailover, h.By.String()
		case h.Kind == fsm.EventUpgrade && h.Subject == string(fsm.UpgradeStopping):
			kind, by = Upgraded, h.By.String()
		case h.Kind == fsm.EventUpgrade && h.Subject == string(fsm.UpgradeAborted):
			kind, by = Unplanned, ""
		case h.Kind == fsm.EventOperationBegun:
			by = h.By.String()
			if kind != Restored && kind != SiteFailover { // A restore and a site failover each end with a failover.
				kind = h.Operation
			}
		case h.Kind == fsm.EventOperationEnded && h.Ending.Succeeded():
			if len(out) == 1 && out[0].Kind == Unplanned { // The history has dropped the beginning of the operation.
				out[0].Kind, out[0].Cause = h.Operation, ""
			}
			if len(out) > 0 {
				out[len(out)-1].Sessions = h.Reason.String()
			}
		case h.Kind == fsm.EventOperationEnded || h.Kind == fsm.EventOperationRefused:
			kind, by = Unplanned, ""
			if len(out) > 0 {
				out[len(out)-1].markAborted(EndingText(h.Ending))
			}
		}
		if !h.Kind.ChangesPrimary() {
			continue
		}
		if len(out) == 0 || out[len(out)-1].Done {
			out = append(out, newChange(s, g, h, kind, by))
			wasStopped = h.Kind == fsm.EventReleased && isOrderlyStop(h.Reason)
			stoppedNode, recorded = "", nil
			if h.Reason.Has(fsm.ReasonNodeStopping) {
				stoppedNode = h.Node
			}
		}
		c := &out[len(out)-1]
		if h.Kind == fsm.EventGranted {
			isLastPrimary := h.Reason.Has(fsm.ReasonLastPrimary) || h.Node == stoppedNode
			hasLeftLease := previous.Kind == fsm.EventExpired || previous.Reason.Has(fsm.ReasonHolderRebooted)
			hasRebooted = isLastPrimary && (wasStopped || hasLeftLease)
		}
		previous, recorded = h.Event, append(recorded, h)
		c.addStep(s, g, h)
		if c.Done {
			if c.Kind == Unplanned && (kind == fsm.Failover || kind == Restored || kind == SiteFailover) {
				c.Then, c.By = kind, by
			} else if c.Kind == Unplanned && (hasRebooted || wasStopped && h.Cause == fsm.CauseHasAllWAL) {
				c.Kind, c.Cause = CleanShutdown, ""
			}
			c.applyTiming(s, recorded)
			kind, by = Unplanned, ""
		}
	}
	return out
}

// addStep appends an event to the change, and records the new primary that the event names.
func (c *Change) addStep(s *fsm.State, g fsm.GroupID, e fsm.HistoryEntry) {
	c.Steps = append(c.Steps, newStep(s, g, e.Event))
	c.To = ""
	if !e.Kind.EndsLease() {
		c.To = s.Name(e.Node)
		c.Epoch = e.Epoch.String()
		c.Timeline = e.Timeline
		c.Done = e.Kind == fsm.EventOpened
	}
}

// OutagesOf lists the outages that the running primaries of one group have reported, oldest first. Unless its primary
// has measured it, an outage began before its At, and its length is a lower bound.
func OutagesOf(s *fsm.State, g fsm.GroupID) (out []Change) {
	for _, h := range s.History[g] {
		switch {
		case h.Kind == fsm.EventOutageBegun:
			out = append(out, Change{
				Group: g, At: h.At.Add(-h.Duration), Kind: Outage, Cause: EventText(s, g, h.Event, nil),
				To: s.Name(h.Node), Epoch: h.Epoch.String(), Timed: h.IsMeasured, AtLeast: !h.IsMeasured,
				Index: h.Index,
			})
		case h.Kind == fsm.EventOutageEnded && len(out) > 0:
			out[len(out)-1].Done = true
			out[len(out)-1].GapMS = h.Duration.Milliseconds()
		}
	}
	return out
}

// isOrderlyStop reports whether a primary released its lease because Matriarch was asked to stop the server,
// or found it shut down cleanly. The argument r is the recorded reason for the release. A crash is not orderly.
func isOrderlyStop(r fsm.Reason) bool {
	return r.Has(fsm.ReasonNodeStopping, fsm.ReasonShutDown, fsm.ReasonStoppedCleanly)
}

// markAborted reclassifies an unfinished switchover or restart as an unplanned change of primary, because the operation
// was aborted halfway. The argument text says how the operation ended, and becomes part of the change's cause.
func (c *Change) markAborted(text string) {
	if !c.Done && (c.Kind == fsm.Switchover || c.Kind == fsm.Restart) {
		c.Cause = "the " + c.Origin() + " was aborted: " + text
		c.Kind, c.By = Unplanned, ""
	}
}

func newChange(s *fsm.State, g fsm.GroupID, h fsm.HistoryEntry, kind fsm.OperationKind, by string) Change {
	c := Change{Group: g, At: h.At, Kind: kind, By: by, Index: h.Index}
	switch {
	case h.Kind.EndsLease():
		c.From = s.Name(h.Node)
		if kind == Unplanned {
			c.Cause = EventText(s, g, h.Event, nil)
		}
	case h.Epoch.N <= 1:
		c.Kind = FirstPrimary
	default:
		for _, gr := range s.Groups[g].Grants {
			if gr.Epoch.Less(h.Epoch) {
				c.From = s.Name(gr.Holder)
			}
		}
	}
	return c
}

func newStep(s *fsm.State, g fsm.GroupID, e fsm.Event) Step {
	return Step{
		Kind: eventLabels[e.Kind], Name: eventName(e.Kind), Rule: decide.RuleForEvent(e), Text: EventText(s, g, e, nil),
	}
}

// applyTiming gives the steps of a completed change their times. The argument recorded has the change's entries in the
// history. Their times come from the clocks of several hosts, so they are used only for what no Raft leader has
// measured.
func (c *Change) applyTiming(s *fsm.State, recorded []fsm.HistoryEntry) {
	var steps []fsm.TimedEvent
	if t := recorded[len(recorded)-1].Timing; t != nil {
		steps = t.Steps
		c.Timed, c.AtLeast = true, t.AtLeast
		if t.LostMajority && c.Cause != "" {
			c.Cause = "the Raft majority was lost; " + c.Cause
		}
	}
	if (c.AtLeast || !c.Timed) && recorded[0].Kind.EndsLease() {
		steps = prependUnmeasuredSteps(steps, recorded)
		c.AtLeast = c.Timed || steps[len(steps)-1].MS-steps[0].MS >= minLowerBound.Milliseconds()
	}
	if !c.Timed && !c.AtLeast {
		return
	}
	if c.AtLeast && steps[len(steps)-1].MS-steps[0].MS < minLowerBound.Milliseconds() {
		c.Timed = false // The times of the steps would add up to the small number that Gap withholds.
		return
	}
	c.Steps = nil
	for i, m := range steps {
		step := newStep(s, c.Group, m.Event)
		step.MS = m.MS - steps[0].MS
		if i+1 < len(steps) {
			step.TookMS = steps[i+1].MS - m.MS
		}
		c.Steps, c.GapMS = append(c.Steps, step), c.GapMS+step.TookMS
	}
}

// prependUnmeasuredSteps completes the measurement of a Raft leader that has not seen the beginning of a change. It
// adds the recorded steps that precede the measured ones, and gives them negative times.
func prependUnmeasuredSteps(measured []fsm.TimedEvent, recorded []fsm.HistoryEntry) []fsm.TimedEvent {
	seen := slices.DeleteFunc(slices.Clone(measured), func(m fsm.TimedEvent) bool { return !m.Kind.ChangesPrimary() })
	if len(seen) >= len(recorded) {
		return measured
	}
	missed, opened := recorded[:len(recorded)-len(seen)], recorded[len(recorded)-1]
	var openedMS int64
	if len(seen) > 0 {
		openedMS = seen[len(seen)-1].MS
	}
	steps := slices.Clone(measured)
	for _, h := range slices.Backward(missed) {
		ms := openedMS - opened.At.Sub(h.At).Milliseconds()
		if len(steps) > 0 {
			ms = min(ms, steps[0].MS)
		}
		steps = slices.Insert(steps, 0, fsm.TimedEvent{MS: ms, Event: h.Event})
	}
	if first := missed[0]; first.Class == decide.ClassHolderDead {
		lastKeepalive := fsm.TimedEvent{
			MS: steps[0].MS - first.Duration.Milliseconds(), Kind: fsm.EventLastKeepalive, Node: first.Node,
		}
		steps = slices.Insert(steps, 0, lastKeepalive)
	}
	return steps
}
