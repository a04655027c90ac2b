package fsm

import (
	"slices"
	"time"
)

func init() { register(sanitizeText, Timed{}) }

// History is one line of a group's past.
type History struct {
	Index    uint64    `json:"index"`
	At       time.Time `json:"at"`
	Kind     string    `json:"kind"`
	Node     NodeID    `json:"node,omitempty"`
	Epoch    Epoch     `json:"epoch"`
	Timeline Timeline  `json:"timeline,omitempty"`
	LSN      LSN       `json:"lsn,omitempty"`
	Text     string    `json:"text"`

	Rule   string        `json:"rule,omitempty"`   // of revoked: as in Revoke
	Silent time.Duration `json:"silent,omitempty"` // of revoked: as in Revoke
	Timing *Timing       `json:"timing,omitempty"` // of opened
}

// Timing is how long each step of a change of primary took, by the monotonic clock of one node. No decision rests on it.
type Timing struct {
	Steps   []Moment `json:"steps"`              // writes stop at the first and resume at the last
	AtLeast bool     `json:"at_least,omitempty"` // writes may have stopped before the first step
}

// Moment is one step of a Timing.
type Moment struct {
	MS   int64  `json:"ms"` // since the first step
	Kind string `json:"kind"`
	Rule string `json:"rule,omitempty"`
	Text string `json:"text"`
}

// Timed attaches a timing to the line of history that says that an epoch opened.
type Timed struct {
	Group  GroupID `json:"group"`
	Epoch  Epoch   `json:"epoch"`
	Timing Timing  `json:"timing"`
}

// Kind implements Command.
func (Timed) Kind() string { return "timed" }

// apply keeps the first timing: a later leader knows less.
func (c Timed) apply(e transition) Result {
	past := slices.Clone(e.History[c.Group])
	for i, h := range past {
		if h.Kind == "opened" && h.Epoch == c.Epoch && h.Timing == nil && len(c.Timing.Steps) > 0 {
			past[i].Timing = &c.Timing
			e.History[c.Group] = past
		}
	}
	return done
}
