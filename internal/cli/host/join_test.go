package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/internal/identity"
	"matriarch/test/harness/clitest"
)

// Nodes that rejoin a recovered cluster with their old logs elect each other and overwrite what was recovered.
func TestOldLogIsSetAside(t *testing.T) {
	dir := identity.Dir(t.TempDir())
	raft := filepath.Join(string(dir), "raft")
	write := func() {
		if err := os.MkdirAll(raft, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(raft, "raft.db"), []byte("log"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	aside := func() []string {
		found, err := filepath.Glob(raft + ".incarnation-*/raft.db")
		if err != nil {
			t.Fatal(err)
		}
		return found
	}
	write()
	if err := setOldRaftLogAside(dir, raft, 1); err != nil || len(aside()) != 0 {
		t.Fatalf("a host that belongs to no cluster: %v %v", err, aside())
	}
	if err := dir.Save(identity.Identity{ClusterID: "c", Incarnation: 1, NodeID: "n", Name: "a"}); err != nil {
		t.Fatal(err)
	}
	if err := setOldRaftLogAside(dir, raft, 1); err != nil || len(aside()) != 0 {
		t.Fatalf("a repeated join: %v %v", err, aside())
	}
	if err := setOldRaftLogAside(dir, raft, 2); err != nil || len(aside()) != 1 {
		t.Fatalf("a join into incarnation 2: %v %v", err, aside())
	}
	if _, err := os.Stat(raft); !os.IsNotExist(err) {
		t.Errorf("the old log is still in place: %v", err)
	}
	if err := setOldRaftLogAside(dir, raft, 2); err != nil || len(aside()) != 1 {
		t.Errorf("the same join again: %v %v", err, aside())
	}
}

func TestJoinAsArbiterTakesNoServersFlags(t *testing.T) {
	for _, flag := range serverOnlyFlags {
		got := clitest.Invoke(t, clitest.NewFake(), "", "join", "10.0.0.1:7400", "--token", "x", "--arbiter",
			"--"+flag+"=1")
		if got.Code != 2 || !strings.Contains(got.Err, "--"+flag+" cannot be used with --arbiter") {
			t.Errorf("%s: %+v", flag, got)
		}
	}
}
