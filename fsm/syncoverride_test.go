package fsm

import (
	"slices"
	"testing"
)

func TestOverrideVoidsPairsUntilNewBarrier(t *testing.T) {
	pair := NewPair(1, "b")
	s, _ := play(t, NewState(), opened...)
	s, _ = play(t, s, SyncPropose{Group: 0, Epoch: ep(1), Pair: pair}, SyncConfirm{Group: 0, Epoch: ep(1), Pair: pair})
	earlier := s.Groups[0].Sync.Asked
	if _, res := play(t, s, SyncOverridden{Group: 0, Epoch: ep(2)}); res.OK {
		t.Error("an override was accepted for another epoch")
	}
	s, _ = play(t, s, SyncOverridden{Group: 0, Epoch: ep(1)})
	sync := s.Groups[0].Sync
	if !sync.Overridden || !slices.EqualFunc(sync.Pairs, []Pair{{}, pair}, Pair.Equal) {
		t.Fatalf("after the override: %+v", sync)
	}
	if _, res := play(t, s, SyncConfirm{Group: 0, Epoch: ep(1), Pair: pair, Asked: earlier}); res.OK {
		t.Error("a barrier from before the override was accepted")
	}
	s, _ = play(t, s, SyncConfirm{Group: 0, Epoch: ep(1), Pair: pair, Asked: sync.Asked})
	if sync = s.Groups[0].Sync; sync.Overridden || sync.Joint() {
		t.Errorf("after a new barrier: %+v", sync)
	}
}
