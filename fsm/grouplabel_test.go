package fsm_test

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

func TestGroupLabelOmitsTheGroupWithoutCitus(t *testing.T) {
	s := &fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}}}
	forms := func(l fsm.GroupLabel) []string {
		return []string{l.String(), l.Title(), l.Prefix(), l.TitlePrefix(), l.Of(), l.In(), l.Flag()}
	}
	want := []string{"the cluster", "The cluster", "", "", "", "", ""}
	if got := forms(s.Label(0)); !slices.Equal(got, want) {
		t.Errorf("without Citus: got %q, want %q", got, want)
	}
	s.Cluster.Settings.Citus = true
	want = []string{"group 0", "Group 0", "group 0: ", "Group 0: ", " of group 0", " in group 0", " --group 0"}
	if got := forms(s.Label(0)); !slices.Equal(got, want) {
		t.Errorf("with Citus: got %q, want %q", got, want)
	}
}
