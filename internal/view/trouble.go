package view

import (
	"time"

	"matriarch/fsm"
)

// Grade says how grave a trouble is. The empty grade means that there is no trouble.
type Grade string

// The grades. Down and Risk page a person, and make the cluster unhealthy.
const (
	Down Grade = "down" // clients cannot write, or cannot within seconds
	Risk Grade = "risk" // clients can write, but a safeguard is missing
	Note Grade = "note" // it can wait for the morning
)

// Sign is the character that stands for the grade where there is no colour.
func (g Grade) Sign() string { return map[Grade]string{Down: "X", Risk: "!", Note: "-"}[g] }

// Trouble is one thing that is wrong, or that an operator should know. Its sentences begin in lower case and have no full stop.
type Trouble struct {
	Code    string      `json:"code"`
	Grade   Grade       `json:"grade"`
	Group   fsm.GroupID `json:"group"`          // fsm.NoGroup: none
	Node    string      `json:"node,omitempty"` // its name
	Since   time.Time   `json:"since,omitzero"` // zero: unknown
	Text    string      `json:"text"`           // what is so; it names the group or the node
	Does    string      `json:"does"`           // what Matriarch does about it
	Next    string      `json:"next"`           // what the reader does
	Runbook string      `json:"runbook"`        // a name for 'matriarch runbook'
}
