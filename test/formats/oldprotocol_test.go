package formats

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/statedir"
)

// enterFirstRelease changes to a copy of the files of release 0.1.0, whose cluster uses protocol 1.
func enterFirstRelease(t *testing.T) {
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata/0.1.0")))
	t.Chdir(dir)
	text := strings.Replace(string(readFile(t, "matriarch.yml")), "/var/tmp/matriarch-formats/db1", dir+"/state", 1)
	must(t, os.WriteFile("matriarch.yml", []byte(text), 0o600))
}

// readAllFiles returns the contents of all files below the working directory. A directory has no contents.
func readAllFiles(t *testing.T) map[string]string {
	files := map[string]string{}
	must(t, filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		files[path] = ""
		if err == nil && !entry.IsDir() {
			files[path] = string(readFile(t, path))
		}
		return err
	}))
	return files
}

func TestTooOldProtocolIsRefusedWithoutChange(t *testing.T) {
	enterFirstRelease(t)
	before := readAllFiles(t)
	for _, command := range []string{"run", "recover", "snapshot restore cluster.snapshot"} {
		var out strings.Builder
		args := strings.Fields("matriarch " + command + " --config matriarch.yml")
		require.Equal(t, 1, cli.Run(t.Context(), cmdutil.NewFactory(strings.NewReader(""), &out, &out), args), command)
		require.Regexp(t, `(?s)upgrade from matriarch 0\.1\.0.*HINT:.* 0\.2\.0`, out.String(), command)
		require.NotContains(t, out.String(), "the cluster has not", "the other nodes may have finished the upgrade")
		require.Empty(t, cmp.Diff(before, readAllFiles(t)), command)
	}
}

// TestIncompleteLogIsNotRefused covers the nodes of an upgraded cluster that have only the beginning of its log.
func TestIncompleteLogIsNotRefused(t *testing.T) {
	enterFirstRelease(t)
	dir := statedir.Dir("state")
	id, err := dir.Load()
	must(t, err)
	isRefused := func(self fsm.NodeID) bool {
		return consensus.HasTooOldProtocol("state/raft", dir.WatermarkFile(), self, id.Incarnation)
	}
	require.True(t, isRefused(id.NodeID))
	require.False(t, isRefused("new"), "a node that has joined later")
	must(t, os.Remove("state/raft/raft.db"))
	require.False(t, isRefused(id.NodeID), "reset-raft has left only a snapshot")
}
