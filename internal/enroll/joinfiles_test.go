package enroll

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/local/statedir"
)

// TestOldRaftLogIsRenamed checks that a node does not rejoin a recovered cluster with its old Raft log. Such nodes
// could elect each other and overwrite the recovered state.
func TestOldRaftLogIsRenamed(t *testing.T) {
	dir := statedir.Dir(t.TempDir())
	raft := filepath.Join(string(dir), "raft")
	write := func() {
		require.NoError(t, os.MkdirAll(raft, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(raft, "raft.db"), []byte("log"), 0o600))
	}
	listRenamed := func() []string {
		found, err := filepath.Glob(raft + "/incarnation-*/raft.db")
		require.NoError(t, err)
		return found
	}
	write()
	err := setOldRaftLogAside(dir, raft, 1)
	require.NoError(t, err, "a host that belongs to no cluster")
	require.Empty(t, listRenamed())
	require.NoError(t, dir.Save(statedir.Identity{ClusterID: "c", Incarnation: 1, NodeID: "n", Name: "a"}))
	err = setOldRaftLogAside(dir, raft, 1)
	require.NoError(t, err, "a repeated join")
	require.Empty(t, listRenamed(), "a repeated join")
	err = setOldRaftLogAside(dir, raft, 2)
	require.NoError(t, err, "a join into incarnation 2")
	require.Len(t, listRenamed(), 1, "a join into incarnation 2")
	if _, err := os.Stat(raft + "/raft.db"); !os.IsNotExist(err) {
		t.Errorf("the old log is still in place: %v", err)
	}
	err = setOldRaftLogAside(dir, raft, 2)
	require.NoError(t, err, "the same join again")
	require.Len(t, listRenamed(), 1, "the same join again")
}

func TestRefusedJoinDiscardsOnlyItsOwnPendingFile(t *testing.T) {
	root := t.TempDir()
	dir := statedir.Dir(filepath.Join(root, "a", "state"))
	attempt := func() (pendingJoin, func()) {
		pending, err := loadPendingJoin(dir)
		require.NoError(t, err)
		discard, err := pending.save(dir)
		require.NoError(t, err)
		return pending, discard
	}
	_, discard := attempt()
	discard()
	if left, _ := os.ReadDir(root); len(left) > 0 {
		t.Errorf("a refused join left %v", left)
	}
	unanswered, _ := attempt()
	_, discard = attempt()
	discard()
	if next, _ := attempt(); next.NodeID != unanswered.NodeID {
		t.Error("a refusal discarded the node ID of an earlier attempt, whose outcome is unknown")
	}
}
