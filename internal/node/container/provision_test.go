package container

import (
	"testing"

	"matriarch/fsm"
)

func TestClusterIsNotFormedBeforeItsPrimaryIsOpen(t *testing.T) {
	s := newStatus().State
	s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: "a"}}
	for _, host := range []string{"a", "b", "missing"} {
		if checkClusterFormed(s, []string{host}) == nil {
			t.Errorf("%s counts as running", host)
		}
	}
}
