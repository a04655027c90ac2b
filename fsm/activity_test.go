package fsm

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// activityCase says how a test starts an activity in a group.
type activityCase struct {
	// begin returns the Raft command that starts the activity. It is nil if the activity has no such command.
	begin func(id string, g GroupID) Command
	// run makes the state show an activity that no command starts in this cluster.
	run func(s *State, g GroupID)
}

func beginOperationCase(kind OperationKind, due time.Time) func(string, GroupID) Command {
	return func(id string, g GroupID) Command {
		return OperationPut{Group: g, Operation: Operation{ID: id, Kind: kind, Due: due}}
	}
}

var activityCases = map[Activity]activityCase{
	ActivitySwitchover: {begin: beginOperationCase(Switchover, time.Time{})},
	ActivityRestart:    {begin: beginOperationCase(Restart, time.Time{})},
	ActivityFailover:   {begin: beginOperationCase(Failover, time.Time{})},
	ActivitySchedule:   {begin: beginOperationCase(Restart, testTime.Add(time.Hour))},
	ActivityRestore: {begin: func(id string, g GroupID) Command {
		return RestoreBegin{Group: g, All: true, ID: id, To: testTime}
	}},
	ActivityMaintenance: {begin: func(_ string, g GroupID) Command {
		return MaintenanceSet{Group: g, On: true, For: time.Hour}
	}},
	ActivityTakeover: {run: func(s *State, _ GroupID) { s.Cluster.Takeover.Stage = TakeoverPrepared }},
	ActivityAdoption: {run: func(s *State, _ GroupID) { s.Cluster.Takeover.Stage = TakeoverAdopting }},
	ActivityUndo: {begin: func(string, GroupID) Command {
		return TakeoverMove{From: TakeoverFinished, To: TakeoverUndoing}
	}},
	ActivityCitusUpgrade: {run: func(s *State, g GroupID) {
		for id, n := range s.Nodes {
			n.Report.Citus.Library = "13.2.2"
			if n.Group == g {
				n.Report.Citus.Library = "14.0.1"
			}
			s.Nodes[id] = n
		}
	}},
	ActivityMajorUpgrade: {run: func(s *State, _ GroupID) {
		s.Cluster.Upgrade.Phase = UpgradePreparing
	}},
	ActivityConversion:       {},
	ActivitySiteMove:         {run: func(s *State, _ GroupID) { s.Cluster.Sites.Moving = true }},
	ActivityReinit:           {},
	ActivityCARotation:       {},
	ActivityPasswordRotation: {},
	ActivityShardMove:        {},
}

// TestAllPairsOfActivities starts each activity while each other one runs, in the same group and in another one.
func TestAllPairsOfActivities(t *testing.T) {
	changesOfPrimary := []Activity{ActivitySwitchover, ActivityRestart, ActivityFailover}
	clusterWide := []Activity{ActivityTakeover, ActivityUndo, ActivityMajorUpgrade}
	// These running activities refuse a start in any group, or only in their own. A restore concerns all groups.
	// Maintenance mode extends itself. Only Citus knows of shard moves.
	refusedBy := map[Activity]struct{ anywhere, inGroup []Activity }{
		ActivitySwitchover: {
			anywhere: slices.Concat(clusterWide, []Activity{ActivitySwitchover, ActivityRestart, ActivityRestore}),
			inGroup:  []Activity{ActivityFailover, ActivityMaintenance},
		},
		ActivityRestart: {
			anywhere: slices.Concat(clusterWide, []Activity{ActivitySwitchover, ActivityRestart, ActivityRestore}),
			inGroup:  []Activity{ActivityFailover, ActivityMaintenance},
		},
		ActivityFailover: {
			anywhere: clusterWide,
			inGroup:  slices.Concat(changesOfPrimary, []Activity{ActivityMaintenance}),
		},
		ActivitySchedule: {
			anywhere: clusterWide,
			inGroup:  []Activity{ActivitySchedule},
		},
		ActivityReinit: {
			anywhere: []Activity{ActivityUndo, ActivityMajorUpgrade},
			inGroup:  []Activity{ActivityMaintenance},
		},
		ActivityRestore: {
			anywhere: slices.Concat(changesOfPrimary, clusterWide,
				[]Activity{ActivityRestore, ActivityMaintenance, ActivityAdoption}),
		},
		ActivityMaintenance: {
			anywhere: slices.Concat(clusterWide, []Activity{ActivityRestore}),
			inGroup:  changesOfPrimary,
		},
		ActivityTakeover: {},
		ActivityUndo: {
			anywhere: slices.Concat(changesOfPrimary, clusterWide, []Activity{ActivityRestore, ActivityMaintenance}),
		},
		ActivityAdoption: {},
		ActivityCitusUpgrade: {
			anywhere: slices.Concat(clusterWide, []Activity{ActivityRestore, ActivityMaintenance, ActivityAdoption}),
		},
		ActivityCARotation: {},
		ActivityMajorUpgrade: {
			anywhere: slices.Concat(changesOfPrimary, clusterWide,
				[]Activity{
					ActivitySchedule, ActivityRestore, ActivityMaintenance, ActivityAdoption, ActivityCitusUpgrade,
					ActivitySiteMove,
				}),
		},
		ActivitySiteMove: {
			anywhere: slices.Concat(clusterWide,
				[]Activity{ActivityRestore, ActivityMaintenance, ActivityCitusUpgrade}),
		},
		ActivityConversion: {
			anywhere: slices.Concat(clusterWide, []Activity{ActivityRestore}),
			inGroup:  slices.Concat(changesOfPrimary, []Activity{ActivityMaintenance}),
		},
		ActivityPasswordRotation: {
			anywhere: slices.Concat(clusterWide, []Activity{ActivityAdoption}),
		},
		ActivityShardMove: {
			anywhere: slices.Concat(clusterWide,
				[]Activity{
					ActivitySwitchover, ActivityRestart, ActivityRestore, ActivityCitusUpgrade, ActivityAdoption,
				}),
		},
	}
	if len(activityCases) != len(Exclusions) {
		t.Fatalf("%d activities have a case, and %d have a row", len(activityCases), len(Exclusions))
	}
	for second := range Exclusions {
		for first, running := range activityCases {
			for _, group := range []GroupID{0, 1} {
				s, _ := applyAll(t, NewState(), citusBackedUp...)
				s.Cluster.Takeover.Stage = TakeoverFinished
				if running.run != nil {
					running.run(s, 0)
				} else if running.begin != nil {
					var res Result
					s, res = applyAll(t, s, running.begin("first", 0))
					if !res.OK {
						t.Fatalf("%s: %s", first, res.Reason)
					}
				}
				refusals := s.CheckStart(second, group)
				isRefused := len(refusals) > 0
				if begin := activityCases[second].begin; begin != nil {
					command := begin("second", group)
					if undo, ok := command.(TakeoverMove); ok && first == ActivityAdoption {
						undo.From = TakeoverAdopting
						command = undo
					}
					_, res := applyAll(t, s, command)
					isRefused = !res.OK
				}
				want := slices.Contains(refusedBy[second].anywhere, first) ||
					group == 0 && slices.Contains(refusedBy[second].inGroup, first)
				if isRefused != want {
					t.Errorf("%s in group %d during %s in group 0: refused is %v, want %v",
						second, group, first, isRefused, want)
				}
			}
		}
	}
}

func TestScheduledOperationDoesNotAbortARestore(t *testing.T) {
	for _, kind := range []OperationKind{Switchover, Restart} {
		s, _ := applyAll(t, NewState(), seq(backedUp, scheduleLater(requestOp(kind, "")),
			RestoreBegin{ID: "r", To: testTime}, OperationMove{ID: "op", To: Check})...)
		g := s.Groups[0]
		require.Nil(t, g.Op, kind)
		require.Nil(t, g.Scheduled, kind)
		require.Equal(t, Failed, g.LastOp.Outcome, "%s: %+v", kind, g.LastOp)
		if _, res := applyAll(t, s, RestoreMove{ID: "r"}); !res.OK {
			t.Errorf("%s: the finished copy was refused: %s", kind, res.Reason)
		}
	}
}

// TestOnlyTheseWaitForShardMoves keeps the table in line with the callers that ask Citus for shard moves:
// pause.Check, upgrade.Next and majorupgrade.Job.
func TestOnlyTheseWaitForShardMoves(t *testing.T) {
	got := slices.DeleteFunc(slices.Sorted(maps.Keys(Exclusions)), func(a Activity) bool {
		return !slices.Contains(Exclusions[a].Anywhere, ActivityShardMove)
	})
	want := []Activity{ActivityMajorUpgrade, ActivityRestart, ActivitySwitchover, ActivityCitusUpgrade}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestRestoreReplacesStuckFailover restores again after the node with the restored data was lost before its promotion.
func TestRestoreReplacesStuckFailover(t *testing.T) {
	target := testTime.Add(-time.Hour)
	ready := RestoreMove{ID: "second", Fork: &Fork{Timeline: 4, Parent: 3, At: 600}}
	s, res := applyAll(t, NewState(), seq(backedUp,
		RestoreBegin{ID: "first", To: target}, RestoreMove{ID: "first", Fork: &Fork{Timeline: 3, Parent: 2, At: 500}},
		Expire{0, ep(1)}, RestoreMove{ID: "first", Done: true},
		RestoreBegin{ID: "second", To: target}, ready, RestoreMove{ID: "second", Done: true})...)
	op := s.Groups[0].Op
	require.True(t, res.OK, res)
	require.NotNil(t, op)
	require.Equal(t, "restore-second", op.ID)
}
