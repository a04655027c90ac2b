package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestResetRaft(t *testing.T) {
	const id = "aaaaaaaa-0000-4000-8000-000000000001"
	cfg := config.Default()
	cfg.Node.ID, cfg.Node.Name, cfg.StateDir = id, "coord-2", filepath.Join(t.TempDir(), "state")
	cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen = "10.0.0.2:7400", "10.0.0.2:8008", "10.0.0.2:5432"
	path, store := filepath.Join(t.TempDir(), "matriarch.yml"), filepath.Join(cfg.StateDir, "raft", "raft.db")
	require.NoError(t, cfg.Save(path))
	file := writeSnapshot(t, viewtest.Coord2, id)
	got := runRestore(t, cfg.StateDir, id, cfg.Node.Name, file, "coord-2\n")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	cluster := clitest.NewFake()
	expect := func(command string, code int, want string) {
		t.Helper()
		got := clitest.Capture(t, cluster, "", append([]string{"--config", path}, strings.Fields(command)...))
		if got.Code != code || !strings.Contains(got.Out+got.Err, want) {
			t.Fatalf("%s: want exit %d and %q, got %+v", command, code, want, got)
		}
	}
	damage := func() {
		require.NoError(t, os.WriteFile(store, []byte("garbage"), 0o600))
	}
	expect("reset-raft --yes", 1, "is not damaged: nothing was changed")
	damage()
	expect("recover --confirm coord-2", 1, "reset-raft")
	expect("reset-raft --yes --dry-run", 0, store)
	expect("reset-raft", 1, "not confirmed")
	require.NoError(t, statedir.Dir(cfg.StateDir).SavePeers([]statedir.Peer{{ID: fsm.NodeID(id)}}))
	expect("reset-raft --yes", 0, "This is the only node")
	expect("recover --confirm coord-2", 0, "cluster state rebuilt")
	damage()
	expect("snapshot restore --confirm coord-2 "+file, 0, "cluster state rebuilt")
}
