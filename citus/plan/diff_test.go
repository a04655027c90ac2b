package plan

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
)

func addr(host string) Addr { return Addr{Host: host, Port: 5432} }

func row(id int, g fsm.GroupID, host string) Row {
	return Row{
		NodeID: id, Group: g, Addr: addr(host), Rack: "default", Role: "primary", Cluster: "default", Active: true,
		HasMetadata: true, Synced: true, TakesShards: g != 0,
	}
}

func secondary(id int, g fsm.GroupID, host string) Row {
	r := row(id, g, host)
	r.Role, r.HasMetadata, r.Synced = "secondary", g == 0, false
	return r
}

func standby(host string, s Availability) Secondary {
	return Secondary{Addr: addr(host), NodeCluster: "default", Availability: s}
}

func with[T any](x T, f func(*T)) T {
	f(&x)
	return x
}

// editAll applies f to the observation of every group.
func editAll(a map[fsm.GroupID]Actual, f func(*Actual)) {
	for g := range a {
		edit(a, g, f)
	}
}

// syncedCluster returns the wanted and the observed metadata of a coordinator and two workers that are in sync, on
// timeline 1.
func syncedCluster() (Wanted, map[fsm.GroupID]Actual) {
	w := Wanted{Database: "app", Primaries: map[fsm.GroupID]Primary{
		0: {Addr: addr("c"), Timeline: 1}, 1: {Addr: addr("w1"), Timeline: 1}, 2: {Addr: addr("w2"), Timeline: 1},
	}}
	a := map[fsm.GroupID]Actual{}
	for g := range w.Primaries {
		a[g] = Actual{
			Extension: "13.2-1", Ready: true, Timeline: 1, LocalGroup: g,
			Rows: []Row{row(1, 0, "c"), row(2, 1, "w1"), row(3, 2, "w2")},
		}
	}
	return w, a
}

func edit(a map[fsm.GroupID]Actual, g fsm.GroupID, f func(*Actual)) {
	x := a[g]
	x.Rows = slices.Clone(x.Rows)
	f(&x)
	a[g] = x
}

func TestDiff(t *testing.T) {
	tests := []struct {
		name string
		do   func(*Wanted, map[fsm.GroupID]Actual)
		want []Step
	}{
		{"in sync", func(*Wanted, map[fsm.GroupID]Actual) {}, nil},
		{"worker moved", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 1}
		}, []Step{
			UpdateNode{NodeID: 2, Group: 1, From: addr("w1"), To: addr("w1b")},
			UpdateRow{Node: 1, NodeID: 2, From: addr("w1"), To: addr("w1b")},
			UpdateRow{Node: 2, NodeID: 2, From: addr("w1"), To: addr("w1b")},
		}},
		{"worker moved, library rejects the extension", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 1}
			edit(a, 0, func(a *Actual) { a.Library = "14.0.1" })
		}, []Step{
			UpdateRow{Node: 0, NodeID: 2, From: addr("w1"), To: addr("w1b")},
			UpdateRow{Node: 1, NodeID: 2, From: addr("w1"), To: addr("w1b")},
			UpdateRow{Node: 2, NodeID: 2, From: addr("w1"), To: addr("w1b")},
		}},
		{"coordinator moved", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Primaries[0] = Primary{Addr: addr("d"), Timeline: 1}
		}, []Step{
			UpdateRow{Node: 0, NodeID: 1, From: addr("c"), To: addr("d")},
			UpdateRow{Node: 1, NodeID: 1, From: addr("c"), To: addr("d")},
			UpdateRow{Node: 2, NodeID: 1, From: addr("c"), To: addr("d")},
		}},
		{"worker moved, coordinator unreachable", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 1}
			delete(a, 0)
			delete(a, 1)
		}, []Step{UpdateRow{Node: 2, NodeID: 2, From: addr("w1"), To: addr("w1b")}}},
		{"group without primary keeps its row", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{}
			w.Recover = true
			delete(a, 1)
		}, []Step{RecoverPrepared{0}, RecoverPrepared{2}}},
		{"address of a group without primary has passed to another", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1], w.Primaries[2] = Primary{}, Primary{}
			w.Owners = map[Addr]fsm.GroupID{addr("c"): 0, addr("w1"): 1, addr("w2"): 1}
			delete(a, 1)
			delete(a, 2)
		}, []Step{UpdateNode{NodeID: 3, Group: 2, From: addr("w2"), To: addr("matriarch-parked-3")}}},
		{"address of the absent coordinator has passed to a worker", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[0], w.Primaries[1] = Primary{}, Primary{}
			w.Owners = map[Addr]fsm.GroupID{addr("c"): 1}
			delete(a, 0)
			delete(a, 1)
		}, []Step{UpdateRow{Node: 2, NodeID: 1, From: addr("c"), To: addr("matriarch-parked-1")}}},
		{"worker's row edited manually", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.Rows[2].Addr = addr("nowhere") })
		}, []Step{UpdateRow{Node: 1, NodeID: 3, From: addr("nowhere"), To: addr("w2")}}},
		{"row deleted and another inserted on a worker", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.Rows = []Row{x.Rows[0], x.Rows[1], row(9, 7, "w2")} })
		}, []Step{DropRow{Node: 1, Row: row(9, 7, "w2")}, CopyRow{Node: 1, Row: row(3, 2, "w2")}}},
		{"two rows with swapped addresses", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 0, func(x *Actual) { x.Rows[1].Addr, x.Rows[2].Addr = addr("w2"), addr("w1") })
		}, []Step{
			UpdateNode{NodeID: 2, Group: 1, From: addr("w2"), To: addr("matriarch-moving-2")},
			UpdateNode{NodeID: 3, Group: 2, From: addr("w1"), To: addr("w2")},
			UpdateNode{NodeID: 2, Group: 1, From: addr("matriarch-moving-2"), To: addr("w1")},
		}},
		{"registered standby promoted: the rows swap addresses", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 1}
			for g := range a {
				edit(a, g, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
			}
			delete(a, 1)
			delete(a, 2)
		}, []Step{
			UpdateNode{NodeID: 4, Group: 1, From: addr("w1b"), To: addr("matriarch-moving-4")},
			UpdateNode{NodeID: 2, Group: 1, From: addr("w1"), To: addr("w1b")},
			UpdateNode{NodeID: 4, Group: 1, From: addr("matriarch-moving-4"), To: addr("w1")},
		}},
		{"address taken by a group without primary", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w2"), Timeline: 1}
			w.Primaries[2] = Primary{}
			delete(a, 1)
			delete(a, 2)
		}, []Step{
			UpdateNode{NodeID: 3, Group: 2, From: addr("w2"), To: addr("matriarch-parked-3")},
			UpdateNode{NodeID: 2, Group: 1, From: addr("w1"), To: addr("w2")},
		}},
		{"address and placeholder name both taken", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w2"), Timeline: 1}
			w.Primaries[2] = Primary{}
			edit(a, 0, func(x *Actual) { x.Rows[1].Addr = addr("matriarch-parked-3") })
			delete(a, 1)
			delete(a, 2)
		}, []Step{
			UpdateNode{NodeID: 3, Group: 2, From: addr("w2"), To: addr("matriarch-parked-3x")},
			UpdateNode{NodeID: 2, Group: 1, From: addr("matriarch-parked-3"), To: addr("w2")},
		}},
		{"new cluster", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			for g := range a {
				edit(a, g, func(x *Actual) { x.Rows, x.LocalGroup = nil, 0 })
			}
		}, []Step{
			SetCoordinatorHost{addr("c")}, AddNode{Group: 1, Addr: addr("w1")}, AddNode{Group: 2, Addr: addr("w2")},
		}},
		{"new group", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[3] = Primary{Addr: addr("w3")}
			a[3] = Actual{Extension: "13.2-1", Ready: true}
		}, []Step{AddNode{Group: 3, Addr: addr("w3")}}},
		{"new group without extension", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[3] = Primary{Addr: addr("w3")}
			a[3] = Actual{Missing: true}
		}, []Step{CreateExtension{Group: 3}}},
		{"extension dropped", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 2, func(x *Actual) { *x = Actual{Timeline: 1} })
		}, []Step{CreateExtension{Group: 2}}},
		{"password or term table missing", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 2, func(x *Actual) { x.Ready = false })
		}, []Step{CreateExtension{Group: 2}}},
		{"new group while a metadata node is unreachable", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[3] = Primary{Addr: addr("w3")}
			a[3] = Actual{Extension: "13.2-1", Ready: true}
			delete(a, 2)
		}, nil},
		{"new group while a metadata node is out of sync", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[3] = Primary{Addr: addr("w3")}
			a[3] = Actual{Extension: "13.2-1", Ready: true}
			edit(a, 0, func(x *Actual) { x.Rows[1].Synced = false })
		}, nil},
		{"group retired", func(w *Wanted, a map[fsm.GroupID]Actual) {
			delete(w.Primaries, 2)
			delete(a, 2)
			w.Retired = []fsm.GroupID{2}
		}, []Step{RemoveNode{row(3, 2, "w2")}}},
		{"unknown group stays", func(w *Wanted, a map[fsm.GroupID]Actual) {
			delete(w.Primaries, 2)
			delete(a, 2)
		}, nil},
		{"server in recovery is not written", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 1}
			for g := range a {
				edit(a, g, func(x *Actual) { x.InRecovery, x.Timeline = true, 0 })
			}
		}, nil},
		{"server of another timeline is not written", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Primaries[0] = Primary{Addr: addr("c2"), Timeline: 2}
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 2}
			w.Primaries[2] = Primary{Addr: addr("w2"), Timeline: 2}
		}, nil},
		{"standby to be registered", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{
				0: {standby("c2", Serving)},
				1: {standby("w1b", Serving), standby("w1c", Uncertain), standby("w1d", Unavailable)},
			}
		}, []Step{AddSecondary{0, addr("c2"), "default"}, AddSecondary{1, addr("w1b"), "default"}}},
		{"standby to be registered while a metadata node is out of sync", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
			edit(a, 0, func(x *Actual) { x.Rows[2].Synced = false })
		}, nil},
		{"no standby of a group without primary is registered or removed", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{}
			w.Secondaries = map[fsm.GroupID][]Secondary{}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
			delete(a, 1)
		}, nil},
		{"registered standbys in sync", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{0: {standby("c2", Serving)}, 1: {standby("w1b", Uncertain)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 0, "c2"), secondary(5, 1, "w1b")) })
		}, nil},
		{"standby gone", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Unavailable)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
		}, []Step{RemoveNode{secondary(4, 1, "w1b")}}},
		{"no standby wanted at all", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
		}, []Step{RemoveNode{secondary(4, 1, "w1b")}}},
		{
			"new standby reuses a removed standby's row even while out of sync",
			func(w *Wanted, a map[fsm.GroupID]Actual) {
				w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1c", Serving)}}
				editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
				edit(a, 0, func(x *Actual) { x.Rows[2].Synced = false })
			},
			[]Step{
				UpdateNode{NodeID: 4, Group: 1, From: addr("w1b"), To: addr("w1c")},
				UpdateRow{Node: 1, NodeID: 4, From: addr("w1b"), To: addr("w1c")},
				UpdateRow{Node: 2, NodeID: 4, From: addr("w1b"), To: addr("w1c")},
			},
		},
		{"new standby does not take an uncertain standby's row", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Uncertain), standby("w1c", Serving)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
		}, []Step{AddSecondary{1, addr("w1c"), "default"}}},
		{"secondary's address edited manually", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
			edit(a, 0, func(x *Actual) { x.Rows[3].Addr = addr("nowhere") })
		}, []Step{UpdateNode{NodeID: 4, Group: 1, From: addr("nowhere"), To: addr("w1b")}}},
		{"standby in another cluster", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {{Addr: addr("w1b"), NodeCluster: "reader"}}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
			delete(a, 1)
			delete(a, 2)
		}, []Step{FixRow{
			Was: secondary(4, 1, "w1b"),
			Row: with(secondary(4, 1, "w1b"), func(r *Row) { r.Cluster = "reader" }),
		}}},
		{"roles exchanged manually", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
			edit(a, 0, func(x *Actual) { x.Rows[1].Role, x.Rows[3].Role = "secondary", "primary" })
		}, []Step{
			FixRow{Was: with(secondary(4, 1, "w1b"), func(r *Row) { r.Role = "primary" }), Row: secondary(4, 1, "w1b")},
			FixRow{Was: with(row(2, 1, "w1"), func(r *Row) { r.Role = "secondary" }), Row: row(2, 1, "w1")},
		}},
		{"coordinator's row marked out of sync", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 0, func(x *Actual) { x.Rows[0].Synced = false })
		}, []Step{FixRow{Was: with(row(1, 0, "c"), func(r *Row) { r.Synced = false }), Row: row(1, 0, "c")}}},
		{"worker deactivated manually", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 0, func(x *Actual) { x.Rows[2].Active, x.Rows[2].Synced = false, false })
		}, []Step{ActivateNode{with(row(3, 2, "w2"), func(r *Row) { r.Active, r.Synced = false, false })}}},
		{"secondary deactivated manually", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{1: {standby("w1b", Serving)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 1, "w1b")) })
			edit(a, 0, func(x *Actual) { x.Rows[3].Active = false })
		}, []Step{FixRow{
			Was: with(secondary(4, 1, "w1b"), func(r *Row) { r.Active = false }),
			Row: secondary(4, 1, "w1b"),
		}}},
		{"row inactive on a worker", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.Rows[2].Active = false })
		}, []Step{DropRow{1, with(row(3, 2, "w2"), func(r *Row) { r.Active = false })}, CopyRow{1, row(3, 2, "w2")}}},
		{"row deleted on the coordinator", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 0, func(x *Actual) { x.Rows = x.Rows[:2] })
		}, []Step{CopyRow{0, with(row(3, 2, "w2"), func(r *Row) { r.Active, r.Synced = false, false })}}},
		{"row's group edited on the coordinator", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 0, func(x *Actual) { x.Rows[2].Group = 8 })
		}, []Step{FixRow{
			Was: with(row(3, 2, "w2"), func(r *Row) { r.Group = 8 }),
			Row: with(row(3, 2, "w2"), func(r *Row) { r.Active, r.Synced = false, false }),
		}}},
		{"shouldhaveshards is left unchanged", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 0, func(x *Actual) { x.Rows[1].TakesShards = false })
		}, nil},
		{"a Citus clone is left unchanged", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Secondaries = map[fsm.GroupID][]Secondary{}
			edit(a, 0, func(x *Actual) {
				clone := with(row(4, 1, "clone"),
					func(r *Row) { r.Role, r.Clone, r.Active = "unavailable", true, false })
				x.Rows = append(x.Rows, clone)
			})
		}, nil},
		{"pool port", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.PoolPort = 6432
			editAll(a, func(x *Actual) {
				x.Pool = map[int]string{1: "port='6432'", 2: "port='6432'", 3: "port='6432'"}
			})
			edit(a, 0, func(x *Actual) {
				x.Pool = map[int]string{1: "port='6432'", 2: "port='1'", 9: "port='6432'", 10: "host=x"}
			})
		}, []Step{DropPool{0, 9}, SetPool{0, 2, "port='6432'"}, SetPool{0, 3, "port='6432'"}}},
		{"pool port unset: users' entries stay", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 2, func(x *Actual) {
				x.Pool = map[int]string{1: "port='6432'", 2: "port=6432", 3: "host=x port='1'"}
			})
		}, []Step{DropPool{2, 1}}},
		{"retired group: standbys are removed first and none is added", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Retired = []fsm.GroupID{2}
			w.Secondaries = map[fsm.GroupID][]Secondary{2: {standby("w2b", Serving), standby("w2c", Serving)}}
			editAll(a, func(x *Actual) { x.Rows = append(x.Rows, secondary(4, 2, "w2b")) })
		}, []Step{RemoveNode{secondary(4, 2, "w2b")}, RemoveNode{row(3, 2, "w2")}}},
		{
			"recovery", func(w *Wanted, _ map[fsm.GroupID]Actual) { w.Recover = true },
			[]Step{RecoverPrepared{0}, RecoverPrepared{1}, RecoverPrepared{2}},
		},
		{"no recovery by a server in recovery", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Recover = true
			edit(a, 2, func(x *Actual) { x.InRecovery, x.Timeline = true, 0 })
		}, []Step{RecoverPrepared{0}, RecoverPrepared{1}}},
		{"no recovery by a server whose timeline is unknown", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Recover = true
			w.Primaries[2] = Primary{Addr: addr("w2")}
		}, []Step{RecoverPrepared{0}, RecoverPrepared{1}}},
		{"no recovery by an unreachable server", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Recover = true
			delete(a, 2)
		}, []Step{RecoverPrepared{0}, RecoverPrepared{1}}},
		{"no recovery where a row is wrong", func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Recover = true
			edit(a, 1, func(x *Actual) { x.Rows[2].Addr = addr("old") })
		}, []Step{
			UpdateRow{Node: 1, NodeID: 3, From: addr("old"), To: addr("w2")}, RecoverPrepared{0}, RecoverPrepared{2},
		}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w, a := syncedCluster()
			tt.do(&w, a)
			if d := cmp.Diff(tt.want, Diff(w, a)); d != "" {
				t.Errorf("steps (-want +got):\n%s", d)
			}
		})
	}
}

func TestProblems(t *testing.T) {
	tests := []struct {
		name string
		do   func(*Wanted, map[fsm.GroupID]Actual)
		want int
	}{
		{"none", func(*Wanted, map[fsm.GroupID]Actual) {}, 0},
		{"unknown group", func(w *Wanted, a map[fsm.GroupID]Actual) { delete(w.Primaries, 2); delete(a, 2) }, 1},
		{"standby at the primary's address", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.InRecovery, x.Timeline = true, 0 })
		}, 1},
		{"registered elsewhere", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.LocalGroup = 5 })
		}, 1},
		{"registered but empty", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.LocalGroup, x.Rows = 0, nil })
		}, 1},
		{"unreachable coordinator", func(_ *Wanted, a map[fsm.GroupID]Actual) { delete(a, 0) }, 0},
		{"database dropped", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			a[1] = Actual{Missing: true, Dropped: true}
		}, 1},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w, a := syncedCluster()
			tt.do(&w, a)
			if got := Problems(w, a); len(got) != tt.want {
				t.Errorf("problems %v, want %d", got, tt.want)
			}
		})
	}
}

// TestWaits checks the reasons that are reported when the metadata is not in sync but no step is possible.
func TestWaits(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(*Wanted, map[fsm.GroupID]Actual)
		want []Finding // nil: in sync
	}{
		"in sync": {func(*Wanted, map[fsm.GroupID]Actual) {}, nil},
		"no coordinator": {func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[0] = Primary{}
			delete(a, 0)
		}, []Finding{{Code: NoCoordinator}}},
		"a worker without a primary": {func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[2] = Primary{}
			delete(a, 2)
		}, nil},
		"a new worker while another has no primary": {func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[2], w.Primaries[3] = Primary{}, Primary{Addr: addr("w3")}
			a[3] = Actual{Extension: "13.2-1", Ready: true}
			delete(a, 2)
		}, []Finding{RowAwaitsPrimaries.With(3, "2")}},
		"a new worker while another is out of sync": {func(w *Wanted, a map[fsm.GroupID]Actual) {
			w.Primaries[3] = Primary{Addr: addr("w3")}
			a[3] = Actual{Extension: "13.2-1", Ready: true}
			edit(a, 0, func(x *Actual) { x.Rows[1].Synced = false })
		}, []Finding{SyncPending.With(1), RowAwaitsSync.With(3)}},
	} {
		w, a := syncedCluster()
		c.do(&w, a)
		if got := Waits(w, a); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestVerifiedGroups(t *testing.T) {
	tests := []struct {
		name string
		do   func(*Wanted, map[fsm.GroupID]Actual)
		want bool
	}{
		{"all primaries", func(*Wanted, map[fsm.GroupID]Actual) {}, true},
		{"row has another address", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1b"), Timeline: 1}
		}, false},
		{"group without primary", func(w *Wanted, _ map[fsm.GroupID]Actual) { w.Primaries[1] = Primary{} }, false},
		{"unknown group", func(w *Wanted, _ map[fsm.GroupID]Actual) { delete(w.Primaries, 1) }, false},
		{"promotion not recorded", func(w *Wanted, _ map[fsm.GroupID]Actual) {
			w.Primaries[1] = Primary{Addr: addr("w1")}
		}, false},
		{"unreachable", func(_ *Wanted, a map[fsm.GroupID]Actual) { delete(a, 1) }, false},
		{"in recovery", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.InRecovery = true })
		}, false},
		{"promoted again", func(_ *Wanted, a map[fsm.GroupID]Actual) {
			edit(a, 1, func(x *Actual) { x.Timeline = 2 })
		}, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w, a := syncedCluster()
			rows := a[0].Rows
			tt.do(&w, a)
			got := VerifiedGroups(w, rows, a)
			require.Equal(t, tt.want, slices.Contains(got, 1), got)
			require.True(t, slices.Contains(got, 0), got)
			require.True(t, slices.Contains(got, 2), got)
		})
	}
}

func TestParseAddr(t *testing.T) {
	for in, want := range map[string]Addr{
		"h:1": {"h", 1}, "[::1]:5432": {"::1", 5432}, "h": {}, ":1": {}, "h:0x": {}, "h:70000": {},
	} {
		got, err := ParseAddr(in)
		if got != want || (err == nil) != (want != Addr{}) {
			t.Errorf("ParseAddr(%q) = %v, %v; want %v", in, got, err, want)
		}
	}
}

func TestGroupSequenceIsAdvanced(t *testing.T) {
	for next, want := range map[fsm.GroupID]int{1: 1, 2: 1, 3: 0, 9: 0} {
		w, a := syncedCluster()
		edit(a, 0, func(c *Actual) { c.NextGroup = next })
		if steps := Diff(w, a); len(steps) != want || want == 1 && steps[0] != (AdvanceGroupSequence{Highest: 2}) {
			t.Errorf("next value %d: steps %v", next, steps)
		}
	}
}

// model simulates pg_dist_node on every primary. It fails the test on any step that Citus would refuse.
type model struct {
	t     *rapid.T
	w     Wanted
	nodes map[fsm.GroupID]*Actual
	next  int
	lost  map[fsm.GroupID]bool // a user deleted a row of the group on the coordinator
}

func (m *model) row(g fsm.GroupID, id int) *Row {
	n := m.nodes[g]
	for i := range n.Rows {
		if n.Rows[i].NodeID == id {
			return &n.Rows[i]
		}
	}
	m.t.Fatalf("group %d has no row %d", g, id)
	return nil
}

// checkConstraints enforces the uniqueness constraints of pg_dist_node, as the server does after every statement.
func (m *model) checkConstraints(g fsm.GroupID, s Step) {
	at, primaries, ids := map[Addr]bool{}, map[fsm.GroupID]bool{}, map[int]bool{}
	for _, r := range m.nodes[g].Rows {
		if at[r.Addr] || ids[r.NodeID] || r.IsPrimary() && primaries[r.Group] {
			m.t.Fatalf("after %v: duplicate in %+v", s, m.nodes[g].Rows)
		}
		at[r.Addr], ids[r.NodeID] = true, true
		primaries[r.Group] = primaries[r.Group] || r.IsPrimary()
	}
}

func (m *model) checkInSync() {
	for _, r := range m.nodes[0].Rows {
		if r.Group != 0 && r.IsPrimary() && r.Active && r.HasMetadata && !r.Synced {
			m.t.Fatalf("%v is a metadata node, but is out of sync", r.Addr)
		}
	}
}

// syncWorkers copies the coordinator's rows to the workers, as Citus' daemon does.
func (m *model) syncWorkers() {
	for i, r := range m.nodes[0].Rows {
		if w := m.nodes[r.Group]; r.Group != 0 && r.HasMetadata && w != nil {
			m.nodes[0].Rows[i].Synced = true
		}
	}
	for g, w := range m.nodes {
		if g != 0 && w.LocalGroup == g {
			w.Rows = slices.Clone(m.nodes[0].Rows)
			for i := range w.Rows {
				w.Rows[i].Synced = w.Rows[i].IsPrimary()
			}
		}
	}
}

func (m *model) run(s Step) {
	switch s := s.(type) {
	case UpdateNode:
		r := m.row(0, s.NodeID)
		if r.Addr != s.From {
			m.t.Fatalf("%v: row is at %v", s, r.Addr)
		}
		r.Addr = s.To
		for i := range m.nodes[0].Rows {
			if x := &m.nodes[0].Rows[i]; x.Group != 0 && x.HasMetadata {
				x.Synced = false
			}
		}
	case UpdateRow:
		r := m.row(s.Node, s.NodeID)
		if r.Addr != s.From {
			m.t.Fatalf("%v: row is at %v", s, r.Addr)
		}
		r.Addr = s.To
	case CopyRow:
		m.nodes[s.Node].Rows = append(m.nodes[s.Node].Rows, s.Row)
	case DropRow:
		n := m.nodes[s.Node]
		n.Rows = slices.DeleteFunc(n.Rows, func(r Row) bool { return r == s.Row })
	case SetCoordinatorHost:
		m.checkInSync()
		m.add(0, s.Addr)
	case AddNode:
		m.checkInSync()
		m.nodes[s.Group].LocalGroup = s.Group
		m.add(s.Group, s.Addr)
	case AddSecondary:
		m.checkInSync()
		m.add(s.Group, s.Addr)
		r := &m.nodes[0].Rows[len(m.nodes[0].Rows)-1]
		r.Role, r.Cluster, r.HasMetadata, r.Synced = "secondary", s.NodeCluster, s.Group == 0, false
		m.syncWorkers()
	case ActivateNode:
		r := m.row(0, s.Row.NodeID)
		m.checkInSync()
		r.Active, r.HasMetadata, r.Synced = true, true, true
		m.syncWorkers()
	case FixRow:
		*m.row(0, s.Row.NodeID) = s.Row
	case SetPool:
		m.nodes[s.Node].Pool[s.NodeID] = s.Info
	case DropPool:
		delete(m.nodes[s.Node].Pool, s.NodeID)
	case RemoveNode:
		m.checkInSync()
		isUsable := func(x Secondary) bool { return x.Addr == s.Row.Addr && x.Availability != Unavailable }
		if slices.ContainsFunc(m.w.Secondaries[s.Row.Group], isUsable) {
			m.t.Fatalf("%v removes a standby that is usable for reads", s)
		}
		m.nodes[0].Rows = slices.DeleteFunc(m.nodes[0].Rows, func(r Row) bool { return r.NodeID == s.Row.NodeID })
		m.syncWorkers()
	case CreateExtension:
		*m.nodes[s.Group] = Actual{Extension: "13.2-1", Ready: true, Timeline: 1, Pool: map[int]string{}}
	case RecoverPrepared:
		asked := VerifiedGroups(m.w, m.nodes[s.Node].Rows, m.observed(func(fsm.GroupID) bool { return true }))
		if !slices.Contains(asked, s.Node) {
			m.t.Fatalf("recovery on group %d, whose own row is wrong: %v", s.Node, m.nodes[s.Node].Rows)
		}
	}
	m.checkConstraints(s.RunsOn(), s)
}

func (m *model) add(g fsm.GroupID, a Addr) {
	m.next++
	r := row(m.next, g, "")
	r.Addr = a
	m.nodes[0].Rows = append(m.nodes[0].Rows, r)
	m.syncWorkers()
}

// corruptRows makes a random change to one node's rows, as a user or a crash might.
func (m *model) corruptRows() {
	t := m.t
	g := rapid.SampledFrom(slices.Sorted(maps.Keys(m.nodes))).Draw(t, "node")
	n := m.nodes[g]
	if len(n.Rows) == 0 {
		return
	}
	i := rapid.IntRange(0, len(n.Rows)-1).Draw(t, "row")
	j := rapid.IntRange(0, len(n.Rows)-1).Draw(t, "other row")
	switch kind := rapid.IntRange(0, 7).Draw(t, "kind"); {
	case kind == 4:
		n.Rows[i].Active = false
	case kind == 5:
		n.Rows[i].Role = "secondary"
	case kind == 6:
		n.Pool[n.Rows[i].NodeID] = "host=x"
		delete(n.Pool, n.Rows[j].NodeID)
	case kind == 7 && g == 0:
		m.lost[n.Rows[i].Group] = true
		n.Rows = slices.Delete(n.Rows, i, i+1)
	case kind == 0:
		n.Rows[i].Addr = addr(fmt.Sprintf("hand%d", n.Rows[i].NodeID))
	case kind == 1:
		n.Rows[i].Addr, n.Rows[j].Addr = n.Rows[j].Addr, n.Rows[i].Addr
	case kind == 2 && g != 0:
		n.Rows = slices.Delete(n.Rows, i, i+1)
	case kind == 3 && g == 0 && n.Rows[i].Group != 0 && n.Rows[i].HasMetadata:
		n.Rows[i].Synced = false
	}
}

// TestConvergence applies random manual edits, failovers and late syncs, between rounds in which some nodes do not
// answer. It checks that the rounds converge to the wanted rows on every node, that nodeids do not change, and that
// Citus would refuse no step.
func TestConvergence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &model{t: t, nodes: map[fsm.GroupID]*Actual{}, lost: map[fsm.GroupID]bool{}}
		w := Wanted{Database: "app", Primaries: map[fsm.GroupID]Primary{}, Secondaries: map[fsm.GroupID][]Secondary{}}
		groups := rapid.IntRange(1, 5).Draw(t, "groups")
		for i := range groups {
			g := fsm.GroupID(i)
			w.Primaries[g] = Primary{Addr: addr(fmt.Sprintf("g%d-0", g)), Timeline: 1}
			m.nodes[g] = &Actual{Missing: true, Timeline: 1}
		}
		known := map[fsm.GroupID]int{}
		for range rapid.IntRange(0, 12).Draw(t, "rounds") {
			switch rapid.IntRange(0, 5).Draw(t, "event") {
			case 0:
				g := fsm.GroupID(rapid.IntRange(0, groups-1).Draw(t, "moved group"))
				member := rapid.IntRange(0, 3).Draw(t, "member")
				w.Primaries[g] = Primary{Addr: addr(fmt.Sprintf("g%d-%d", g, member)), Timeline: 1}
				w.Secondaries[g] = m.drawStandbys(g, w.Primaries[g])
			case 3:
				g := fsm.GroupID(rapid.IntRange(0, groups-1).Draw(t, "group with other standbys"))
				w.Secondaries[g] = m.drawStandbys(g, w.Primaries[g])
			case 4:
				w.PoolPort = rapid.SampledFrom([]int{0, 6432, 6433}).Draw(t, "pool port")
			case 1:
				m.corruptRows()
			case 2:
				m.syncWorkers()
			}
			m.reconcile(w, func(fsm.GroupID) bool { return rapid.IntRange(0, 3).Draw(t, "answers") > 0 })
			m.checkNodeIDs(known)
		}
		all := func(fsm.GroupID) bool { return true }
		for range 6 {
			m.reconcile(w, all)
			m.checkNodeIDs(known)
			m.syncWorkers()
		}
		w.Recover = false
		if steps, waits := Diff(w, m.observed(all)), Waits(w, m.observed(all)); len(steps) > 0 || len(waits) > 0 {
			t.Fatalf("still to do: %v, waits: %v", steps, waits)
		}
		for g := range m.nodes {
			for of, p := range w.Primaries {
				r, ok := m.nodes[g].PrimaryRow(of)
				require.True(t, ok, "on group %d", g)
				require.Equal(t, p.Addr, r.Addr, "on group %d: %+v: %+v", g, r, p)
				require.Equal(t, known[of], r.NodeID, "on group %d: %+v", g, of)
			}
			m.checkStandbys(g)
		}
	})
}

// drawStandbys returns the members of a group other than its primary, each with a random availability and node cluster.
func (m *model) drawStandbys(g fsm.GroupID, p Primary) []Secondary {
	var out []Secondary
	for i := range 4 {
		if a := addr(fmt.Sprintf("g%d-%d", g, i)); a != p.Addr {
			s := Secondary{Addr: a, Availability: Availability(rapid.IntRange(0, 2).Draw(m.t, "availability"))}
			s.NodeCluster = rapid.SampledFrom([]string{"default", "reader"}).Draw(m.t, "cluster")
			out = append(out, s)
		}
	}
	return out
}

// checkStandbys checks that every serving standby has a row, that no unavailable standby has one, and that
// pg_dist_poolinfo is correct.
func (m *model) checkStandbys(g fsm.GroupID) {
	n := m.nodes[g]
	want := 0
	for of, list := range m.w.Secondaries {
		for _, s := range list {
			r, ok := n.RowAt(s.Addr)
			hasWrongRow := ok && (!r.isSecondary() || r.Group != of || r.Cluster != s.NodeCluster || !r.Active)
			require.False(m.t, s.Availability == Serving && !ok, "on group %d: %d: %+v: %+v: %+v", g, of, r, s, ok)
			require.False(m.t, s.Availability == Unavailable && ok, "on group %d: %d: %+v: %+v: %+v", g, of, r, s, ok)
			require.False(m.t, hasWrongRow, "on group %d: %d: %+v", g, of, r)
			if ok {
				want++
			}
		}
	}
	if len(n.Rows) != want+len(m.w.Primaries) {
		m.t.Fatalf("group %d has rows that belong to no node: %+v", g, n.Rows)
	}
	for id, info := range n.Pool {
		if _, ok := m.nodes[0].row(id); info != "host=x" && (!ok || info != PoolInfo(m.w.PoolPort)) {
			m.t.Fatalf("group %d: pool entry %d is %s", g, id, info)
		}
	}
	for _, r := range n.Rows {
		if m.w.PoolPort != 0 && n.Pool[r.NodeID] != PoolInfo(m.w.PoolPort) {
			m.t.Fatalf("group %d: no pool entry of row %d: %v", g, r.NodeID, n.Pool)
		}
	}
}

func (a Actual) row(id int) (Row, bool) {
	i := slices.IndexFunc(a.Rows, func(r Row) bool { return r.NodeID == id })
	return Row{}, i >= 0
}

func (m *model) observed(answers func(fsm.GroupID) bool) map[fsm.GroupID]Actual {
	out := map[fsm.GroupID]Actual{}
	for _, g := range slices.Sorted(maps.Keys(m.nodes)) {
		n := m.nodes[g]
		if answers(g) {
			a := *n
			a.Rows, a.Pool = slices.Clone(n.Rows), maps.Clone(n.Pool)
			out[g] = a
		}
	}
	return out
}

func (m *model) reconcile(w Wanted, answers func(fsm.GroupID) bool) {
	w.Recover = true
	m.w = w
	actual := m.observed(answers)
	steps := Diff(w, actual)
	if again := Diff(w, actual); !cmp.Equal(steps, again) {
		m.t.Fatalf("Diff is not deterministic: %v, %v", steps, again)
	}
	for _, s := range steps {
		m.run(s)
	}
}

// checkNodeIDs records the nodeid of each group's primary row, and checks that it has not changed.
func (m *model) checkNodeIDs(known map[fsm.GroupID]int) {
	for _, r := range m.nodes[0].Rows {
		if !r.IsPrimary() || m.lost[r.Group] {
			known[r.Group] = max(known[r.Group], 0)
			if r.IsPrimary() {
				known[r.Group] = r.NodeID
			}
			continue
		}
		if id, ok := known[r.Group]; ok && id != 0 && id != r.NodeID {
			m.t.Fatalf("group %d had row %d, now %d", r.Group, id, r.NodeID)
		}
		known[r.Group] = r.NodeID
	}
}

func TestOnlyTheRowsOfPrimariesAffectRouting(t *testing.T) {
	primary, standby := Row{NodeID: 2, Role: RolePrimary}, Row{NodeID: 3, Role: RoleSecondary}
	actual := map[fsm.GroupID]Actual{0: {Rows: []Row{primary, standby}}, 1: {Rows: []Row{primary, standby}}}
	for step, want := range map[Step]bool{
		UpdateNode{NodeID: 2}: true, UpdateNode{NodeID: 3}: false,
		UpdateRow{Node: 1, NodeID: 2}: true, UpdateRow{Node: 1, NodeID: 3}: false,
		CopyRow{Row: primary}: true, CopyRow{Row: standby}: false,
		FixRow{Was: standby, Row: primary}: true, FixRow{Was: standby, Row: standby}: false,
		ActivateNode{Row: primary}: true, AddNode{Group: 2}: false,
	} {
		if got := CorrectsRouting(step, actual); got != want {
			t.Errorf("%T%+[1]v: got %v, want %v", step, got, want)
		}
	}
}
