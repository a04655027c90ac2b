package view_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// TestWritableRequiresAllPreconditions checks that a node is not writable if any one of the preconditions fails.
func TestWritableRequiresAllPreconditions(t *testing.T) {
	if ok, why := viewtest.Status(viewtest.Coord1).Writable(); !ok {
		t.Fatal(why)
	}
	rapid.Check(t, func(t *rapid.T) {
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
			"readonly": func() { st.Self.Postgres.ReadOnly = true },
			"stale":    func() { st.Self.Postgres.Age = time.Minute },
			"demoting": func() { g.Op = &fsm.Operation{Kind: fsm.Restart, Phase: fsm.Demote, Epoch: g.Epoch} },
			"foreign":  func() { st.Self.Report.Conditions.Add(fsm.ForeignData.With("1", coded.AsExpected("2"))) },
		}
		names := rapid.SampledFrom(slices.Sorted(maps.Keys(broken)))
		for _, name := range rapid.SliceOfNDistinct(names, 1, 4, rapid.ID).Draw(t, "broken") {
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
	require.Equal(t, 3*time.Second, s.LeaseLeft, s)
	require.Equal(t, time.Second, s.Age)
	require.True(t, s.Since.Equal(viewtest.Now.Add(-time.Hour)), s)
	if s := view.NewSelf(snap, viewtest.Now.Add(time.Minute), view.Processes{}); s.LeaseLeft != 0 {
		t.Errorf("a snapshot older than the lease still shows %s of it left", s.LeaseLeft)
	}
	if view.NewSelf(nil, viewtest.Now, view.Processes{}) != nil {
		t.Error("NewSelf returned a value for a nil snapshot")
	}
}

func TestClientProbeMakesPrimaryReadOnly(t *testing.T) {
	probe := fsm.ClientProbe{AllDatabasesAreReadOnly: true}
	snap := &agent.Snapshot{At: viewtest.Now, Report: fsm.Report{Clients: probe}}
	s := view.NewSelf(snap, viewtest.Now, view.Processes{})
	require.True(t, s.Postgres.ReadOnly, "ReadOnly of %+v", s.Postgres)
}
