package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"matriarch/fsm"
)

func (d Dir) supersededFile() string { return filepath.Join(string(d), "superseded.json") }

// Superseded returns the newer incarnation that this node has learned of, or the zero value. The record has no effect
// once the node's own incarnation has reached it, which 'matriarch join' brings about.
func (d Dir) Superseded() (fsm.Superseded, error) {
	var by fsm.Superseded
	if err := readJSON(d.supersededFile(), &by); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fsm.Superseded{}, fmt.Errorf("read whether this node is superseded: %w", err)
	}
	return by, nil
}

// SaveSuperseded durably records a newer incarnation.
func (d Dir) SaveSuperseded(by fsm.Superseded) error { return writeJSON(d.supersededFile(), by) }
