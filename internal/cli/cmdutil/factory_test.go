package cmdutil

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/message"
)

func TestYesSkipsOnlyTheQuestion(t *testing.T) {
	var stderr strings.Builder
	f := &Factory{AssumeYes: true}
	f.Err = &stderr
	const plan = "All sessions end.\nWarning: a slot is lost."
	if err := f.Confirm("yes", plan); err != nil || stderr.String() != plan+"\n" {
		t.Errorf("got %v and %q, want only the plan", err, &stderr)
	}
}

func TestPackagedConfigurationMeansThatTheHostIsNoNode(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	f := &Factory{ConfigFile: filepath.Join(t.TempDir(), "matriarch.yml")}
	require.NoError(t, os.WriteFile(f.ConfigFile, []byte("# only a comment\n"), 0o600))
	_, err := f.Target()
	require.ErrorIs(t, err, errNotNode)
	require.Equal(t, 1, strings.Count(message.ErrorLines(err), "HINT:"), err)
}
