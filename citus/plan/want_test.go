package plan

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestWant(t *testing.T) {
	e1, e2 := fsm.Epoch{Inc: 1, N: 1}, fsm.Epoch{Inc: 1, N: 2}
	s := &fsm.State{
		Nodes: map[fsm.NodeID]fsm.Node{
			"a": {Name: "a", Postgres: "10.0.0.1:5432"},
			"b": {Name: "b", Postgres: "10.0.0.2:5433", Group: 1},
		},
		Groups: map[fsm.GroupID]fsm.Group{
			0: {
				SystemID: "s0", Lease: fsm.Lease{Holder: "a"}, Epoch: e2, Sync: fsm.SyncState{Confirmed: e2},
				Grants: []fsm.Grant{{Epoch: e2, Timeline: 3}},
			},
			1: {
				SystemID: "s1", Lease: fsm.Lease{Holder: "b"}, Epoch: e2, Sync: fsm.SyncState{Confirmed: e2},
				Grants: []fsm.Grant{{Epoch: e1, Timeline: 2}},
			},
			2: {SystemID: "s2", Lease: fsm.Lease{Holder: "b"}, Epoch: e2, Sync: fsm.SyncState{Confirmed: e1}},
			3: {},
		},
	}
	got, err := Want(s, "app")
	want := Wanted{Database: "app", Primaries: map[fsm.GroupID]Primary{
		0: {Addr: Addr{"10.0.0.1", 5432}, Timeline: 3},
		1: {Addr: Addr{"10.0.0.2", 5433}}, // its promotion is not recorded yet
		2: {},                             // does not accept clients yet
	}}
	want.Owners = map[Addr]fsm.GroupID{{"10.0.0.1", 5432}: 0, {"10.0.0.2", 5433}: 1}
	d := cmp.Diff(want, got)
	require.NoError(t, err)
	require.Empty(t, d)
	g := s.Groups[2]
	g.Retired = true
	s.Groups[2] = g
	got, err = Want(s, "app")
	require.NoError(t, err, "a retired group is still wanted")
	require.True(t, got.IsRetired(2), got)
	require.Len(t, got.Primaries, 2)
	s.Cluster.Settings.Databases = []string{"app", "web"}
	all, err := WantAll(s)
	require.NoError(t, err, "of two databases")
	require.Len(t, all, 2, "of two databases")
	require.Len(t, all[1].Databases, 2, "of two databases")
	s.Nodes["a"] = fsm.Node{Name: "a", Postgres: "nonsense"}
	_, err = Want(s, "app")
	require.Error(t, err, "an address without port was accepted")
}

// TestWantOfAPromotedCoordinator checks that a coordinator is wanted as soon as its promotion is recorded, because its
// rows must be correct before they are used. A worker is wanted only once it accepts clients, because the rows send
// clients there.
func TestWantOfAPromotedCoordinator(t *testing.T) {
	e1, e2 := fsm.Epoch{Inc: 1, N: 1}, fsm.Epoch{Inc: 1, N: 2}
	group := func(id fsm.GroupID, holder fsm.NodeID, tl fsm.Timeline) fsm.Group {
		return fsm.Group{
			ID: id, SystemID: "s", Lease: fsm.Lease{Holder: holder, Epoch: e2}, Epoch: e2,
			Sync: fsm.SyncState{Confirmed: e1}, Grants: []fsm.Grant{{Epoch: e2, Holder: holder, Timeline: tl}},
		}
	}
	s := &fsm.State{
		Nodes:  map[fsm.NodeID]fsm.Node{"a": {Postgres: "10.0.0.1:5432"}, "b": {Postgres: "10.0.0.2:5432"}},
		Groups: map[fsm.GroupID]fsm.Group{0: group(0, "a", 3), 1: group(1, "b", 3)},
	}
	got, err := Want(s, "app")
	require.NoError(t, err, "promoted, not accepting clients")
	require.Equal(t, "10.0.0.1", got.Primaries[0].Addr.Host, got.Primaries)
	require.True(t, got.Primaries[1].Addr.IsZero(), got.Primaries)
	s.Groups[0] = group(0, "a", 0)
	got, err = Want(s, "app")
	require.NoError(t, err, "lease granted, not promoted")
	require.True(t, got.Primaries[0].Addr.IsZero(), "lease granted, not promoted: %+v", got.Primaries)
}
