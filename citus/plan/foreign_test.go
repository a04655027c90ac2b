package plan

import (
	"reflect"
	"testing"

	"matriarch/fsm"
)

func TestForeignRowProblems(t *testing.T) {
	clone := func(g fsm.GroupID, host string) Row {
		return with(row(9, g, host), func(r *Row) { r.Role, r.Active, r.Clone = "unavailable", false, true })
	}
	for name, tt := range map[string]struct {
		row  Row
		want Finding
	}{
		"a member as a clone":            {clone(3, "w1b"), MemberIsClone.With(9, "standby", 1, "w1b", 5432)},
		"a clone under a group's number": {clone(1, "w1b"), MemberIsClone.With(9, "standby", 1, "w1b", 5432)},
		"a promoted member":              {row(9, 3, "w1b"), MemberHasShards.With(9, "standby", 1, 3)},
		"a clone elsewhere":              {clone(3, "x"), ForeignClone.With(9, Addr{"x", 5432}, 3, "x", 5432)},
		"a primary elsewhere":            {row(9, 3, "x"), ForeignPrimary.With(9, Addr{"x", 5432}, 3, "x", 5432)},
	} {
		w, a := syncedCluster()
		w.Standbys = map[Addr]Member{addr("w1b"): {Name: "standby", Group: 1}}
		editAll(a, func(a *Actual) { a.Rows = append(a.Rows, tt.row) })
		got := Problems(w, a)
		if !reflect.DeepEqual(got, []Finding{tt.want}) {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestPromotedCloneKeepsItsAddress(t *testing.T) {
	w, a := syncedCluster()
	w.Standbys = map[Addr]Member{addr("w1b"): {Name: "standby", Group: 1}}
	w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
	editAll(a, func(a *Actual) { a.Rows = append(a.Rows, secondary(8, 1, "gone"), row(9, 3, "w1b")) })
	if steps := addressSteps(Diff(w, a)); len(steps) > 0 {
		t.Errorf("steps %v", steps)
	}
}
