package archive

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/backup"
)

type runner struct{}

func (runner) RunProgram(ctx context.Context, argv, _ []string, _ func(line string)) ([]byte, error) {
	return exec.CommandContext(ctx, argv[0], argv[1:]...).Output()
}

// TestCommands uses the commands from PostgreSQL's manual, which fail if the file is already archived. Pushing the same
// content again succeeds, and pushing different content fails.
func TestCommands(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "it's here")
	archiveDir := filepath.Join(dir, "archive")
	require.NoError(t, os.MkdirAll(archiveDir, 0o755))
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	both := Commands{
		Archive: "test ! -f archive/%f && cp \"%p\" archive/%f",
		Restore: "cp archive/%f \"%p\"",
		DataDir: dir,
		Runner:  runner{},
	}
	pushOnly := both
	pushOnly.Restore = ""
	one, other := file("one", "1"), file("other", "2")
	for _, tc := range []struct {
		name string
		c    Commands
		path string
		want string // "stored", "failed", or "differs" if the archived file has other content
	}{
		{"new", both, one, "stored"},
		{"same content", both, one, "stored"},
		{"different content", both, other, "differs"},
		{"same content without a restore_command", pushOnly, one, "failed"},
	} {
		got, err := "stored", tc.c.Push(t.Context(), "F", tc.path)
		if errors.Is(err, backup.ErrDiffers) {
			got = "differs"
		} else if err != nil {
			got = "failed"
		}
		if got != tc.want {
			t.Errorf("%s: %s (%v), want %s", tc.name, got, err, tc.want)
		}
	}
	require.NoError(t, both.Get(t.Context(), "F", filepath.Join(dir, "back")))
	err := both.Get(t.Context(), "G", filepath.Join(dir, "back"))
	require.ErrorIs(t, err, backup.ErrMissing, "fetching a missing file")
	var left []string
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		left = append(left, e.Name())
	}
	d := cmp.Diff([]string{"archive", "back", "one", "other"}, left)
	require.NoError(t, err)
	require.Empty(t, d)
}

func TestOnlyOrdinaryExitCodesMeanMissing(t *testing.T) {
	commands := map[string]bool{"exit 1": true, "exit 125": true, "/nowhere": false, "kill $$": false}
	for command, isMissing := range commands {
		err := Commands{Restore: command, DataDir: t.TempDir(), Runner: runner{}}.Get(t.Context(), "name", "path")
		require.Error(t, err, command)
		require.Equal(t, isMissing, errors.Is(err, backup.ErrMissing), command)
	}
}

func TestStandbyOutlivesItsAgent(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "none")
	require.Equal(t, exitFailure, sendRequest(t.Context(), socket, request{Operation: opGet}).Code)
	require.Equal(t, exitAbort, sendRequest(t.Context(), socket, request{Operation: opRestore}).Code)
}
