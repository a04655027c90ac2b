package view_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/view"
	"matriarch/test/harness/turn"
	"matriarch/test/harness/viewtest"
)

func TestMembersInOrder(t *testing.T) {
	var got []string
	for _, m := range view.Members(viewtest.Status(viewtest.Coord1)) {
		got = append(got, m.Name+" "+m.Role+" "+string(m.State))
	}
	want := []string{
		"coord-1 Primary running", "coord-2 Quorum Standby streaming", "coord-3 Standby streaming", "work1-2 Primary running", "work1-1 Quorum Standby streaming",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestLag(t *testing.T) {
	for _, m := range view.Members(viewtest.Status(viewtest.Coord1)) {
		switch m.Name {
		case "coord-1":
			if m.ReplayLag != nil || m.ReceiveLag != nil {
				t.Error("a primary lags behind itself")
			}
		case "coord-3":
			if m.ReplayLag == nil || *m.ReplayLag != 16<<20 {
				t.Errorf("lag of coord-3: %v", m.ReplayLag)
			}
		}
	}
}

// TestWithoutLeader: what a node heard last says nothing of now, but of itself it knows.
func TestWithoutLeader(t *testing.T) {
	st := viewtest.Status(viewtest.Coord2)
	st.Raft.Leader, st.Raft.Leads, st.Raft.LastContact = "", false, 93*time.Second
	self := *st.Self
	self.Report.State = "running"
	st.Self = &self
	for _, m := range view.Members(st) {
		want := fsm.NodeState("unknown")
		if m.ID == viewtest.Coord2 {
			want = "running"
		}
		if m.State != want {
			t.Errorf("%s is %q, want %q", m.Name, m.State, want)
		}
	}
	if f := view.NewCluster(st); !strings.Contains(f.HealthProblems[0], "majority of the voters (coord-1") {
		t.Errorf("%q", f.HealthProblems)
	}
}

// TestFollowerKnowsTheDead: whoever asks a node that does not lead is not told that a dead member runs.
func TestFollowerKnowsTheDead(t *testing.T) {
	st := viewtest.Status(viewtest.Coord2)
	st.Missed = map[fsm.NodeID]time.Duration{viewtest.Coord1: 42 * time.Second}
	for _, m := range view.Members(st) {
		if dead := m.ID == viewtest.Coord1; dead != m.Silent || dead && m.State != "silent for 42s" {
			t.Errorf("%s is %q", m.Name, m.State)
		}
	}
}

func TestNotesDoNotAffectHealth(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	g, n := st.State.Groups[1], st.State.Nodes[viewtest.Coord2]
	g.Retired, st.Metadata.Left = true, []string{"old"}
	g.Paused, n.Report.SetAside = true, 2
	n.Report.Conditions.Add(fsm.WeakFence.With(), fsm.SocketRemoved.With("/s"))
	st.State.Groups[1], st.State.Nodes[n.ID] = g, n
	f := view.NewCluster(st)
	if !f.Healthy || len(f.Notes) != 6 {
		t.Errorf("troubles %q, notes %q", f.HealthProblems, f.Notes)
	}
}

// Settings that a failover would change are named, by groups; those of a host's size are its own business, and silence
// proves nothing.
func TestSettingsDiffer(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	set := func(id fsm.NodeID, conditions fsm.Conditions, kv map[string]string) {
		n := st.State.Nodes[id]
		n.Settings, n.Report.Conditions = kv, conditions
		st.State.Nodes[id] = n
	}
	set(viewtest.Coord1, nil, map[string]string{"archive_mode": "a", "archive_command": "b", "shared_buffers": "c", "postgresql.hba": "d"})
	set(viewtest.Coord2, fsm.Conditions{fsm.ConfigOutdated.With("one thing"), fsm.ConfigOutdated.With("and another")}, map[string]string{"archive_command": "x", "shared_buffers": "y", "postgresql.hba": "d", "wal_compression": "e"})
	set(viewtest.Work1, nil, map[string]string{"postgresql.hba": "z"})
	g := st.State.Groups[0]
	g.SyncCount = 3
	st.State.Groups[0] = g
	f := view.NewCluster(st)
	want := []string{
		"coord-2: one thing", "coord-2: and another",
		"a failover from coord-1 to coord-2 would change these settings: archive_command, archive_mode, wal_compression",
		"group 0: synchronous_node_count is 3, but 1 standby can confirm commits",
	}
	if diff := cmp.Diff(want, f.Notes); diff != "" || !f.Healthy {
		t.Errorf("healthy %v: %s", f.Healthy, diff)
	}
}

// TestWritableNeedsEverything: each single fact missing is enough to say no.
func TestWritableNeedsEverything(t *testing.T) {
	if ok, why := viewtest.Status(viewtest.Coord1).Writable(); !ok {
		t.Fatal(why)
	}
	turn.Property(t, func(t *rapid.T) {
		st := viewtest.Status(viewtest.Coord1)
		g := st.State.Groups[0]
		broken := map[string]func(){
			"holder":   func() { g.Lease.Holder = viewtest.Coord2 },
			"free":     func() { g.Lease = fsm.Lease{} },
			"revoked":  func() { g.Lease.Revoked = true },
			"opened":   func() { g.Sync.Confirmed = fsm.Epoch{Inc: 1, N: 1} },
			"epoch":    func() { st.Self.Epoch = fsm.Epoch{Inc: 1, N: 1} },
			"lease":    func() { st.Self.LeaseLeft = 0 },
			"sentinel": func() { st.Self.Writable = false },
			"down":     func() { st.Self.Postgres.Reachable = false },
			"recovery": func() { st.Self.Postgres.InRecovery = true },
		}
		for _, name := range rapid.SliceOfNDistinct(rapid.SampledFrom(slices.Sorted(maps.Keys(broken))), 1, 4, rapid.ID).Draw(t, "broken") {
			broken[name]()
		}
		if rapid.Bool().Draw(t, "no self") {
			st.Self = nil
		}
		st.State.Groups[0] = g
		if ok, why := st.Writable(); ok || why == "" {
			t.Fatalf("writable %v, because %q", ok, why)
		}
	})
}

func TestNewSelfAgesTheLease(t *testing.T) {
	snap := &agent.Snapshot{
		At:        viewtest.Now,
		View:      decide.View{LeaseLeft: 4 * time.Second, Sentinel: decide.Sentinel{Connected: true, Primary: true}},
		Plan:      decide.Plan{Rule: "R300"},
		Decisions: []agent.Decision{{At: viewtest.Now.Add(-time.Hour), Rule: "R300"}},
	}
	s := view.NewSelf(snap, viewtest.Now.Add(time.Second), view.Processes{})
	if s.LeaseLeft != 3*time.Second || s.Age != time.Second || !s.Since.Equal(viewtest.Now.Add(-time.Hour)) {
		t.Errorf("%+v", s)
	}
	if s := view.NewSelf(snap, viewtest.Now.Add(time.Minute), view.Processes{}); s.LeaseLeft != 0 {
		t.Errorf("a stuck loop has %s of its lease left", s.LeaseLeft)
	}
	if view.NewSelf(nil, viewtest.Now, view.Processes{}) != nil {
		t.Error("something of nothing")
	}
}
