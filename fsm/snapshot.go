package fsm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"

	"matriarch/internal/util/message"
)

// Format is the version of the layout of everything that a node stores: its state directory, its Raft log and its
// snapshots. An added field raises only Protocol.
const Format = 2

// firstReleasedFormat is the Format of release 0.1.0. Earlier builds wrote 1 or no version.
const firstReleasedFormat = 2

// CheckFormat returns an error unless this binary can read stored state of the given format. The error's message refers
// to that state as "it".
func CheckFormat(format int) error {
	switch {
	case format < firstReleasedFormat:
		return message.Errorf("it was written by an unreleased build of matriarch, whose format is not supported:" +
			"\nHINT: run 'matriarch uninstall' with that build, and then 'matriarch bootstrap --adopt' with a new " +
			"--state-dir and --config")
	case format > Format:
		return message.Errorf("it has format %d, and this binary supports format %d:"+
			"\nHINT: install a newer version of matriarch", format, Format)
	}
	return nil
}

type snapshotFile struct {
	Format    int    `json:"format"`
	MinReader int    `json:"min_reader"` // MinReader is the lowest Protocol that may read the snapshot.
	State     *State `json:"state"`
}

// WriteSnapshot writes the whole state as JSON.
func WriteSnapshot(w io.Writer, s *State) error {
	if err := json.NewEncoder(w).Encode(snapshotFile{Format, s.Cluster.ActiveProtocol, s}); err != nil {
		return fmt.Errorf("could not write the Raft snapshot: %w", err)
	}
	return nil
}

// ReadSnapshot reads a state that WriteSnapshot wrote. It returns an error if the snapshot has another format, or
// requires a newer protocol version than this binary knows.
func ReadSnapshot(r io.Reader) (*State, error) {
	f := snapshotFile{State: NewState()}
	err := json.NewDecoder(r).Decode(&f)
	if err == nil || f.Format != 0 { // Another format may be the reason why the state cannot be decoded.
		err = cmp.Or(CheckFormat(f.Format), err)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read the Raft snapshot: %w", err)
	}
	if f.MinReader > Protocol || f.State == nil {
		return nil, message.Errorf("cannot read the Raft snapshot:"+
			"\nDETAIL: it requires protocol version %d, and this binary supports version %d:"+
			"\nHINT: install a newer matriarch", f.MinReader, Protocol)
	}
	f.State.lastChange, f.State.nodeIndex = f.State.Index, &nodeIndex{}
	return f.State, nil
}
