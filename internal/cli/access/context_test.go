package access

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
	"matriarch/transport"
)

// TestContexts checks that a command goes to the node's own cluster unless a context is named, and that a context's
// file is refused if other accounts can read it.
func TestContexts(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("XDG_CONFIG_HOME", "")
	_, key, err := transport.NewUserKey()
	require.NoError(t, err)
	a := cmdutil.UserContext{
		Name: "prod", ClusterID: "c", User: "anna", Nodes: []string{"10.0.0.1:7400"}, Key: string(key),
	}
	f, err := a.CreateFile()
	if err == nil {
		err = a.Commit(f)
	}
	require.NoError(t, err)
	for _, tt := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"context", "use", "prod"}, 0, "context prod is in use"},
		{[]string{"context", "use", "test"}, 1, `there is no context "test"`},
		{[]string{"context", "use", "../prod"}, 1, "there is no context"},
		{[]string{"context", "remove", "prod", "--dry-run"}, 0, "prod.json is deleted"},
		{[]string{"context", "list"}, 0, "anna"},
		{[]string{"list"}, 0, "coord-1"}, // This uses the node's own cluster.
		{[]string{"--context", "prod", "list"}, 0, "asked as anna"},
		{[]string{"--context", "prod", "remove", "coord-2"}, 1, "Context prod: "},
		{[]string{"--context", "test", "list"}, 1, "there is no context"},
		{[]string{"--context", "prod", "leave"}, 2, "works only on the local host"},
		{[]string{"--context", "prod", "explain"}, 2, "specify a node"},
	} {
		if got := clitest.Invoke(t, clitest.NewFake(), "no\n", tt.args...); got.Code != tt.code ||
			!strings.Contains(got.Out+got.Err, tt.want) {
			t.Errorf("%q: %+v", tt.args, got)
		}
	}
	text, err := useIfNoneInUse("test")
	require.NoError(t, err, "login to a second cluster")
	require.Equal(t, "prod", cmdutil.CurrentContext(), "login to a second cluster")
	require.Contains(t, text, "prod stays in use", "login to a second cluster")
	file := filepath.Join(home, ".config", "matriarch", "prod.json")
	require.NoError(t, os.Chmod(file, 0o640))
	got := clitest.Invoke(t, clitest.NewFake(), "", "--context", "prod", "list")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "chmod 600")
	require.NoError(t, os.Chmod(file, 0o600))
	require.NoError(t, os.WriteFile(file, []byte("{"), 0o600))
	got = clitest.Invoke(t, clitest.NewFake(), "", "--context", "prod", "list")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "log in again")
	got = clitest.Invoke(t, clitest.NewFake(), "", "context", "remove", "../prod")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "there is no context")
	if got := clitest.Invoke(t, clitest.NewFake(), "", "context", "remove", "prod"); got.Code != 0 ||
		cmdutil.CurrentContext() != "" {
		t.Errorf("%+v, current context %q", got, cmdutil.CurrentContext())
	}
	_, err = useIfNoneInUse("test")
	require.NoError(t, err, "login to the first cluster")
	require.Equal(t, "test", cmdutil.CurrentContext(), "login to the first cluster")
}
