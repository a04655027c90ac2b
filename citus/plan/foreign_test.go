package plan

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestForeignRowProblems(t *testing.T) {
	clone := func(g fsm.GroupID, host string) Row {
		return with(row(9, g, host), func(r *Row) { r.Role, r.Active, r.Clone = "unavailable", false, true })
	}
	for name, tt := range map[string]struct {
		row          Row
		want, absent string
	}{
		"a member as a clone": {
			clone(3, "w1b"), "citus_remove_clone_node('w1b', 5432)", "citus_remove_node",
		},
		"a clone under a group's number": {
			clone(1, "w1b"), "registers standby, a member of group 1", "citus_remove_node",
		},
		"a promoted member":   {row(9, 3, "w1b"), "standby may have the only copy", "citus_remove_node"},
		"a clone elsewhere":   {clone(3, "x"), "citus_remove_clone_node('x', 5432)", "member"},
		"a primary elsewhere": {row(9, 3, "x"), "citus_drain_node('x', 5432), then remove", "member"},
	} {
		w, a := formation()
		w.Standbys = map[Addr]Member{addr("w1b"): {Name: "standby", Group: 1}}
		everywhere(a, func(a *Actual) { a.Rows = append(a.Rows, tt.row) })
		got := Problems(w, a)
		if len(got) != 1 || !strings.Contains(got[0], tt.want) || strings.Contains(got[0], tt.absent) {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestPromotedCloneKeepsItsAddress(t *testing.T) {
	w, a := formation()
	w.Standbys = map[Addr]Member{addr("w1b"): {Name: "standby", Group: 1}}
	w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
	everywhere(a, func(a *Actual) { a.Rows = append(a.Rows, secondary(8, 1, "gone"), row(9, 3, "w1b")) })
	if steps := addressSteps(Diff(w, a)); len(steps) > 0 {
		t.Errorf("steps %v", steps)
	}
}
