package operate

import (
	"strings"
	"testing"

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
		if got.Code != 1 || !strings.Contains(got.Err, "'matriarch maintenance end --group 0'") ||
			len(f.Submitted)+len(f.Actions) != 0 {
			t.Errorf("%v: %+v", args, got)
		}
	}
}
