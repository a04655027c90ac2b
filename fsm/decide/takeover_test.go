package decide

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// newTakeoverFacts describes a group whose primary a was adopted on timeline 3. The standby b has Patroni's name.
func newTakeoverFacts() Facts {
	epoch := fsm.Epoch{Inc: 1, N: 1}
	f := Facts{State: fsm.NewState(), Epoch: epoch, Settings: fsm.DefaultSettings(), Group: fsm.Group{
		Mode: fsm.On, Epoch: epoch, Lease: fsm.Lease{Holder: "a", Epoch: epoch}, Sync: fsm.SyncState{Confirmed: epoch},
		InheritedSync: &fsm.InheritedSync{K: 1, Names: map[fsm.NodeID]string{"b": "db2"}},
		Grants:        []fsm.Grant{{Epoch: epoch, Holder: "a", Timeline: 3, ElectedLSN: 100, ContinuesTimeline: true}},
	}}
	f.State.Cluster.Takeover.Stage = fsm.TakeoverAdopting
	f.State.Nodes = map[fsm.NodeID]fsm.Node{
		"a": {ID: "a"}, "b": {ID: "b"}, "c": {ID: "c", Tags: fsm.Tags{NoSync: true}},
	}
	return f
}

func TestReplaceInheritedSync(t *testing.T) {
	awaited, adopted := Sender{Node: "b"}, Sender{Node: "b", Streaming: true}
	lost, keep := Sender{Node: "b", MissingFor: time.Hour}, func(*fsm.Group) {}
	strict := func(g *fsm.Group) { g.Strict = true }
	for name, c := range map[string]struct {
		standby Sender
		edit    func(*fsm.Group)
		want    *fsm.SyncSet
	}{
		"awaited":         {awaited, keep, nil},
		"adopted":         {adopted, strict, new(fsm.NewSyncSet(1, "b"))},
		"lost":            {lost, keep, &fsm.SyncSet{}},
		"lost, strict":    {lost, strict, nil},
		"too few, strict": {adopted, func(g *fsm.Group) { g.Strict, g.SyncCount, g.InheritedSync.K = true, 2, 2 }, nil},
		"turned off":      {adopted, func(g *fsm.Group) { g.Mode = fsm.Off }, &fsm.SyncSet{}},
		"not open":        {adopted, func(g *fsm.Group) { g.Sync = fsm.SyncState{} }, nil},
	} {
		f := newTakeoverFacts()
		f.Self, f.PG.Senders = "a", []Sender{c.standby, {Node: "c", Streaming: true}}
		c.edit(&f.Group)
		if set, _, isDue := f.nextSyncChange(); isDue != (c.want != nil) || isDue && !set.Equal(*c.want) {
			t.Errorf("%s: got %v and %t, want %v", name, set, isDue, c.want)
		}
		if set := InitialSyncSet(f.Group, f.minStandbys(), []fsm.NodeID{"b"}, []fsm.NodeID{"b"}); set.K != 0 {
			t.Errorf("%s: the first set is %v", name, set)
		}
	}
}

func TestOnlyProvenStandbyKeepsStreamingUnderPatroniName(t *testing.T) {
	for name, edit := range map[string]func(*Facts){
		"proven":         func(*Facts) {},
		"no lineage":     func(f *Facts) { f.Local.Lineage = nil },
		"not streaming":  func(f *Facts) { f.PG.Streaming = false },
		"other upstream": func(f *Facts) { f.Conf.Upstream = "c" },
		"other epoch":    func(f *Facts) { f.Conf.Epoch.N = 7 },
		"may not follow": func(f *Facts) { f.CanFollow = false },
		"later stage":    func(f *Facts) { f.State.Cluster.Takeover.Stage = fsm.TakeoverBegun },
	} {
		f := newTakeoverFacts()
		f.IsMember, f.CanFollow, f.PG.Streaming, f.PG.Timeline, f.Conf.Upstream = true, true, true, 3, "a"
		f.Local.Lineage = map[fsm.Timeline]fsm.Epoch{3: f.Epoch}
		edit(&f)
		if f.followsEndedEpoch() == (name == "proven") {
			t.Errorf("%s: followsEndedEpoch is %t", name, f.followsEndedEpoch())
		}
	}
}

func TestAdoptedTimelineIsForeignWithoutLineage(t *testing.T) {
	f := newTakeoverFacts()
	for lineage, want := range map[fsm.Epoch]Relation{{}: Foreign, {N: 1}: Foreign, f.Epoch: Follows} {
		if got, _ := CompareHistory(f.Group, 3, 50, lineage); got != want {
			t.Errorf("lineage %v: got %s, want %s", lineage, got, want)
		}
	}
}
