package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/test/harness/clitest"
	"matriarch/transport"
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

func TestJoinAsArbiterRefusesServerFlags(t *testing.T) {
	for _, flag := range serverOnlyFlags {
		got := clitest.Invoke(t, clitest.NewFake(), "", "join", "10.0.0.1:7400", "--token", "x", "--arbiter",
			"--"+flag+"=1")
		if got.Code != 2 || !strings.Contains(got.Err, "--"+flag+" cannot be used with --arbiter") {
			t.Errorf("%s: %+v", flag, got)
		}
	}
}

func TestDescribeNodeOmitsGroupWithoutCitus(t *testing.T) {
	n := config.Node{Name: "n2"}
	if plain, citus := describeNode(n, false), describeNode(n, true); plain != "n2" || citus != "n2 of group 0" {
		t.Errorf("without Citus: %q, with Citus: %q", plain, citus)
	}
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

func TestJoinIsRepeatedOnlyWithoutPrimary(t *testing.T) {
	var notes strings.Builder
	f := &cmdutil.Factory{Err: &notes}
	synctest.Test(t, func(t *testing.T) {
		opensAt := time.Now().Add(time.Hour)
		_, err := repeatWithoutPrimary(t.Context(), f, func() (transport.JoinResponse, error) {
			code := transport.CodeRefused
			if time.Now().Before(opensAt) {
				code = transport.CodeNoPrimary
			}
			return transport.JoinResponse{}, &transport.Error{Code: code, Message: code}
		})
		require.EqualError(t, err, transport.CodeRefused)
	})
	require.Equal(t, 1, strings.Count(notes.String(), "waiting"))
}

// TestCopyOfHostIsNotToldToRemoveOriginal checks the hint for a host that has the files of a node.
func TestCopyOfHostIsNotToldToRemoveOriginal(t *testing.T) {
	old := config.Config{StateDir: "/state", Node: config.Node{Name: "n2"}}
	hint := suggestNewJoin(&cmdutil.Factory{ConfigFile: "/n2.yml"}, old)
	require.Contains(t, hint, "move /state and /n2.yml away")
	require.NotContains(t, hint, "matriarch remove")
}
