package fsm

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// planTakeover returns the command that adopts a strict group with the primary a and the standby b.
func planTakeover(edits ...func(*TakeoverGroup)) TakeoverMove {
	g := TakeoverGroup{
		Primary: Initialised{0, "a", "sys", 1}, Settings: SettingValues{"mode": "on", "strict": "true"},
		Slots: []Slot{{Name: "offsite", Type: Physical}},
		Sync:  &InheritedSync{K: 1, Names: map[NodeID]string{"b": "db2"}},
	}
	for _, edit := range edits {
		edit(&g)
	}
	return TakeoverMove{
		From: TakeoverStopping, To: TakeoverAdopting, By: UserAuthor("me"),
		Plan: TakeoverPlan{
			Settings: SettingValues{"name": "shop"}, Groups: []TakeoverGroup{g},
			Parameters: map[Scope]Parameters{
				ClusterScope: values("work_mem", "1MB"), NodeScope("b"): values("work_mem", "2MB"),
			},
		},
	}
}

// These sequences lead through the stages of a takeover.
var (
	takeoverPrepared = []Command{
		with(boot, func(b *Bootstrap) { b.PatroniScope = "shop" }), Join{Node: node("b", 0), Token: "t"},
	}
	takeoverStopping = seq(takeoverPrepared, TakeoverMove{From: TakeoverPrepared, To: TakeoverStopping})
	takeoverAdopting = seq(takeoverStopping, planTakeover())
	takeoverOpened   = seq(takeoverAdopting,
		grantTo("a", 0), Promoted{0, ep(1), 2, 1, 100, false, nil}, confirmSync(1, SyncSet{}))
	undoAdoption = TakeoverMove{From: TakeoverAdopting, To: TakeoverUndoing}
)

func TestTakeoverStages(t *testing.T) {
	next := map[TakeoverStage][]TakeoverStage{
		"": nil, "prepared": {"stopping", "undoing"}, "stopping": {"prepared", "adopting", "undoing"},
		"adopting": {"begun", "undoing"}, "begun": {"finished", "undoing"}, "finished": {"undoing"},
		"undoing": {"undone"}, "undone": nil,
	}
	for from, allowed := range next {
		for to := range next {
			s, _ := applyAll(t, NewState(), takeoverPrepared...)
			s.Cluster.Takeover.Stage = from
			s, res := applyAll(t, s, TakeoverMove{From: from, To: to, Plan: planTakeover().Plan})
			if res.OK != slices.Contains(allowed, to) || res.OK && s.Cluster.Takeover.Stage != to {
				t.Errorf("from %q to %q: %+v", from, to, res)
			}
		}
	}
}

func TestTakeoverRefusals(t *testing.T) {
	const unmanaged = "does not manage the servers"
	undoing := seq(takeoverOpened, undoAdoption)
	for name, c := range map[string]struct {
		setup   []Command
		command Command
		want    string
	}{
		"outdated stage":          {takeoverPrepared, undoAdoption, `its stage is "prepared"`},
		"initdb beside Patroni":   {takeoverPrepared, Claim{0, "a"}, unmanaged},
		"setting before the plan": {takeoverStopping, setGroup("mode", "off"), unmanaged},
		"unplanned group": {
			seq(takeoverStopping, Join{Node: node("w", 1), Token: "t"}), planTakeover(), "no primary for group 1",
		},
		"invalid setting": {
			takeoverStopping, planTakeover(func(g *TakeoverGroup) { g.Settings["mode"] = "often" }), "often",
		},
		"strict without inherited standbys": {
			seq(takeoverStopping, planTakeover(func(g *TakeoverGroup) { g.Sync = nil })), grantTo("a", 0), "strict",
		},
		"strict with an empty set": {takeoverOpened, proposeSync(1, SyncSet{}), "strict"},
		"undo during a promotion":  {seq(takeoverAdopting, grantTo("a", 0)), undoAdoption, "no primary"},
		"undo in maintenance":      {seq(takeoverOpened, MaintenanceSet{On: true}), undoAdoption, "maintenance"},
		"grant during an undo":     {seq(takeoverAdopting, undoAdoption), grantTo("a", 0), unmanaged},
		"failover during an undo":  {undoing, failoverTo("b", true), unmanaged},
		"successor without an undo": {
			takeoverOpened, TakeoverSuccessorSet{Lost: "a", Successor: "b"}, "not being undone",
		},
		"second successor": {
			seq(undoing, TakeoverSuccessorSet{Lost: "a", Successor: "b"}),
			TakeoverSuccessorSet{Lost: "a", Successor: "a"},
			"not the primary",
		},
		"maintenance end requested": {undoing, MaintenanceSet{}, unmanaged},
		"maintenance end reported":  {undoing, MaintenanceOver{}, unmanaged},
	} {
		before, _ := applyAll(t, NewState(), c.setup...)
		after, res := applyAll(t, NewState(), seq(c.setup, c.command)...)
		require.False(t, res.OK, "%s: %+v", name, res)
		require.Contains(t, res.Reason, c.want, name)
		require.Equal(t, before.Cluster.Takeover, after.Cluster.Takeover, name)
	}
}

func TestTakeoverPlanEntersState(t *testing.T) {
	s, _ := applyAll(t, NewState(), takeoverAdopting...)
	g := s.Groups[0]
	require.Equal(t, "sys", g.SystemID, g)
	require.EqualValues(t, "a", g.LastHolder)
	require.True(t, g.Strict, g)
	require.Len(t, g.Slots, 1)
	require.Equal(t, "shop", s.Cluster.Settings.Name)
	for id, want := range map[NodeID]string{"a": "1MB", "b": "2MB"} {
		if got := s.findParameter(s.Nodes[id], "work_mem"); got != want {
			t.Errorf("work_mem of %s is %q, want %s", id, got, want)
		}
	}
}

func TestUndoBeginsMaintenance(t *testing.T) {
	s, res := applyAll(t, NewState(), seq(takeoverOpened, undoAdoption)...)
	if s.Groups[0].Maintenance == nil || s.Cluster.Takeover.UndoneFrom != TakeoverAdopting {
		t.Errorf("%+v: %+v", res, s.Cluster.Takeover)
	}
}

func TestFirstSyncSetEndsInheritedSync(t *testing.T) {
	for name, c := range map[string]struct {
		commands []Command
		hasEnded bool
	}{
		"empty set": {takeoverOpened, false},
		"proposal":  {seq(takeoverOpened, proposeSync(1, NewSyncSet(1, "b"))), true},
		"grant":     {seq(takeoverAdopting, grantTo("a", 0, "b")), true},
	} {
		s, res := applyAll(t, NewState(), c.commands...)
		g := s.Groups[0]
		require.True(t, res.OK, "%s: %+v", name, res)
		require.Equal(t, c.hasEnded, g.InheritedSync == nil, "%s: %+v", name, g.InheritedSync)
		require.Equal(t, c.hasEnded, g.IsStrict(), name)
	}
}

func TestUndoWithLostPrimary(t *testing.T) {
	undo := with(undoAdoption, func(c *TakeoverMove) { c.Lost = []NodeID{"a"} })
	s, res := applyAll(t, NewState(),
		seq(takeoverAdopting, grantTo("a", 0), undo, TakeoverSuccessorSet{Lost: "a", Successor: "b"})...)
	if g := s.Groups[0]; g.Maintenance == nil || g.PrimaryForPatroni() != "b" {
		t.Errorf("%+v: %+v", res, g)
	}
}
