package view_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/majorupgrade/upgradeops"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestOldDataIsNotAdvisedWhileCloneResponds(t *testing.T) {
	oldData := editStandby(func(r *fsm.Report) { *r = fsm.Report{RuleClass: decide.ClassFormerData} })
	for silence, want := range map[time.Duration]string{0: "matriarch explain", time.Hour: "--convert work1-1"} {
		st := statusWith(startFrom(viewtest.NoPrimary), oldData, func(st *view.Status) {
			st.State.Nodes["clone"] = fsm.Node{
				ID: "clone", Name: "work1-3", Group: 1,
				Tags: fsm.Tags{NoFailover: true}, Report: fsm.Report{State: fsm.StateStopped},
			}
			st.SinceKeepalive[viewtest.Work1], st.SinceKeepalive["clone"] = 0, silence
		})
		if p := problemOf(st, "no-primary"); !strings.Contains(p.Next, want) {
			t.Errorf("the clone is silent for %s: got %q, want %q", silence, p.Next, want)
		}
		err := upgradeops.CheckStandby(st, fsm.UpgradeBegin{Standby: viewtest.Work1, AcceptLoss: true})
		if strings.Contains(fmt.Sprint(err), "work1-3 may have upgraded data") != (silence == 0) {
			t.Errorf("the clone is silent for %s: --convert disagrees with the advice: %v", silence, err)
		}
	}
}

func TestOldDataIsNotConvertedWhileAnotherMemberIsDown(t *testing.T) {
	oldData := editStandby(func(r *fsm.Report) { *r = fsm.Report{RuleClass: decide.ClassFormerData} })
	for _, isSynchronous := range []bool{false, true} {
		st := statusWith(startFrom(viewtest.NoPrimary), oldData, func(st *view.Status) {
			st.State.Nodes["clone"] = fsm.Node{ID: "clone", Name: "work1-3", Group: 1}
			st.SinceKeepalive[viewtest.Work1], st.SinceKeepalive["clone"] = 0, time.Hour
			g := st.State.Groups[1]
			g.Former = fsm.FormerData{SystemID: "old", Shutdown: &fsm.CleanShutdown{}}
			g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}}, Confirmed: g.Epoch}
			if isSynchronous {
				g.Sync.Sets[0] = fsm.NewSyncSet(1, "clone")
			}
			st.State.Groups[1] = g
		})
		advice := problemOf(st, "no-primary").Next
		require.Contains(t, advice, "or work1-3; only if their data is lost permanently")
		begin := fsm.UpgradeBegin{ID: "v", Standby: viewtest.Work1}
		require.ErrorContains(t, upgradeops.CheckStandby(st, begin), "work1-3")
		begin.AcceptLoss = true
		refusal := fmt.Sprint(upgradeops.CheckStandby(st, begin))
		if isSynchronous { // Such a node cannot be removed.
			require.Contains(t, advice, "--accept-data-loss")
			require.NotContains(t, refusal, "work1-3")
		} else {
			require.Contains(t, advice, "matriarch remove work1-3")
			require.Contains(t, refusal, "matriarch remove work1-3")
		}
	}
}

func TestWayOutIsNamedWhileRelinkedStandbyFails(t *testing.T) {
	fails := editStandby(func(r *fsm.Report) { *r = fsm.Report{Conditions: fsm.Conditions{fsm.StartFails.With()}} })
	for _, hasRoom := range []bool{true, false} {
		st := statusWith(fails, func(st *view.Status) {
			old := fsm.Node{ID: "old", Name: "work1-3", Group: 1}
			if !hasRoom {
				old.Report.Conditions.Add(fsm.ActionFailed.With("not enough free space"))
			}
			st.State.Nodes[old.ID], st.SinceKeepalive[old.ID] = old, 0
			st.State.Cluster.Upgrade.OneCopy = true
			viewtest.ChangeGroup(st, 1, func(g *fsm.Group) {
				g.Strict = true
				g.Former = fsm.FormerData{AwaitsFirstStandby: true, ClaimedBy: viewtest.Work1}
				g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}, fsm.NewSyncSet(1, viewtest.Work1, old.ID)}}
			})
		})
		advice := problemOf(st, "commits-wait").Next
		require.Contains(t, advice, "repair work1-1")
		require.Contains(t, advice, "strict=false")
		require.Equal(t, !hasRoom, strings.Contains(advice, "matriarch reinit work1-3 --one-copy"), advice)
	}
}

func TestNoWayOutIsNamedWhileStandbyRelinks(t *testing.T) {
	for state, wantsWayOut := range map[fsm.NodeState]bool{fsm.StateStopped: false, fsm.StateCloning: true} {
		st := statusWith(editStandby(func(r *fsm.Report) { *r = fsm.Report{State: state} }), func(st *view.Status) {
			st.State.Cluster.Upgrade = fsm.MajorUpgrade{
				Phase: fsm.UpgradeAnalyzing, Groups: map[fsm.GroupID]fsm.Conversion{1: {Node: viewtest.Work2}},
			}
			viewtest.ChangeGroup(st, 1, func(g *fsm.Group) {
				g.Strict, g.Grants = true, nil
				g.Former = fsm.FormerData{AwaitsFirstStandby: true, MayRelink: true, ClaimedBy: viewtest.Work1}
				g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}, fsm.NewSyncSet(1, viewtest.Work1)}}
			})
		})
		advice := problemOf(st, "commits-wait").Next
		require.Equal(t, wantsWayOut, strings.Contains(advice, "strict=false"), advice)
	}
}

func TestFirstCommitOutweighsAnOlderReportOfTheStandby(t *testing.T) {
	for ago, isBlocked := range map[time.Duration]bool{time.Second: false, 5 * time.Second: true} {
		starts := editStandby(func(r *fsm.Report) { *r = fsm.Report{State: fsm.StateStarting} })
		st := statusWith(starts, editGroup1(func(g *fsm.Group) { g.Strict = true }))
		viewtest.AppendEvent(&st, 1, ago, fsm.Event{
			Kind: fsm.EventOpened, Node: viewtest.Work2, Cause: fsm.CauseFirstCommit,
		})
		require.Equal(t, isBlocked, view.NewCluster(st).Groups[1].CommitsBlocked, ago)
	}
}
