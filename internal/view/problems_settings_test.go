package view_test

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// TestSettingsDiffer checks that parameters that a failover would change are listed for each group. Parameters that
// depend on the hardware are ignored, and so are nodes that have reported no parameters.
func TestSettingsDiffer(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	set := func(id fsm.NodeID, conditions fsm.Conditions, kv map[string]string) {
		n := st.State.Nodes[id]
		n.Settings, n.Report.Conditions = kv, conditions
		st.State.Nodes[id] = n
	}
	set(viewtest.Coord1, nil, map[string]string{
		"archive_mode": "a", "archive_command": "b", "shared_buffers": "c", "postgresql.hba": "d",
	})
	outdated := fsm.Conditions{
		fsm.ConfigOutdated.With(errors.New("one thing")), fsm.ConfigOutdated.With(errors.New("and another")),
	}
	set(viewtest.Coord2, outdated, map[string]string{
		"archive_command": "x", "shared_buffers": "y", "postgresql.hba": "d", "wal_compression": "e",
	})
	set(viewtest.Work1, nil, map[string]string{"postgresql.hba": "z"})
	g := st.State.Groups[0]
	g.SyncCount = 3
	st.State.Groups[0] = g
	f := view.NewCluster(st)
	want := []string{
		"a failover from coord-1 to coord-2 would change these settings: archive_command, archive_mode, " +
			"wal_compression",
		"coord-2: one thing", "coord-2: and another",
		"group 0: synchronous_node_count is 3, but 1 standby can acknowledge commits",
	}
	if diff := cmp.Diff(want, f.Notes); diff != "" || !f.Healthy {
		t.Errorf("healthy %v: %s", f.Healthy, diff)
	}
}
