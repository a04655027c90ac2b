package node

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestNodeEndsOnlyUnderTooOldProtocol(t *testing.T) {
	for active, want := range map[int]error{
		0: nil, fsm.OldestProtocol - 1: fsm.ErrProtocolTooOld, fsm.OldestProtocol: nil, fsm.Protocol: nil,
	} {
		got := checkActiveProtocol(t.Context(), func(context.Context) (*fsm.State, error) {
			return &fsm.State{Cluster: fsm.Cluster{ActiveProtocol: active}}, nil
		})
		require.Equal(t, want, got, active)
	}
}
