package agent

import (
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
)

func TestLargeClustersWaitForABusyLeader(t *testing.T) {
	for more, want := range map[int]int{0: 9, 50: 2} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			b.leaderSilent, b.state.Cluster.Settings.TTL = true, 20*time.Second
			for i := range more {
				b.state.Nodes[fsm.NodeID(fmt.Sprint(i))] = fsm.Node{Group: 1}
			}
		}, func(b *fixture) {
			time.Sleep(9500 * time.Millisecond)
			b.update(func() {
				if len(b.keepalives) != want {
					t.Errorf("with %d more nodes: %d keepalives, want %d", more, len(b.keepalives), want)
				}
			})
		})
	}
}
