package rebuild

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/pgformat"
)

func TestTrimmedSegmentEndsAtFork(t *testing.T) {
	history, err := pgformat.ParseHistory(2, []byte("1\t0/3000100\treason\n"))
	require.NoError(t, err)
	parent, child := archivedWAL{history: history, timeline: 1}, archivedWAL{history: history, timeline: 2}
	require.True(t, parent.endsAtFork(0x3000100), "only the parent's segment, read up to the fork, ends at the fork")
	require.False(t, parent.endsAtFork(0x30000F8))
	require.False(t, child.endsAtFork(0x3000100))
}
