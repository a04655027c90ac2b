package decide

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// withFailsafe turns failsafe mode on, with all three members eligible to become primary.
func withFailsafe(g *fsm.Group) { g.Failsafe, g.Eligible = true, []fsm.NodeID{"a", "b", "c"} }

func TestShouldRequestPledges(t *testing.T) {
	view := func(edit ...func(*FailsafeView, *fsm.Group)) FailsafeView {
		v := FailsafeView{
			Self: "a", Instance: "h-ia", LeaseLeft: 2 * time.Second, Confirmed: true,
			Sentinel: Sentinel{Connected: true, Postmaster: 7, Primary: true, Epoch: ep(1)},
		}
		v.State = newState(append([]func(*fsm.Group){withFailsafe}, func(g *fsm.Group) {
			for _, f := range edit {
				f(&v, g)
			}
		})...)
		return v
	}
	won := map[string]bool{}
	for _, tc := range []struct {
		name string
		rule string
		edit func(*FailsafeView, *fsm.Group)
	}{
		{"no node answers", "F90", func(*FailsafeView, *fsm.Group) {}},
		{"at the threshold", "F90", func(v *FailsafeView, _ *fsm.Group) { v.LeaseLeft = 3 * time.Second }},
		{"off", "F10", func(_ *FailsafeView, g *fsm.Group) { g.Failsafe = false }},
		{"under maintenance", "F15", func(_ *FailsafeView, g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} }},
		{"another holds the lease", "F20", func(_ *FailsafeView, g *fsm.Group) { g.Lease.Holder = "b" }},
		{
			"another sentinel of this node holds the lease",
			"F20", func(_ *FailsafeView, g *fsm.Group) { g.Lease.Instance = "old" },
		},
		{"revoked", "F20", func(_ *FailsafeView, g *fsm.Group) { g.Lease.Revoked = true }},
		{"not open yet", "F20", func(_ *FailsafeView, g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} }},
		{"PostgreSQL is a standby", "F20", func(v *FailsafeView, _ *fsm.Group) { v.Sentinel.Primary = false }},
		{"no PostgreSQL", "F20", func(v *FailsafeView, _ *fsm.Group) { v.Sentinel.Postmaster = 0 }},
		{"promoted under another epoch", "F20", func(v *FailsafeView, _ *fsm.Group) { v.Sentinel.Epoch = ep(9) }},
		{"the lease has expired", "F20", func(v *FailsafeView, _ *fsm.Group) { v.LeaseLeft = 0 }},
		{"sentinel silent", "F30", func(v *FailsafeView, _ *fsm.Group) { v.Sentinel.SinceAnswer = SentinelSilence }},
		{"sentinel gone", "F30", func(v *FailsafeView, _ *fsm.Group) { v.Sentinel.Connected = false }},
		{"agent started since the last answer", "F40", func(v *FailsafeView, _ *fsm.Group) { v.Confirmed = false }},
		{"the list is not in force", "F50", func(_ *FailsafeView, g *fsm.Group) { g.Eligible = nil }},
		{"the lease was just renewed", "F60", func(v *FailsafeView, _ *fsm.Group) { v.LeaseLeft = 4 * time.Second }},
	} {
		r := ShouldRequestPledges(view(tc.edit))
		won[r.Rule] = true
		if r.Rule != tc.rule || r.Action != (tc.rule == "F90") {
			t.Errorf("%s: rule %s (%s) requests pledges: %v; want %s", tc.name, r.Rule, r.Name, r.Action,
				tc.rule)
		}
	}
	for _, r := range FailsafeRules {
		if !won[r.ID] {
			t.Errorf("no example matches rule %s (%s)", r.ID, r.Name)
		}
	}
}

func TestMayPledge(t *testing.T) {
	base := func() PledgeView {
		return PledgeView{
			Self: "b", State: newState(withFailsafe), SinceLeaderContact: -1,
			Sentinel: Sentinel{Connected: true, Postmaster: 8},
			Local:    Local{Promise: ep(1), Lineage: map[fsm.Timeline]fsm.Epoch{2: ep(1)}},
			Request:  PledgeRequest{Group: 0, Holder: "a", Epoch: ep(1), Length: 5 * time.Second},
		}
	}
	group := func(v *PledgeView, f func(*fsm.Group)) {
		g := v.State.Groups[0]
		f(&g)
		v.State.Groups[0] = g
	}
	won := map[string]bool{}
	for _, tc := range []struct {
		name, rule, text string
		edit             func(*PledgeView)
	}{
		{"an idle standby", "W90", "5s", func(*PledgeView) {}},
		{"without data", "W90", "", func(v *PledgeView) { v.Local, v.Sentinel.Postmaster = Local{}, 0 }},
		{"its copy of the state is old", "W90", "", func(v *PledgeView) { v.Request.Epoch = ep(7) }},
		{
			"the last contact with a leader is old",
			"W90", "", func(v *PledgeView) { v.SinceLeaderContact = time.Minute },
		},
		{"another group", "W10", "group 3", func(v *PledgeView) { v.Request.Group = 3 }},
		{"not a member", "W10", "group 0", func(v *PledgeView) { v.Self = "x" }},
		{"requested by the member itself", "W10", "", func(v *PledgeView) { v.Request.Holder = "b" }},
		{"no length", "W20", "0s", func(v *PledgeView) { v.Request.Length = 0 }},
		{"excessive length", "W20", "", func(v *PledgeView) { v.Request.Length = time.Hour }},
		{"promoting", "W30", "being promoted", func(v *PledgeView) { v.Promoting = true }},
		{"primary", "W40", "writable", func(v *PledgeView) { v.Sentinel.Primary, v.Sentinel.Epoch = true, ep(1) }},
		{"a promotion was requested", "W40", "1.2", func(v *PledgeView) { v.Sentinel.Epoch = ep(2) }},
		{"an unmanaged server", "W40", "", func(v *PledgeView) { v.Local.Unmanaged = true }},
		{"promised a newer epoch", "W50", "1.2", func(v *PledgeView) { v.Local.Promise = ep(2) }},
		{"was primary under a newer epoch", "W50", "1.3", func(v *PledgeView) { v.Local.Lineage[0] = ep(3) }},
		{
			"the state has a newer epoch",
			"W50", "1.2", func(v *PledgeView) { group(v, func(g *fsm.Group) { g.Epoch = ep(2) }) },
		},
		{"expired", "W60", "has ended", func(v *PledgeView) { group(v, freeLease) }},
		{
			"revoked",
			"W60", "has ended", func(v *PledgeView) { group(v, func(g *fsm.Group) { g.Lease.Revoked = true }) },
		},
		{
			"recent contact with a leader",
			"W70", "300ms", func(v *PledgeView) { v.SinceLeaderContact = 300 * time.Millisecond },
		},
		{"a short lease leaves no time to wait", "W90", "", func(v *PledgeView) {
			v.SinceLeaderContact = 1300 * time.Millisecond
		}},
		{"a non-voter of an idle cluster", "W70", "", func(v *PledgeView) {
			v.SinceLeaderContact, v.Request.Length = 1300*time.Millisecond, 20*time.Second
		}},
		{"the member is the leader", "W70", "", func(v *PledgeView) { v.SinceLeaderContact = 0 }},
		{"its sentinel is silent", "W80", "sentinel", func(v *PledgeView) { v.Sentinel.Connected = false }},
	} {
		v := base()
		tc.edit(&v)
		r := MayPledge(v)
		text := r.Reason.String()
		won[r.Rule] = true
		require.Equal(t, tc.rule, r.Rule, tc.name)
		require.Equal(t, tc.rule == "W90", r.Action, tc.name)
		require.Contains(t, text, tc.text, tc.name)
		require.NotEmpty(t, text, tc.name)
	}
	for _, r := range PledgeRules {
		if !won[r.ID] {
			t.Errorf("no example matches rule %s (%s)", r.ID, r.Name)
		}
	}
}

// TestIneligibleNewMemberIsNotElected checks that a member cannot become primary by any method until a primary has
// recorded it as eligible.
func TestIneligibleNewMemberIsNotElected(t *testing.T) {
	listed := edit(func(g *fsm.Group) { g.Eligible = []fsm.NodeID{"a", "b"} })
	newcomer := func(v *GroupView) { v.Recruits = []Recruit{rec("b", 200), rec("c", 300)} }
	p := Cluster(election(listed, newcomer, edit(func(g *fsm.Group) { g.Mode = fsm.Off })))
	if p.Rule != "C340" && !strings.Contains(p.Reason.String(), "n-b") {
		t.Errorf("%s: %s", p.Rule, p.Reason.String())
	}
	trusted := election(listed, func(v *GroupView) { v.Recruits = []Recruit{rec("c", 300)} }, manualFailover("c", true))
	p = Cluster(trusted)
	if p.Rule != "C340" && p.Rule != "C330" || !strings.Contains(p.Reason.String(), "failsafe") {
		t.Errorf("trusted by an operator: %s: %s", p.Rule, p.Reason.String())
	}
	s := newState()
	g := s.Groups[0]
	g.Eligible = []fsm.NodeID{"a", "b"}
	why := SwitchoverObstacle(s, g, s.Nodes["c"], nil).String()
	if !strings.Contains(why, "recorded it as eligible") {
		t.Errorf("unexpected obstacle to a switchover: %q", why)
	}
}
