package operate

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestUpgradeCitus(t *testing.T) {
	installation := func(library, installed fsm.CitusVersion) upgrade.Installation {
		return upgrade.Installation{Library: library, Package: installed}
	}
	for _, c := range []struct {
		name     string
		standby  upgrade.Installation
		isMoving bool
		code     int
		want     string
	}{
		{"no new package", installation("13.2.2", "13.2-1"), true, 1, "install the new package on work1-1, "},
		{"one new package", installation("14.0.1", "14.0-1"), false, 0, "Install the package of Citus 14.0-1 on "},
		{"a downgrade", installation("13.2.2", "12.1-1"), false, 1, "cannot downgrade Citus"},
		{"a shard move", installation("13.2.2", "14.0-1"), true, 1, "shards are moving in database app"},
		{"no confirmation", installation("13.2.2", "14.0-1"), false, 1, "restart standby work1-1"},
	} {
		f := clitest.BackedUp()
		f.Citus = map[fsm.NodeID]upgrade.Installation{viewtest.Work1: c.standby}
		f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
			progress := &citus.Progress{}
			if c.isMoving {
				progress.Moves = []citus.Move{{State: "moving"}}
			}
			return []citusops.Answer{{Database: "app", Progress: progress}}, nil
		}
		got := clitest.Invoke(t, f, "no\n", "upgrade", "citus")
		if got.Code != c.code || !strings.Contains(got.Out+got.Err, c.want) {
			t.Errorf("%s: want exit code %d and %q, got %+v", c.name, c.code, c.want, got)
		}
		if len(f.Submitted)+len(f.Actions) > 0 {
			t.Errorf("%s changed something: %v %v", c.name, f.Submitted, f.Actions)
		}
	}
}

// An earlier run may have been interrupted after its last action, which no version shows.
func TestUpgradeCitusFinishesWithoutActions(t *testing.T) {
	const call = "citus_finish_citus_upgrade()"
	for flag, want := range map[string]struct {
		code, calls int
		text        string
	}{"--yes": {0, 1, "Every server runs"}, "--dry-run": {0, 0, call}, "--wait=1m": {1, 0, call}} {
		f := clitest.BackedUp()
		f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) { return nil, nil }
		got := clitest.Invoke(t, f, "no\n", "upgrade", "citus", flag)
		require.Equal(t, want.code, got.Code, "%s: %+v", flag, got)
		require.Len(t, f.CitusWrites, want.calls, flag)
		require.Contains(t, got.Out+got.Err, want.text, flag)
	}
}

func TestUpgradeCitusIsRefusedInMaintenanceMode(t *testing.T) {
	f := clitest.NewFake()
	f.Leader = viewtest.Maintenance()
	got := clitest.Invoke(t, f, "", "upgrade", "citus", "--yes")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "group 1 is in maintenance mode")
	require.Empty(t, f.CitusWrites)
}
