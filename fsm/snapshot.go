package fsm

import (
	"encoding/json"
	"fmt"
	"io"
)

// snapshotFormat is the version of the snapshot's layout.
const snapshotFormat = 1

type snapshotFile struct {
	Format    int    `json:"format"`
	MinReader int    `json:"min_reader"` // MinReader is the lowest Protocol that may read the snapshot.
	State     *State `json:"state"`
}

// WriteSnapshot writes the whole state as JSON.
func WriteSnapshot(w io.Writer, s *State) error {
	if err := json.NewEncoder(w).Encode(snapshotFile{snapshotFormat, s.Cluster.ActiveProtocol, s}); err != nil {
		return fmt.Errorf("could not write the Raft snapshot: %w", err)
	}
	return nil
}

// ReadSnapshot reads a state that WriteSnapshot wrote. It returns an error if the snapshot requires a newer protocol
// version than this binary knows.
func ReadSnapshot(r io.Reader) (*State, error) {
	f := snapshotFile{State: NewState()}
	if err := json.NewDecoder(r).Decode(&f); err != nil {
		return nil, fmt.Errorf("could not read the Raft snapshot: %w", err)
	}
	if f.MinReader > Protocol || f.State == nil {
		return nil, fmt.Errorf("cannot read the Raft snapshot: it requires protocol version %d, and this binary "+
			"supports version %d: install a newer matriarch", f.MinReader, Protocol)
	}
	f.State.lastChange, f.State.nodeIndex = f.State.Index, &nodeIndex{}
	return f.State, nil
}
