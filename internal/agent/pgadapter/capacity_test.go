package pgadapter

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/agent"
	"matriarch/pgmanager/host"
)

func TestLowLimitInNodeFileIsReported(t *testing.T) {
	cfg := host.Config{Parameters: map[string]string{"max_wal_senders": "3", "max_replication_slots": "5"}}
	topology := agent.Topology{Members: make([]fsm.Node, 3), Group: fsm.Group{Slots: []fsm.Slot{{}, {Dropped: true}}}}
	want := fsm.Conditions{fsm.SenderLimitTooLow.With("max_wal_senders", 3, coded.AsExpected(4))}
	if got := checkReplicationLimits(cfg, topology); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestConnectionWarningDoesNotFlap(t *testing.T) {
	var w connectionWatch
	var got []bool
	for _, open := range []int{85, 90, 85, 79, 85} {
		got = append(got, w.check(agent.Sessions{Open: open, Limit: 100}).Is(fsm.ConnectionsLow))
	}
	require.Equal(t, []bool{false, true, true, false, false}, got)
}
