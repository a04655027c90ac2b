package operate

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
)

// TestMaintenanceModeRefusesRestartAndRemove checks that commands that need Matriarch to manage the servers are refused
// in maintenance mode, with a hint how to end that mode.
func TestMaintenanceModeRefusesRestartAndRemove(t *testing.T) {
	for _, args := range [][]string{
		{"restart", "--node", "coord-2"},
		{"restart", "--group", "0"},
		{"restart", "--all"},
		{"remove", "coord-2"},
	} {
		f := clitest.NewFake()
		f.EditGroup(0, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} })
		got := clitest.Invoke(t, f, "", append(args, "--yes")...)
		require.Equal(t, 1, got.Code, "%v: %+v", args, got)
		require.Contains(t, got.Err, "'matriarch maintenance end --group 0'", args)
		require.Zero(t, len(f.Submitted)+len(f.Actions), args)
	}
}

func TestRepeatedMaintenanceBeginSaysSo(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(0, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{By: fsm.UserAuthor("anna")} })
	got := clitest.Invoke(t, f, "", "maintenance", "begin", "--group", "0", "--for", "2h", "--dry-run")
	for _, want := range []string{"already in maintenance mode, started by anna", "to 2h from now"} {
		if got.Code != 0 || !strings.Contains(got.Out+got.Err, want) {
			t.Errorf("%+v, want %q", got, want)
		}
	}
}
