package fsm

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/stretchr/testify/require"
)

// TestSyncSetChangeCoversEveryCommit checks that during a change, a recorded synchronous set covers every commit that
// can be acknowledged, even if the walsenders combine the K of one set with the standbys of another.
func TestSyncSetChangeCoversEveryCommit(t *testing.T) {
	all := func(NodeID) bool { return true }
	drawSet := func(t *rapid.T, name string) SyncSet {
		nodes := rapid.SampledFrom([]NodeID{"a", "b", "c", "d"})
		ids := rapid.SliceOfNDistinct(nodes, 1, 4, rapid.ID[NodeID]).Draw(t, name)
		return NewSyncSet(rapid.IntRange(1, 4).Draw(t, name+" k"), ids...)
	}
	rapid.Check(t, func(t *rapid.T) {
		g := Group{Sync: SyncState{Sets: []SyncSet{drawSet(t, "first")}}}
		for range rapid.IntRange(1, 6).Draw(t, "changes") {
			next := drawSet(t, "next")
			for steps := 0; !g.Sync.Target().Equal(next); steps++ {
				if steps > 2 {
					t.Fatalf("the change to %+v does not finish: %+v", next, g.Sync.Sets)
				}
				g.Sync.Sets = appendSyncSet(g.Sync.Sets, g.NextSyncSetTowards(next, all))
			}
			for _, k := range g.Sync.Sets { // Combine one set's K with the standbys of all sets.
				mixed := SyncSet{K: k.K}
				for _, p := range g.Sync.Sets {
					mixed = NewSyncSet(mixed.K, append(mixed.S, p.S...)...)
				}
				covered := false
				for _, p := range g.Sync.Sets {
					covered = covered || mixed.isCoveredBy(p)
				}
				if !covered {
					t.Fatalf("%+v can acknowledge a commit, but no recorded set covers it: %+v", mixed, g.Sync.Sets)
				}
			}
		}
	})
}

// TestSyncSetChangeNeedsIntermediateSet checks that Apply refuses a change that skips the intermediate set.
func TestSyncSetChangeNeedsIntermediateSet(t *testing.T) {
	s, _ := applyAll(t, NewState(),
		seq(opened, proposeSync(1, NewSyncSet(1, "b")), confirmSync(1, NewSyncSet(1, "b")))...)
	_, res := applyAll(t, s, proposeSync(1, NewSyncSet(2, "b", "c")))
	require.False(t, res.OK, "result: %+v", res)
	require.Contains(t, res.Reason, "must be 1 of 2 first")
}

// TestLateConfirmation checks that a delayed confirmation does not count for a later proposal of the same set.
func TestLateConfirmation(t *testing.T) {
	propose := func(s ...NodeID) Command { return proposeSync(1, NewSyncSet(1, s...)) }
	s, _ := applyAll(t, openGroup(t), propose("b"))
	late := SyncConfirm{
		Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "b"),
		ProposalIndex: s.Groups[0].Sync.ProposalIndex,
	}
	s, _ = applyAll(t, s, propose("b", "c"), propose("b"))
	_, res := applyAll(t, s, late)
	require.False(t, res.OK, "result: %+v", res)
	require.Contains(t, res.Reason, "proposed again")
	late.ProposalIndex = s.Groups[0].Sync.ProposalIndex
	_, res = applyAll(t, s, late)
	require.True(t, res.OK, "result: %+v", res)
}

func TestOverrideDistrustsStandbysUntilConfirmed(t *testing.T) {
	set := NewSyncSet(1, "b")
	s, _ := applyAll(t, NewState(), opened...)
	s, _ = applyAll(t, s, proposeSync(1, set), confirmSync(1, set))
	earlier := s.Groups[0].Sync.ProposalIndex
	if _, res := applyAll(t, s, SyncOverridden{Group: 0, Epoch: ep(2)}); res.OK {
		t.Error("an override was accepted for another epoch")
	}
	s, _ = applyAll(t, s, SyncOverridden{Group: 0, Epoch: ep(1)})
	sync := s.Groups[0].Sync
	if !sync.Overridden || !slices.EqualFunc(sync.Sets, []SyncSet{{}, set}, SyncSet.Equal) {
		t.Fatalf("after the override: %+v", sync)
	}
	if _, res := applyAll(t, s, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: set, ProposalIndex: earlier}); res.OK {
		t.Error("a confirmation from before the override was accepted")
	}
	s, _ = applyAll(t, s, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: set, ProposalIndex: sync.ProposalIndex})
	sync = s.Groups[0].Sync
	if sync.Overridden || sync.IsJoint() {
		t.Errorf("after a new confirmation: %+v", sync)
	}
}

func TestFalseStandbyLastsUntilAnotherPostmasterHasTheLease(t *testing.T) {
	set, cdc := NewSyncSet(1, "b"), &FalseStandby{Role: "cdc", Address: "10.0.0.9"}
	found := func(f *FalseStandby) Command { return SyncOverridden{Epoch: ep(1), FalseStandby: f} }
	s, _ := applyAll(t, NewState(), opened...)
	s, _ = applyAll(t, s, found(&FalseStandby{}), found(cdc), found(&FalseStandby{}),
		proposeSync(1, set), confirmSync(1, set))
	require.Equal(t, cdc, s.Groups[0].FalseStandby)
	require.Equal(t, []SyncSet{{}, set}, s.Groups[0].SyncSetsForElection())

	last, _ := s.Groups[0].LastGrant()
	stopped, _ := applyAll(t, s, Release{Epoch: ep(1), Timeline: last.Timeline, LSN: 100})
	require.Equal(t, []SyncSet{{}, set}, stopped.Groups[0].Shutdown.SyncSets)

	s, _ = applyAll(t, s, Expire{Epoch: ep(1)})
	grant := GrantLease{Prev: ep(1), Holder: "a", Instance: "i", TTL: time.Second, SyncSet: set}
	restarted, _ := applyAll(t, s, grant)
	require.Nil(t, restarted.Groups[0].FalseStandby)
	require.Equal(t, []SyncSet{{}, set}, restarted.Groups[0].Sync.Sets, "the standbys may still lack commits")
	grant.Adopt = last.Timeline
	adopted, _ := applyAll(t, s, grant)
	require.Equal(t, ep(2), adopted.Groups[0].Epoch)
	require.Equal(t, cdc, adopted.Groups[0].FalseStandby)
}
