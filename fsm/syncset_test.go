package fsm

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestThrough: whatever a walsender with one list and another's k may acknowledge on the way is covered by a pair in force.
func TestThrough(t *testing.T) {
	all := func(NodeID) bool { return true }
	pair := func(t *rapid.T, name string) SyncSet {
		ids := rapid.SliceOfNDistinct(rapid.SampledFrom([]NodeID{"a", "b", "c", "d"}), 1, 4, rapid.ID[NodeID]).Draw(t, name)
		return NewSyncSet(rapid.IntRange(1, 4).Draw(t, name+" k"), ids...)
	}
	rapid.Check(t, func(t *rapid.T) {
		g := Group{Sync: SyncState{Sets: []SyncSet{pair(t, "first")}}}
		for range rapid.IntRange(1, 6).Draw(t, "changes") {
			next := pair(t, "next")
			for steps := 0; !g.Sync.Target().Equal(next); steps++ {
				if steps > 2 {
					t.Fatalf("no end on the way to %+v: %+v", next, g.Sync.Sets)
				}
				g.Sync.Sets = appendSyncSet(g.Sync.Sets, g.NextSyncSetTowards(next, all))
			}
			for _, k := range g.Sync.Sets { // one walsender's k, everybody's lists
				mixed := SyncSet{K: k.K}
				for _, p := range g.Sync.Sets {
					mixed = NewSyncSet(mixed.K, append(mixed.S, p.S...)...)
				}
				covered := false
				for _, p := range g.Sync.Sets {
					covered = covered || mixed.isCoveredBy(p)
				}
				if !covered {
					t.Fatalf("%+v may be acknowledged by, and no pair in force covers it: %+v", mixed, g.Sync.Sets)
				}
			}
		}
	})
}

// TestChangesLeadThroughACover: Apply refuses the short way.
func TestChangesLeadThroughACover(t *testing.T) {
	s, _ := play(t, NewState(), append(slices.Clip(opened), SyncPropose{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "b")}, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "b")})...)
	if _, res := play(t, s, SyncPropose{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(2, "b", "c")}); res.OK || !strings.Contains(res.Reason, "must be 1 of 2 first") {
		t.Errorf("%+v", res)
	}
}

// TestLateConfirmation: a confirmation that comes after its pair was left and asked for again proves nothing of the second time.
func TestLateConfirmation(t *testing.T) {
	propose := func(s ...NodeID) Command { return SyncPropose{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, s...)} }
	s, _ := play(t, openGroup(t), propose("b"))
	late := SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "b"), ProposalIndex: s.Groups[0].Sync.ProposalIndex}
	s, _ = play(t, s, propose("b", "c"), propose("b"))
	if _, res := play(t, s, late); res.OK || !strings.Contains(res.Reason, "proposed again") {
		t.Errorf("%+v", res)
	}
	late.ProposalIndex = s.Groups[0].Sync.ProposalIndex
	if _, res := play(t, s, late); !res.OK {
		t.Errorf("%+v", res)
	}
}

func TestOverrideVoidsPairsUntilNewBarrier(t *testing.T) {
	pair := NewSyncSet(1, "b")
	s, _ := play(t, NewState(), opened...)
	s, _ = play(t, s, SyncPropose{Group: 0, Epoch: ep(1), SyncSet: pair}, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: pair})
	earlier := s.Groups[0].Sync.ProposalIndex
	if _, res := play(t, s, SyncOverridden{Group: 0, Epoch: ep(2)}); res.OK {
		t.Error("an override was accepted for another epoch")
	}
	s, _ = play(t, s, SyncOverridden{Group: 0, Epoch: ep(1)})
	sync := s.Groups[0].Sync
	if !sync.Overridden || !slices.EqualFunc(sync.Sets, []SyncSet{{}, pair}, SyncSet.Equal) {
		t.Fatalf("after the override: %+v", sync)
	}
	if _, res := play(t, s, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: pair, ProposalIndex: earlier}); res.OK {
		t.Error("a barrier from before the override was accepted")
	}
	s, _ = play(t, s, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: pair, ProposalIndex: sync.ProposalIndex})
	if sync = s.Groups[0].Sync; sync.Overridden || sync.IsJoint() {
		t.Errorf("after a new barrier: %+v", sync)
	}
}
