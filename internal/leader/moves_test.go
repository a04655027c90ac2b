package leader

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// newMovedState returns a cluster in which the worker w1 of group 1 has a former address of group 2. The given groups
// have a primary.
func newMovedState(open ...fsm.GroupID) *fsm.State {
	s, epoch := fsm.NewState(), fsm.Epoch{Inc: 1, N: 1}
	s.Cluster.Settings.Citus, s.Cluster.Settings.Databases = true, []string{"app"}
	for i, id := range []fsm.NodeID{"c", "w1", "w2"} {
		s.Nodes[id] = fsm.Node{ID: id, Group: fsm.GroupID(i), Postgres: string(id) + ":5432"}
		s.Groups[fsm.GroupID(i)] = fsm.Group{ID: fsm.GroupID(i)}
	}
	for _, id := range open {
		s.Groups[id] = fsm.Group{
			ID: id, Epoch: epoch, Lease: fsm.Lease{Holder: s.MemberIDs(id)[0], Epoch: epoch},
			Sync: fsm.SyncState{Confirmed: epoch},
		}
	}
	displaced := s.Groups[2]
	displaced.FormerAddresses = map[string]uint64{"w1:5432": 1}
	s.Groups[2] = displaced
	return s
}

// newAddressCheck returns a check in which the coordinator has listed the given address for group 2.
func newAddressCheck(s *fsm.State, hasCoordinatorAnswered bool, listed string) *addressCheck {
	rows := []citus.RowStatus{
		{Group: 0, Role: plan.RolePrimary, Answered: hasCoordinatorAnswered},
		{Group: 2, Role: plan.RolePrimary, Wanted: "w2:5432", Actual: listed},
	}
	return &addressCheck{s, MetadataReport{Rows: []citus.Report{{Rows: rows}}}}
}

func TestNodeAtAnotherGroupsAddressWaitsForCoordinatorsRows(t *testing.T) {
	s := newMovedState(0, 2)
	mayWin := func(s *fsm.State, id fsm.NodeID, check *addressCheck) bool {
		return findAddressObstacle(s, s.Nodes[id], check).Code == ""
	}
	require.True(t, mayWin(s, "w1", newAddressCheck(s, true, "w2:5432")), "a silent worker delays nothing")
	require.True(t, mayWin(s, "w1", newAddressCheck(s, true, "matriarch-parked-2:5432")))
	require.True(t, mayWin(s, "w2", nil), "no row of another group has this address")
	down := newMovedState(2)
	require.True(t, mayWin(down, "w1", newAddressCheck(down, false, "none")), "its next primary invalidates the row")

	beforeMove := newMovedState(0, 2)
	beforeMove.Nodes["w1"] = fsm.Node{ID: "w1", Group: 1, Postgres: "earlier:5432"}
	for name, check := range map[string]*addressCheck{
		"a new leader has checked nothing":   nil,
		"the coordinator has not answered":   newAddressCheck(s, false, "none"),
		"the coordinator lists that address": newAddressCheck(s, true, "w1:5432"),
		"the check began before the move":    newAddressCheck(beforeMove, true, "w2:5432"),
		"no database was checked":            {state: s},
	} {
		require.False(t, mayWin(s, "w1", check), name)
	}
}

func TestFormerAddressesSettleOnceCoordinatorsRowsAreCorrect(t *testing.T) {
	s := newMovedState(0, 1, 2)
	require.True(t, newAddressCheck(s, true, "w2:5432").maySettleAddresses())
	require.False(t, newAddressCheck(s, true, "w1:5432").maySettleAddresses())
	require.False(t, newAddressCheck(s, false, "w2:5432").maySettleAddresses())
}

func TestAddressCheckAddsUpOverSlowRounds(t *testing.T) {
	s := newMovedState(0, 1, 2)
	next := &addressCheck{s, MetadataReport{Rows: []citus.Report{{}}}}
	beforeMove := newMovedState(0, 1, 2)
	beforeMove.Nodes["w1"] = fsm.Node{ID: "w1", Group: 1, Postgres: "earlier:5432"}
	next.addPostponedDatabases(newAddressCheck(beforeMove, true, "w2:5432"))
	require.False(t, next.maySettleAddresses())
	next.addPostponedDatabases(newAddressCheck(s, true, "w2:5432"))
	require.True(t, next.maySettleAddresses())
}
