package view_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/api/rest"
	"matriarch/internal/leader"
	"matriarch/internal/view"
	"matriarch/test/harness/uitest"
	"matriarch/test/harness/viewtest"
)

func TestMembersInOrder(t *testing.T) {
	var got []string
	for _, m := range view.Members(viewtest.Status(viewtest.Coord1)) {
		got = append(got, m.Name+" "+m.Role+" "+string(m.State))
	}
	want := []string{
		"coord-1 Primary running", "coord-2 Quorum Standby streaming", "coord-3 Standby streaming",
		"work1-2 Primary running", "work1-1 Quorum Standby streaming",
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

func TestLagComesFromThePrimary(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1) // The report of coord-3 is 16 MB older than its primary's.
	st.Lags = map[fsm.NodeID]lease.Lag{viewtest.Coord3: {Replay: 8}}
	members := view.Members(st)
	m := members[slices.IndexFunc(members, func(m view.Member) bool { return m.ID == viewtest.Coord3 })]
	require.EqualValues(t, 0, *m.ReceiveLag)
	require.EqualValues(t, 8, *m.ReplayLag)
}

// TestWithoutLeader checks that a node without a Raft leader shows its own state, and every other node's as unknown.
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

// TestFollowerShowsDeadMemberAsSilent checks that a Raft follower's status shows a dead member as silent, and not as
// running.
func TestFollowerShowsDeadMemberAsSilent(t *testing.T) {
	st := viewtest.Status(viewtest.Coord2)
	st.SilentMembers = map[fsm.NodeID]time.Duration{viewtest.Coord1: 42 * time.Second}
	for _, m := range view.Members(st) {
		if dead := m.ID == viewtest.Coord1; dead != m.Silent || dead && m.State != "silent for 42s" {
			t.Errorf("%s is %q", m.Name, m.State)
		}
	}
}

func TestRebootedHolderIsNoPrimary(t *testing.T) {
	st := uitest.New(t, "healthy", rest.Access{}).Status(t.Context())
	st.LeaderDecisions = map[fsm.GroupID]leader.Decision{0: {Class: decide.ClassAwaitingLeaseEnd}}
	c := view.NewCluster(st)
	holder := slices.IndexFunc(c.Members, func(m view.Member) bool { return m.ID == st.State.Groups[0].Lease.Holder })
	require.Equal(t, view.RoleFormerPrimary, c.Members[holder].Role)
	require.True(t, slices.ContainsFunc(c.Problems, func(p view.Problem) bool { return p.Code == "no-primary" }))
}

func TestFormerPrimaryIsNoStandby(t *testing.T) {
	epoch := fsm.Epoch{Inc: 1, N: 1}
	for name, tc := range map[string]struct {
		node   fsm.NodeID
		report fsm.Report
		want   string
	}{
		"died":     {"work1-1", fsm.Report{Role: fsm.RolePrimary, Epoch: epoch}, view.RoleFormerPrimary},
		"stopped":  {"work1-1", fsm.Report{State: fsm.StateStopped}, view.RoleFormerPrimary},
		"rejoined": {"work1-1", fsm.Report{Role: fsm.RoleStandby}, view.RoleStandby},
		"standby":  {"coord-2", fsm.Report{State: fsm.StateStopped}, view.RoleStandby},
	} {
		c := uitest.New(t, "healthy", rest.Access{}) // The node work1-2 has replaced work1-1.
		st := c.Status(t.Context())
		viewtest.ChangeNode(&st, tc.node, func(n *fsm.Node) { n.Report = tc.report })
		viewtest.ChangeGroup(&st, st.State.Nodes[tc.node].Group, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
		members := view.Members(st)
		m := members[slices.IndexFunc(members, func(m view.Member) bool { return m.ID == tc.node })]
		require.Equal(t, tc.want, m.Role, name)
	}
}
