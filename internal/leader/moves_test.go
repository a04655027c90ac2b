package leader

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestMovedNodeIsElectedAfterItsAddressWasChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Config{Log: slog.New(slog.DiscardHandler)})
		stateWith := func(index uint64, address string) *fsm.State {
			s := fsm.NewState()
			s.Index, s.Cluster.Settings.Citus = index, true
			s.Nodes["a"] = fsm.Node{ID: "a", Postgres: address}
			return s
		}
		mayWin := func() bool {
			e := &election{recruits: map[fsm.NodeID]decide.Recruit{}, retryAt: map[fsm.NodeID]time.Time{}}
			running := &term{Leader: l, elections: map[fsm.GroupID]*election{0: e}}
			running.onRecruitAnswer(fsm.Group{}, fsm.Node{ID: "a"}, decide.Recruit{Node: "a"}, nil)
			return e.recruits["a"].PromotionObstacle.Code == ""
		}
		l.StateChanged(fsm.NewState(), stateWith(1, "a:5432"))
		require.True(t, mayWin(), "the node has not moved")

		l.StateChanged(stateWith(1, "a:5432"), stateWith(2, "b:5432"))
		l.moves.onChecked(1, MetadataReport{})
		l.moves.onChecked(2, MetadataReport{Error: "the coordinator does not answer"})
		l.moves.onChecked(2, MetadataReport{Rows: []citus.Report{{Misroutes: true}}})
		require.False(t, mayWin())
		l.moves.onChecked(2, MetadataReport{})
		require.True(t, mayWin())

		l.StateChanged(stateWith(2, "b:5432"), stateWith(3, "c:5432"))
		require.False(t, mayWin())
		time.Sleep(maxMoveWait)
		require.True(t, mayWin(), "the election waits for a server that is down")
	})
}

func TestWorkerAtAnotherGroupsAddressWaitsForCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stateWith := func(addresses ...string) *fsm.State {
			s := fsm.NewState()
			s.Cluster.Settings.Citus = true
			for group, id := range []fsm.NodeID{"c", "w1", "w2", "w3"} {
				s.Nodes[id] = fsm.Node{ID: id, Group: fsm.GroupID(group), Postgres: addresses[group]}
			}
			return s
		}
		var tracker moveTracker
		check := func(hasCoordinatorAnswered, misroutes bool) {
			rows := []citus.RowStatus{{Role: plan.RolePrimary, Answered: hasCoordinatorAnswered}}
			tracker.onChecked(0, MetadataReport{Rows: []citus.Report{{Rows: rows, Misroutes: misroutes}}})
		}
		mayWin := func(id fsm.NodeID) bool { return tracker.findPromotionObstacle(time.Now(), id).Code == "" }
		halfway := stateWith("a", "c", "displaced", "d")
		tracker.onApplied(time.Now(), stateWith("a", "b", "c", "d"), halfway)
		tracker.onApplied(time.Now(), halfway, stateWith("d", "c", "b", "new"))

		check(false, false)
		require.True(t, mayWin("c"), "the coordinator waits for itself")
		require.True(t, mayWin("w3"), "no row has this worker's address")
		time.Sleep(time.Hour)
		require.False(t, mayWin("w1") || mayWin("w2"), "the coordinator may return with its old rows")
		check(true, true)
		require.False(t, mayWin("w1") || mayWin("w2"), "the coordinator's rows are still wrong")
		check(true, false)
		require.True(t, mayWin("w1") && mayWin("w2"))
	})
}

func TestFollowerForgetsMoveOnceCoordinatorWasOpen(t *testing.T) {
	open, closed, epoch := fsm.NewState(), fsm.NewState(), fsm.Epoch{Inc: 1, N: 1}
	open.Groups[0] = fsm.Group{
		Epoch: epoch, Lease: fsm.Lease{Holder: "c", Epoch: epoch}, Sync: fsm.SyncState{Confirmed: epoch},
	}
	now := time.Now()
	tracker := moveTracker{moves: map[fsm.NodeID]addressMove{"w": {at: now, awaitsCoordinator: true}}}
	mayWinAfter := func(prev *fsm.State) bool {
		now = now.Add(time.Hour)
		tracker.onApplied(now, prev, open)
		return tracker.findPromotionObstacle(now, "w").Code == ""
	}
	require.False(t, mayWinAfter(closed))
	require.True(t, mayWinAfter(open))
}
