package view

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view/wording"
)

// These are the kinds of a Change besides the operations that an operator can request.
const (
	Unplanned    fsm.OperationKind = "unplanned"
	Restored     fsm.OperationKind = "restore"
	FirstPrimary fsm.OperationKind = "start" // The group got its first primary.
)

// Change is one change of a group's primary.
type Change struct {
	Group    fsm.GroupID       `json:"group"`
	At       time.Time         `json:"at"` // of its first history entry, by the proposer's clock
	Kind     fsm.OperationKind `json:"kind"`
	By       string            `json:"by,omitempty"`    // who requested Kind or Then
	Then     fsm.OperationKind `json:"then,omitempty"`  // failover or restore, if one ended an unplanned change
	Cause    string            `json:"cause,omitempty"` // of an unplanned one
	From     string            `json:"from,omitempty"`
	To       string            `json:"to,omitempty"` // empty: no member is elected yet
	Epoch    string            `json:"epoch,omitempty"`
	Timeline fsm.Timeline      `json:"timeline,omitempty"`
	Done     bool              `json:"done"`               // the new primary has opened
	Timed    bool              `json:"timed"`              // GapMS and the times of the steps were measured
	AtLeast  bool              `json:"at_least,omitempty"` // writes may have stopped before the first step
	GapMS    int64             `json:"gap_ms"`             // without writes: the sum of the steps
	Steps    []Step            `json:"steps"`
	Index    uint64            `json:"index"` // of its first log entry
}

// Step is one step of a Change.
type Step struct {
	MS     int64  `json:"ms"`   // MS counts from the first step.
	Kind   string `json:"kind"` // Kind is the label of the event.
	Rule   string `json:"rule,omitempty"`
	Text   string `json:"text"`
	TookMS int64  `json:"took_ms"` // until the next step
}

// Gap says for how long the group took no writes, as in "1840 ms". It is empty if that was not measured.
func (c Change) Gap() string {
	text := fmt.Sprintf("%d ms", c.GapMS)
	if c.GapMS >= 100_000 {
		text = (time.Duration(c.GapMS/1000) * time.Second).String()
	}
	switch {
	case !c.Timed:
		return ""
	case c.AtLeast:
		return "at least " + text
	}
	return text
}

// Origin returns the kind of the change, and who requested it.
func (c Change) Origin() string {
	switch {
	case c.By == "":
		return string(c.Kind)
	case c.Kind == Unplanned:
		return fmt.Sprintf("unplanned, then %s by %s", c.Then, c.By)
	}
	return string(c.Kind) + " by " + c.By
}

// Changes lists the changes of primary that the history still has, of all groups, oldest first.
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
	kind, by := Unplanned, "" // They describe the next change.
	for _, h := range s.History[g] {
		switch {
		case h.Kind == fsm.EventRestoreFinal:
			kind, by = Restored, wording.Author(h.By)
		case h.Kind == fsm.EventOperationBegun:
			if by = wording.Author(h.By); kind != Restored { // A restore ends with a failover, which promotes the copy.
				kind = h.Operation
			}
		case h.Kind == fsm.EventOperationEnded && h.Ending.Succeeded():
			if len(out) == 1 && out[0].Kind == Unplanned { // The history has dropped the beginning of the operation.
				out[0].Kind, out[0].Cause = h.Operation, ""
			}
		case h.Kind == fsm.EventOperationEnded || h.Kind == fsm.EventOperationRefused:
			kind, by = Unplanned, ""
			if len(out) > 0 {
				out[len(out)-1].markAborted(EventText(s, g, h.Event, nil))
			}
		}
		if !h.Kind.ChangesPrimary() {
			continue
		}
		if len(out) == 0 || out[len(out)-1].Done {
			out = append(out, newChange(s, g, h, kind, by))
		}
		c := &out[len(out)-1]
		c.Steps = append(c.Steps, newStep(s, g, h.Event))
		if c.To = ""; !h.Kind.EndsLease() {
			c.To, c.Epoch, c.Timeline, c.Done = s.Name(h.Node), h.Epoch.String(), h.Timeline, h.Kind == fsm.EventOpened
		}
		if c.Done {
			if c.Kind == Unplanned && (kind == fsm.Failover || kind == Restored) {
				c.Then, c.By = kind, by
			}
			c.applyTiming(s, h.Timing)
			kind, by = Unplanned, ""
		}
	}
	return out
}

// markAborted turns a switchover or a restart that failed halfway into an unplanned change.
func (c *Change) markAborted(text string) {
	if !c.Done && (c.Kind == fsm.Switchover || c.Kind == fsm.Restart) {
		c.Cause = "the " + c.Origin() + " was " + text
		c.Kind, c.By = Unplanned, ""
	}
}

func newChange(s *fsm.State, g fsm.GroupID, h fsm.HistoryEntry, kind fsm.OperationKind, by string) Change {
	c := Change{Group: g, At: h.At, Kind: kind, By: by, Index: h.Index}
	switch {
	case h.Kind.EndsLease():
		if c.From = s.Name(h.Node); kind == Unplanned {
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
	return Step{Kind: eventWording[e.Kind].label, Rule: decide.RuleForEvent(e), Text: EventText(s, g, e, nil)}
}

// applyTiming replaces the steps from the history, whose times come from several clocks, by the measured steps.
func (c *Change) applyTiming(s *fsm.State, t *fsm.Timing) {
	if t == nil {
		return
	}
	c.Timed, c.AtLeast, c.Steps = true, t.AtLeast, nil
	for i, m := range t.Steps {
		step := newStep(s, c.Group, m.Event)
		if step.MS = m.MS; i+1 < len(t.Steps) {
			step.TookMS = t.Steps[i+1].MS - m.MS
		}
		c.Steps, c.GapMS = append(c.Steps, step), c.GapMS+step.TookMS
	}
}
