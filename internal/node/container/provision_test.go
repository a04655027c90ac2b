package container

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestClusterIsNotFormedBeforeItsPrimaryIsOpen(t *testing.T) {
	s := newStatus().State
	epoch := fsm.Epoch{Inc: 1, N: 1}
	s.Groups[0] = fsm.Group{Epoch: epoch, Lease: fsm.Lease{Holder: "a", Epoch: epoch}}
	for _, host := range []string{"a", "b", "missing"} {
		require.Error(t, checkClusterFormed(s, []string{host}), host)
	}
}
