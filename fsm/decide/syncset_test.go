package decide

import (
	"fmt"
	"testing"

	"matriarch/fsm"
)

func TestInitialSyncSet(t *testing.T) {
	bc, abcd := []fsm.NodeID{"b", "c"}, []fsm.NodeID{"a", "b", "c", "d"}
	for _, tc := range []struct {
		g         fsm.Group
		followers []fsm.NodeID
		want      fsm.SyncSet
	}{
		{fsm.Group{Mode: fsm.Off, SyncCount: 2, Strict: true}, bc, fsm.SyncSet{}},
		{fsm.Group{Mode: fsm.Quorum}, nil, fsm.SyncSet{}},
		{fsm.Group{Mode: fsm.Quorum}, bc, fsm.NewSyncSet(1, bc...)},
		{fsm.Group{Mode: fsm.On, SyncCount: 3}, bc, fsm.NewSyncSet(2, bc...)},
		{fsm.Group{Mode: fsm.On, SyncCount: 2, Strict: true}, bc, fsm.NewSyncSet(2, bc...)},
		{fsm.Group{Mode: fsm.Quorum, SyncCount: 3, Strict: true}, bc, fsm.NewSyncSet(3, abcd...)},
		{fsm.Group{Mode: fsm.Quorum, Strict: true}, nil, fsm.NewSyncSet(1, abcd...)},
	} {
		if got := InitialSyncSet(tc.g, fsm.NewState().MinStandbys(tc.g, ""), tc.followers, abcd); !got.Equal(tc.want) {
			t.Errorf("%s with %v: %+v, want %+v", tc.g.Replication(), tc.followers, got, tc.want)
		}
	}
}

func TestSyncOrder(t *testing.T) {
	s := newState()
	n := s.Nodes["c"]
	n.Tags.SyncPriority = 5
	s.Nodes["c"] = n
	if got := SyncOrder(s, fsm.Group{Mode: fsm.On}, []fsm.NodeID{"a", "b", "c"}); fmt.Sprint(got) != "[c a b]" {
		t.Errorf("order %v", got)
	}
	if got := SyncOrder(s, fsm.Group{Mode: fsm.Quorum}, []fsm.NodeID{"a"}); got != nil {
		t.Errorf("quorum has an order: %v", got)
	}
}

// TestNextSyncChange checks specific changes of the synchronous set that the property tests do not assert.
func TestNextSyncChange(t *testing.T) {
	maxLag := group(func(g *fsm.Group) { g.SyncLag = 100 })
	onlyB := group(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b")} })
	strict := group(func(g *fsm.Group) { g.Strict = true })
	leavingC := group(func(g *fsm.Group) {
		g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c"), fsm.NewSyncSet(1, "b")}
	})
	slowB := func(v *View) { v.PG.Senders[0].BehindFor = maxJoinDelay }
	for _, tc := range []struct {
		name string
		edit func(*View)
		want string // want is the next synchronous set, or empty for no change.
	}{
		{"a lagging standby is removed", combine(maxLag, lags("c", 101)), "1 [b]"},
		{"a standby at the lag limit stays", combine(maxLag, lags("c", 100)), ""},
		{"strict and enough others", combine(maxLag, strict, lags("c", 101)), "1 [b]"},
		{"strict and too few others", combine(maxLag, strict, withSyncSet(2, "b", "c"), lags("c", 101)), ""},
		{"k rises", group(func(g *fsm.Group) { g.SyncCount = 2 }), "2 [b c]"},
		{"k rises as far as it can", group(func(g *fsm.Group) { g.SyncCount = 3 }), "2 [b c]"},
		{
			"strict k rises above the number of standbys",
			group(func(g *fsm.Group) { g.SyncCount, g.Strict = 3, true }), "3 [b c]",
		},
		{"no rejoin above half the lag limit", combine(maxLag, onlyB, lags("c", 51)), ""},
		{"rejoin at half the lag limit", combine(maxLag, onlyB, lags("c", 50)), "1 [b c]"},
		{
			"a member joins, then k rises",
			group(func(g *fsm.Group) { g.SyncCount, g.Sync.Sets = 2, []fsm.SyncSet{fsm.NewSyncSet(1, "b")} }),
			"1 [b c]",
		},
		{"k falls before the standby is removed", combine(maxLag, withSyncSet(2, "b", "c"), lags("c", 101)), "1 [b c]"},
		{"the standby is removed after k has fallen", combine(group(func(g *fsm.Group) {
			g.SyncCount, g.SyncLag = 2, 100
			g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(2, "b", "c"), fsm.NewSyncSet(1, "b", "c")}
		}), lags("c", 101)), "1 [b]"},
		{"no standby enters during a change that is about to end", leavingC, ""},
		{"a fast standby enters during a change that waits for a slow one", combine(leavingC, slowB), "1 [b c]"},
		{"mode off removes all standbys", group(func(g *fsm.Group) { g.Mode = fsm.Off }), "0 []"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p, _, ok := nodeFacts(primary(tc.edit)).nextSyncChange()
			got := ""
			if ok {
				got = formatSyncSet(p)
			}
			if got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func combine(fs ...func(*View)) func(*View) {
	return func(v *View) {
		for _, f := range fs {
			f(v)
		}
	}
}

func lags(id fsm.NodeID, n int64) func(*View) {
	return func(v *View) {
		for i := range v.PG.Senders {
			if v.PG.Senders[i].Node == id {
				v.PG.Senders[i].Lag = n
			}
		}
	}
}

func formatSyncSet(p fsm.SyncSet) string { return fmt.Sprintf("%d %v", p.K, p.S) }
