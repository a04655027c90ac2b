package rebuild

import (
	"testing"

	"matriarch/pgmanager/pgformat"
)

func TestTrimmedSegmentEndsAtFork(t *testing.T) {
	history, err := pgformat.ParseHistory(2, []byte("1\t0/3000100\treason\n"))
	if err != nil {
		t.Fatal(err)
	}
	parent, child := archivedWAL{history: history, timeline: 1}, archivedWAL{history: history, timeline: 2}
	if !parent.endsAtFork(0x3000100) || parent.endsAtFork(0x30000F8) || child.endsAtFork(0x3000100) {
		t.Error("only the parent's segment, read up to the fork, ends at the fork")
	}
}
