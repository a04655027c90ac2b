package view

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/leader"
)

// The kinds of a Change besides fsm.Switchover, fsm.Failover and fsm.Restart, which somebody asked for.
const (
	Unplanned = "unplanned"
	Restored  = "restore"
	First     = "start" // the group's first primary
)

// Change is one change of a group's primary.
type Change struct {
	Group    fsm.GroupID  `json:"group"`
	At       time.Time    `json:"at"` // of its first line in the history, by the proposer's clock
	Kind     string       `json:"kind"`
	By       string       `json:"by,omitempty"`    // who asked for it or, if it is unplanned, for what ended it
	Then     string       `json:"then,omitempty"`  // failover or restore, if one ended an unplanned change
	Cause    string       `json:"cause,omitempty"` // of an unplanned one
	From     string       `json:"from,omitempty"`
	To       string       `json:"to,omitempty"` // empty: no member is elected yet
	Epoch    string       `json:"epoch,omitempty"`
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	Done     bool         `json:"done"`               // the new primary has opened
	Timed    bool         `json:"timed"`              // GapMS and the times of the steps were measured
	AtLeast  bool         `json:"at_least,omitempty"` // writes may have stopped before the first step
	GapMS    int64        `json:"gap_ms"`             // without writes: the sum of the steps
	Steps    []Step       `json:"steps"`
	Index    uint64       `json:"index"` // of its first log entry
}

// Step is one step of a Change.
type Step struct {
	fsm.Moment
	TookMS int64 `json:"took_ms"` // until the next step
}

// Gap says for how long the group took no writes: "1840 ms"; empty if that was not measured.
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

// Origin is the kind of the change, with who asked for it.
func (c Change) Origin() string {
	switch {
	case c.By == "":
		return c.Kind
	case c.Kind == Unplanned:
		return "unplanned, then " + c.Then + " by " + c.By
	}
	return c.Kind + " by " + c.By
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

// EventName is the kind of a line of history for readers. JSON keeps the kind itself.
func EventName(kind string) string {
	switch kind {
	case "sick":
		return "unhealthy"
	case "well":
		return "healthy"
	}
	return kind
}

// Package fsm must keep these texts: snapshots and nodes of other versions have them.
var (
	operationBegun   = regexp.MustCompile(`^(failover|switchover|restart)(?: to \S+)? asked for by (.*)$`)
	operationGivenUp = regexp.MustCompile(`^given up: `)
	operationDone    = map[string]*regexp.Regexp{fsm.Switchover: regexp.MustCompile(`^switched over group `), fsm.Restart: regexp.MustCompile(`^restarted \S+, primary of group `)}
)

// ChangesOf lists those of one group.
func ChangesOf(s *fsm.State, g fsm.GroupID) (out []Change) {
	kind, by := Unplanned, ""
	for _, h := range s.History[g] {
		kind, by = requested(h, kind, by)
		if len(out) > 0 {
			out[len(out)-1].giveUp(h)
		}
		if len(out) == 1 {
			out[0].planned(h)
		}
		rule, step := leader.StepRule(h)
		if !step {
			continue
		}
		if len(out) == 0 || out[len(out)-1].Done {
			out = append(out, newChange(s, g, h, kind, by))
		}
		c := &out[len(out)-1]
		c.Steps = append(c.Steps, Step{Moment: fsm.Moment{Kind: h.Kind, Rule: rule, Text: h.Text}})
		switch h.Kind {
		case "granted", "promoted", "opened":
			c.To, c.Epoch, c.Timeline, c.Done = s.Name(h.Node), h.Epoch.String(), h.Timeline, h.Kind == "opened"
		default:
			c.To = ""
		}
		if c.Done {
			switch {
			case c.Kind == Unplanned && (kind == fsm.Failover || kind == Restored):
				c.Then, c.By = kind, by
			case c.Kind == Restored: // the history names the person after the primary has stopped
				c.By = by
			}
			c.time(h.Timing)
			kind, by = Unplanned, ""
		}
	}
	return out
}

// giveUp makes a switchover or a restart unplanned if this line says that it failed halfway.
func (c *Change) giveUp(h fsm.History) {
	if !c.Done && (c.Kind == fsm.Switchover || c.Kind == fsm.Restart) && h.Kind == "operation" && operationGivenUp.MatchString(h.Text) {
		c.Cause = "the " + c.Origin() + " was " + h.Text
		c.Kind, c.By = Unplanned, ""
	}
}

// planned knows a switchover or a restart by its last line: the history may have dropped the first.
func (c *Change) planned(h fsm.History) {
	for kind, done := range operationDone {
		if c.Kind == Unplanned && h.Kind == "operation" && done.MatchString(h.Text) {
			c.Kind, c.Cause = kind, ""
		}
	}
}

// requested is the kind of the next change and who asked for it, after one more line of history.
func requested(h fsm.History, kind, by string) (string, string) {
	switch m := operationBegun.FindStringSubmatch(h.Text); {
	case h.Kind == "restore" && h.Text == fsm.RestoreFinal:
		return Restored, ""
	case h.Kind == "operation" && m != nil && kind == Restored: // a failover promotes the copy
		return Restored, m[2]
	case h.Kind == "operation" && m != nil:
		return m[1], m[2]
	case h.Kind == "operation" && operationGivenUp.MatchString(h.Text):
		return Unplanned, ""
	}
	return kind, by
}

func newChange(s *fsm.State, g fsm.GroupID, h fsm.History, kind, by string) Change {
	c := Change{Group: g, At: h.At, Kind: kind, By: by, Index: h.Index}
	switch {
	case h.Kind == "revoked" || h.Kind == "expired" || h.Kind == "released":
		if c.From = s.Name(h.Node); kind == Unplanned {
			c.Cause = h.Text
		}
	case h.Epoch.N <= 1:
		c.Kind = First
	default:
		for _, gr := range s.Groups[g].Grants {
			if gr.Epoch.Less(h.Epoch) {
				c.From = s.Name(gr.Holder)
			}
		}
	}
	return c
}

// time puts the measured steps in the place of the history's, whose times are those of several clocks.
func (c *Change) time(t *fsm.Timing) {
	if t == nil {
		return
	}
	c.Timed, c.AtLeast, c.Steps = true, t.AtLeast, nil
	for i, m := range t.Steps {
		step := Step{Moment: m}
		if i+1 < len(t.Steps) {
			step.TookMS = t.Steps[i+1].MS - m.MS
		}
		c.Steps, c.GapMS = append(c.Steps, step), c.GapMS+step.TookMS
	}
}
