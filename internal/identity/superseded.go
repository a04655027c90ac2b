package identity

import (
	"fmt"

	"matriarch/fsm"
)

func (d Dir) supersededFile() string { return d.path("superseded.json") }

// Superseded returns the newer incarnation that this node has learned of, or the zero value. The record has no effect
// once the node's own incarnation has reached it, which 'matriarch join' brings about.
func (d Dir) Superseded() (fsm.Superseded, error) {
	var by fsm.Superseded
	if err := readJSON(d.supersededFile(), &by); ignoreMissing(err) != nil {
		return fsm.Superseded{}, fmt.Errorf("read whether this node is superseded: %w", err)
	}
	return by, nil
}

// SaveSuperseded durably records a newer incarnation.
func (d Dir) SaveSuperseded(by fsm.Superseded) error { return writeJSON(d.supersededFile(), by) }
