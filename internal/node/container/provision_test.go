package container

import (
	"testing"

	"matriarch/fsm"
)

func TestClusterIsNotFormedBeforeItsPrimaryIsOpen(t *testing.T) {
	s := newStatus().State
	epoch := fsm.Epoch{Inc: 1, N: 1}
	s.Groups[0] = fsm.Group{Epoch: epoch, Lease: fsm.Lease{Holder: "a", Epoch: epoch}}
	for _, host := range []string{"a", "b", "missing"} {
		if checkClusterFormed(s, []string{host}) == nil {
			t.Errorf("%s counts as running", host)
		}
	}
}
