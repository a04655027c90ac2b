package agent

import (
	"fmt"
	"testing"
	"time"

	"matriarch/fsm"
)

func TestLargeClustersWaitForABusyLeader(t *testing.T) {
	for more, want := range map[int]int{0: 9, 50: 2} {
		inBed(t, "b", func(b *bed) {
			standbyBed(b)
			b.deaf, b.state.Cluster.Settings.TTL = true, 20*time.Second
			for i := range more {
				b.state.Nodes[fsm.NodeID(fmt.Sprint(i))] = fsm.Node{Group: 1}
			}
		}, func(b *bed) {
			time.Sleep(9500 * time.Millisecond)
			b.set(func() {
				if len(b.beats) != want {
					t.Errorf("with %d more nodes: %d keepalives, want %d", more, len(b.beats), want)
				}
			})
		})
	}
}
