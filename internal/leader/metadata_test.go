package leader

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

// TestMetadataUpdateTriggers checks when pg_dist_node is updated. The loss of a primary triggers no update, because the
// update would wait for that primary. A new primary's address is written in advance once it has the lease, and an
// update follows when it accepts clients.
func TestMetadataUpdateTriggers(t *testing.T) {
	epoch := func(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }
	state := func(edit func(*fsm.Group)) *fsm.State {
		s := fsm.NewState()
		for _, id := range []fsm.NodeID{"a", "b"} {
			s.Nodes[id] = fsm.Node{ID: id, Group: 1, Postgres: string(id) + ":5432"}
		}
		g := fsm.Group{
			ID: 1, Epoch: epoch(1), Lease: fsm.Lease{Holder: "a", Epoch: epoch(1)},
			Sync: fsm.SyncState{Confirmed: epoch(1)},
		}
		edit(&g)
		s.Groups[1] = g
		return s
	}
	granted := func(g *fsm.Group) { g.Epoch, g.Lease = epoch(2), fsm.Lease{Holder: "b", Epoch: epoch(2)} }
	before := primaryFingerprint(state(func(*fsm.Group) {}), nil)
	for _, c := range []struct {
		name          string
		edit          func(*fsm.Group)
		moves, awaits bool
	}{
		{"unchanged", func(*fsm.Group) {}, false, false},
		{"primary lost", func(g *fsm.Group) { g.Lease = fsm.Lease{} }, false, false},
		{"another node has the lease", granted, false, true},
		{"in a switchover, which has its own pause", func(g *fsm.Group) {
			granted(g)
			g.Op = &fsm.Operation{Kind: fsm.Switchover}
		}, false, false},
		{
			"another primary accepts clients",
			func(g *fsm.Group) { granted(g); g.Sync.Confirmed = epoch(2) }, true, false,
		},
		{"retired", func(g *fsm.Group) { g.Retired = true }, true, false},
	} {
		s := state(c.edit)
		if moves := !slices.Equal(primaryFingerprint(s, before), before); moves != c.moves {
			t.Errorf("%s: update triggered is %v, want %v", c.name, moves, c.moves)
		}
		if _, awaits := openingGroup(s); awaits != c.awaits {
			t.Errorf("%s: written in advance is %v, want %v", c.name, awaits, c.awaits)
		}
	}
}
