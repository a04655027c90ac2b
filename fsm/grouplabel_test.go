package fsm_test

import (
	"testing"

	"matriarch/fsm"
)

func TestGroupLabelOmitsTheGroupWithoutCitus(t *testing.T) {
	const format = "{Group: }{group} has no slot %s{ in group}: matriarch slots list{ --group}"
	s := &fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}}}
	want := "the cluster has no slot {group}: matriarch slots list"
	if got := s.Label(0).Sprintf(format, "{group}"); got != want {
		t.Errorf("without Citus: got %q, want %q", got, want)
	}
	s.Cluster.Settings.Citus = true
	want = "Group 0: group 0 has no slot x in group 0: matriarch slots list --group 0"
	if got := s.Label(0).Sprintf(format, "x"); got != want {
		t.Errorf("with Citus: got %q, want %q", got, want)
	}
}
