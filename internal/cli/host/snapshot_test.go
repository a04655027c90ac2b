package host

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/local/statedir"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

// writeSnapshot saves a snapshot of the fake cluster with a CA and passwords, and returns its path. If rename holds two
// node IDs, the first ID is replaced with the second.
func writeSnapshot(t *testing.T, rename ...fsm.NodeID) string {
	t.Helper()
	dir := statedir.Dir(filepath.Join(t.TempDir(), "state"))
	ca, err := pki.NewCA(clitest.NewFake().Leader.State.Cluster.ID, time.Now())
	require.NoError(t, err)
	key, err := ca.KeyPEM()
	require.NoError(t, err)
	require.NoError(t, dir.SaveMaterial(statedir.Material{CA: ca.CertPEM(), CAKey: key}))
	require.NoError(t, dir.SaveSecrets(map[string]string{
		statedir.Superuser:   "s3cret",
		statedir.Replication: "r3plication",
	}))
	s := clitest.NewFake().Leader.State
	if len(rename) == 2 { // A configuration file accepts only a UUID.
		n := s.Nodes[rename[0]]
		delete(s.Nodes, n.ID)
		n.ID = rename[1]
		s.Nodes[n.ID] = n
	}
	var state bytes.Buffer
	require.NoError(t, fsm.WriteSnapshot(&state, s))
	v, err := enroll.ReadSecrets(dir)
	require.NoError(t, err)
	b, _, err := enroll.NewSnapshot(state.Bytes(), v, viewtest.Now)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "snapshot")
	require.NoError(t, b.Write(file))
	return file
}

func TestSnapshotFile(t *testing.T) {
	file := writeSnapshot(t)
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, info.Mode().Perm())
	b, s, err := enroll.ReadSnapshot(file)
	require.NoError(t, err, "read back")
	require.Equal(t, "s3cret", b.Secrets[statedir.Superuser], "read back")
	require.Len(t, s.Nodes, len(clitest.NewFake().Leader.State.Nodes), "read back")
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	write := func(text []byte) string {
		f := filepath.Join(t.TempDir(), "x")
		require.NoError(t, os.WriteFile(f, text, 0o600))
		return f
	}
	newer, err := json.Marshal(enroll.Snapshot{Format: fsm.Format + 1, Version: "9.0"})
	require.NoError(t, err)
	for want, f := range map[string]string{
		"no such file":            "/nonexistent",
		"is not a snapshot":       write([]byte("hello")),
		"is damaged":              write(bytes.Replace(text, []byte("s3cret"), []byte("s3cre7"), 1)),
		"install a newer version": write(newer),
		"unexpected end of JSON":  write(text[:len(text)/2]),
	} {
		_, _, err := enroll.ReadSnapshot(f)
		require.ErrorContains(t, err, want)
	}
}

func TestSnapshotInspectShowsNoSecrets(t *testing.T) {
	file := writeSnapshot(t)
	for _, o := range []string{"table", "json", "yaml"} {
		got := clitest.Invoke(t, clitest.NewFake(), "", "snapshot", "inspect", file, "--output", o)
		require.Zero(t, got.Code, got.Err)
		require.Contains(t, got.Out, "coord-2", got.Err)
		require.Contains(t, got.Out, "coord-3", got.Err)
		for _, secret := range []string{"s3cret", "r3plication", "PRIVATE", "hash-of-a-secret"} {
			if strings.Contains(got.Out, secret) {
				t.Errorf("%s shows %q", o, secret)
			}
		}
	}
}

// runRestore runs 'snapshot restore' as the given node, in the state directory state.
func runRestore(t *testing.T, state, id, name, file, typed string, flags ...string) clitest.Result {
	t.Helper()
	cfg := config.Default()
	cfg.Node.ID, cfg.Node.Name, cfg.StateDir = id, name, state
	cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen = "10.0.0.2:7400", "10.0.0.2:8008", "10.0.0.2:5432"
	path := filepath.Join(t.TempDir(), "matriarch.yml")
	require.NoError(t, cfg.Save(path))
	return clitest.Capture(t, nil, typed, append([]string{"--config", path, "snapshot", "restore", file}, flags...))
}

func TestSnapshotRestore(t *testing.T) {
	uuids := []string{"0ccccccc-0000-4000-8000-000000000001", "0ccccccc-0000-4000-8000-000000000002"}
	file, dir := writeSnapshot(t, viewtest.Coord2, fsm.NodeID(uuids[1])), filepath.Join(t.TempDir(), "state")
	if got := runRestore(t, dir, uuids[0], "unknown", file, "unknown\n"); got.Code != 1 ||
		!strings.Contains(got.Err, "the snapshot has no node named") {
		t.Errorf("exit %d %s", got.Code, got.Err)
	}
	if got := runRestore(t, dir, uuids[0], "coord-2", file, "coord-2\n"); got.Code != 1 ||
		!strings.Contains(got.Err, "set node.id") {
		t.Errorf("exit %d %s", got.Code, got.Err)
	}
	if got := runRestore(t, dir, uuids[1], "coord-2", file, "yes\n"); got.Code != 1 ||
		!strings.Contains(got.Err, "nothing was changed") {
		t.Errorf("exit %d %s", got.Code, got.Err)
	}
	if got := runRestore(t, dir, uuids[1], "coord-2", file, "", "--yes", "--dry-run"); got.Code != 0 ||
		!strings.Contains(got.Out, "in incarnation 2") {
		t.Errorf("dry run: %+v", got)
	}
	for _, flags := range [][]string{{"--yes"}, {"--yes", "--confirm", "coord-1"}} {
		if got := runRestore(t, dir, uuids[1], "coord-2", file, "", flags...); got.Code != 1 ||
			!strings.Contains(got.Err, "nothing was changed") {
			t.Errorf("%v replaced the node's name: %+v", flags, got)
		}
	}
	_, err := os.Stat(dir)
	require.Error(t, err, "an unconfirmed restore or a dry run wrote something")
	// The first round restores on an empty host, and the second on the result.
	for round, wantInc := range []uint64{2, 3} {
		got := runRestore(t, dir, uuids[1], "coord-2", file, "coord-2\n")
		if got.Code != 0 {
			t.Fatalf("round %d: exit %d %s%s", round, got.Code, got.Out, got.Err)
		}
		if isRenamed := strings.Contains(got.Out, "before-restore"); isRenamed != (round == 1) {
			t.Errorf("round %d: old state renamed: %v\n%s", round, isRenamed, got.Out)
		}
		id, err := statedir.Dir(dir).Load()
		require.NoError(t, err, "round %d", round)
		require.Equal(t, wantInc, id.Incarnation, "round %d: %+v", round, id)
		require.Equal(t, uuids[1], string(id.NodeID), "round %d", round)
		s, index, _, err := consensus.Inspect(filepath.Join(dir, "raft"))
		require.NoError(t, err, "round %d", round)
		require.Equal(t, clitest.NewFake().Leader.State.Index, index, "round %d", round)
		require.Len(t, s.Nodes, len(clitest.NewFake().Leader.State.Nodes), "round %d", round)
	}
	_, err = statedir.Dir(dir).TLS()
	require.NoError(t, err, "certificate")
	secret, err := statedir.Dir(dir).Secret(statedir.Replication)
	require.NoError(t, err)
	require.Equal(t, "r3plication", secret)
}
