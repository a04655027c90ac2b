package formats

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
)

func must(t *testing.T, err error) {
	t.Helper()
	require.NoError(t, err)
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return text
}

// forEachRelease runs the test in a copy of each release's files.
func forEachRelease(t *testing.T, test func(t *testing.T)) {
	releases, err := os.ReadDir("testdata")
	must(t, err)
	for _, release := range releases {
		t.Run(release.Name(), func(t *testing.T) {
			dir := t.TempDir()
			must(t, os.CopyFS(dir, os.DirFS(filepath.Join("testdata", release.Name()))))
			t.Chdir(dir)
			test(t)
		})
	}
}

// wantSameJSON fails unless loaded is encoded like the stored JSON. A renamed or removed field would be dropped
// silently by a load, and is then missing from the encoding.
func wantSameJSON(t *testing.T, stored []byte, loaded any) {
	t.Helper()
	encoded, err := json.Marshal(loaded)
	must(t, err)
	var want, got any
	must(t, json.Unmarshal(stored, &want))
	must(t, json.Unmarshal(encoded, &got))
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%T was misread:\nstored %s\nloaded %s", loaded, stored, encoded)
	}
}

func TestConfigurationAndStateDirectory(t *testing.T) {
	forEachRelease(t, func(t *testing.T) {
		cfg, err := config.Load("matriarch.yml")
		must(t, err)
		dir := statedir.Dir("state")
		id, err := dir.Load()
		must(t, err)
		require.Equal(t, cfg.Node.ID, string(id.NodeID), "%+v: %+v", id, cfg)
		require.EqualValues(t, 2, id.Incarnation)
		require.Equal(t, statedir.FixedKeysOf(cfg), id.Fixed)
		peers, err := dir.Peers()
		must(t, err)
		wantSameJSON(t, readFile(t, dir.PeersFile()), peers)
		_, err = dir.CA()
		must(t, err)
		_, err = dir.Material()
		must(t, err)
		_, err = dir.Secret(statedir.Replication)
		must(t, err)

		store := host.StateStore{Host: &host.Host{RunDir: "state/pg"}}
		for path, value := range map[string]any{
			store.Path():                       new(host.LocalState),
			store.FlushFilePath():              new(host.FlushUpdate),
			"state/pg/cluster-parameters.json": new(settings.ClusterParameters),
		} {
			must(t, host.ReadRunJSON(path, value))
			wantSameJSON(t, readFile(t, path), value)
		}
	})
}

// TestRaftLogAndSnapshots compares the replayed Raft log with the snapshot file that was saved near its end.
func TestRaftLogAndSnapshots(t *testing.T) {
	forEachRelease(t, func(t *testing.T) {
		var file struct{ State json.RawMessage }
		must(t, json.Unmarshal(readFile(t, "cluster.snapshot"), &file))
		saved, err := fsm.ReadSnapshot(bytes.NewReader(file.State))
		must(t, err)
		var again bytes.Buffer
		must(t, fsm.WriteSnapshot(&again, saved))
		wantSameJSON(t, file.State, json.RawMessage(again.Bytes()))

		replayed, _, _, err := consensus.Inspect("state/raft")
		must(t, err)
		if replayed.Index < saved.Index || len(replayed.Nodes) != 2 {
			t.Fatalf("replayed %d of %d entries, with %d nodes", replayed.Index, saved.Index, len(replayed.Nodes))
		}
		selectStableParts := func(s *fsm.State) []any {
			return []any{s.Cluster, s.Users, s.Groups[0].Slots, s.History[0][:len(saved.History[0])]}
		}
		want, err := json.Marshal(selectStableParts(saved))
		must(t, err)
		wantSameJSON(t, want, selectStableParts(replayed))
	})
}

// TestEveryCommandKeepsItsMeaning replays the golden log of each release, and expects the state that this release got.
func TestEveryCommandKeepsItsMeaning(t *testing.T) {
	forEachRelease(t, func(t *testing.T) {
		want, err := fsm.ReadSnapshot(bytes.NewReader(readFile(t, "commands-result.json")))
		must(t, err)
		got := fsm.NewState()
		for entry := range bytes.Lines(readFile(t, "commands.jsonl")) {
			got, _ = fsm.Apply(got, got.Index+1, entry)
		}
		require.Empty(t, cmp.Diff(want, got, cmpopts.IgnoreUnexported(fsm.State{}), cmpopts.EquateEmpty(),
			cmpopts.IgnoreFields(fsm.Result{}, "Reason")))
	})
}

func TestRecoveryAndRestoreKeepTheState(t *testing.T) {
	for _, command := range []string{"recover", "snapshot restore cluster.snapshot"} {
		forEachRelease(t, func(t *testing.T) {
			stateDir, err := filepath.Abs("state")
			must(t, err)
			text := strings.ReplaceAll(string(readFile(t, "matriarch.yml")), "/var/tmp/matriarch-formats/db1", stateDir)
			must(t, os.WriteFile("matriarch.yml", []byte(text), 0o600))
			before, _, _, err := consensus.Inspect("state/raft")
			must(t, err)

			var out strings.Builder
			args := strings.Fields("matriarch " + command + " --confirm db1 --config matriarch.yml")
			code := cli.Run(t.Context(), cmdutil.NewFactory(strings.NewReader(""), &out, &out), args)
			require.Zero(t, code, "%s: %s", command, &out)
			after, _, _, err := consensus.Inspect("state/raft")
			must(t, err)
			require.Equal(t, before.Cluster, after.Cluster, command)
			require.Equal(t, before.Users, after.Users, command)
			require.Equal(t, before.Groups[0].Slots, after.Groups[0].Slots, command)
		})
	}
}

func TestStateDirectoryOfAnotherFormatIsRefused(t *testing.T) {
	forEachRelease(t, func(t *testing.T) {
		dir := statedir.Dir("state")
		identity := string(readFile(t, dir.File()))
		for format, want := range map[string]string{"": "unreleased build", `"format": 99,`: "has format 99"} {
			must(t, os.WriteFile(dir.File(), []byte(strings.Replace(identity, `"format": 2,`, format, 1)), 0o600))
			_, err := dir.Load()
			require.ErrorContains(t, err, want, format)
		}
	})
}
