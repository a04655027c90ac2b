package view_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func editGroup0(f func(*fsm.Group)) edit {
	return func(st *view.Status) { viewtest.ChangeGroup(st, 0, f) }
}

// makeCoord3Synchronous gives group 0 two synchronous standbys, and the default minimum of one.
func makeCoord3Synchronous(st *view.Status) {
	st.State.Cluster.ActiveProtocol = fsm.Protocol
	st.Lags = map[fsm.NodeID]lease.Lag{viewtest.Coord2: {}, viewtest.Coord3: {}}
	st.State.Groups[0].Sync.Sets[0] = fsm.NewSyncSet(1, viewtest.Coord2, viewtest.Coord3)
	for _, id := range st.State.MemberIDs(0) {
		viewtest.ChangeNode(st, id, func(n *fsm.Node) {
			n.Tags.NoSync = false
			n.Report.Flushed = fsm.WALPosition{Timeline: 2, Epoch: viewtest.Epoch, LSN: n.Report.Replay}
		})
	}
}

func TestForecastLoss(t *testing.T) {
	const noMajority = "there would be no Raft majority, with 1 of 3 voters left"
	tagNoFailover := func(st *view.Status) {
		viewtest.ChangeNode(st, viewtest.Coord3, func(n *fsm.Node) { n.Tags.NoFailover = true })
	}
	refusePromotion := editReport(viewtest.Coord3, func(r *fsm.Report) {
		r.Conditions.Add(fsm.CannotPromote.With("hook", false, false))
	})
	fillDisk := editReport(viewtest.Coord3, func(r *fsm.Report) { r.Conditions.Add(fsm.FaultNoSpace.With()) })
	coord3Lags := func(st *view.Status) { st.Lags = map[fsm.NodeID]lease.Lag{viewtest.Coord3: {Flush: 4 << 30}} }
	coord3CatchesUp := func(st *view.Status) {
		st.Lags = map[fsm.NodeID]lease.Lag{viewtest.Coord2: {}}
		viewtest.ChangeNode(st, viewtest.Coord1, func(n *fsm.Node) { n.Report.Replay += 4 << 30 })
	}
	allowLoneCommits := editGroup0(func(g *fsm.Group) { g.StrictOff = true })
	asynchronous := editGroup1(func(g *fsm.Group) { g.Mode, g.Sync.Sets = fsm.Off, []fsm.SyncSet{{}} })
	lagging := func(st *view.Status) { st.Lags = map[fsm.NodeID]lease.Lag{viewtest.Work1: {Flush: 32 << 20}} }
	for name, tc := range map[string]struct {
		st      view.Status
		lost    fsm.NodeID
		mayStop bool
		text    string
	}{
		"a primary": {statusWith(), viewtest.Work2, true, "work1-1 would take over in about 4 s"},
		"a standby": {statusWith(), viewtest.Work1, true, "writes would continue"},
		"either standby may have more WAL": {
			statusWith(makeCoord3Synchronous), viewtest.Coord1, true, "coord-2 or coord-3 would take over in about 4 s",
		},
		"the standby with more WAL may not be promoted": {
			statusWith(makeCoord3Synchronous, refusePromotion), viewtest.Coord1, false,
			"coord-2 would take over, but writes could stop: coord-3 may be the only standby with the last commit",
		},
		"the WAL of a nofailover standby is copied": {
			statusWith(makeCoord3Synchronous, tagNoFailover), viewtest.Coord1, true, "coord-2 would take over in",
		},
		"the other standby lags": {
			statusWith(makeCoord3Synchronous, coord3Lags), viewtest.Coord2, false,
			"commits need 1 standby, and 0 would be left; coord-3 is still catching up",
		},
		"the other standby has no measured lag yet": {
			statusWith(makeCoord3Synchronous, coord3CatchesUp), viewtest.Coord2, false, "coord-3 is still catching up",
		},
		"the other standby lags, and stays synchronous": {
			statusWith(makeCoord3Synchronous, coord3Lags, allowLoneCommits), viewtest.Coord2, false, "catching up",
		},
		"the other standby is unhealthy": {
			statusWith(makeCoord3Synchronous, fillDisk), viewtest.Coord2, false, "coord-3 is unhealthy",
		},
		"the new primary's standby lags": {
			statusWith(makeCoord3Synchronous, coord3Lags), viewtest.Coord1, false, "coord-3 is still catching up",
		},
		"the lagging standby itself": {
			statusWith(makeCoord3Synchronous, coord3Lags), viewtest.Coord3, true, "writes would continue",
		},
		"a voter is down": {statusWith(silenceNode(viewtest.Coord2)), viewtest.Work2, false, noMajority},
		"a voter cannot write its log": {
			statusWith(editReport(viewtest.Coord2, func(r *fsm.Report) {
				r.Conditions.Add(fsm.Condition{Code: fsm.RaftLogHangs.Code()})
			})), viewtest.Work2, false, noMajority,
		},
		"a standby is needed as a voter": {
			statusWith(silenceNode(viewtest.Work2)), viewtest.Coord2, false,
			"writes would stop in group 0: " + noMajority,
		},
		"a standby is needed for commits": {
			statusWith(makeCoord3Synchronous, silenceNode(viewtest.Coord3)), viewtest.Coord2, false,
			"writes would stop in group 0: commits need 1 standby, and 0 would be left",
		},
		"the new primary would have no standby": {
			statusWith(makeCoord3Synchronous, silenceNode(viewtest.Coord3),
				editGroup0(func(g *fsm.Group) { g.Sync.Sets[0] = fsm.NewSyncSet(1, viewtest.Coord2) })),
			viewtest.Coord1, false, "coord-2 would take over, but writes would stop: commits need 1 standby",
		},
		"the standby cannot be promoted": {
			statusWith(editStandby(func(r *fsm.Report) {
				r.Conditions.Add(fsm.CannotPromote.With("hook", false, false))
			})),
			viewtest.Work2, false, "work1-1: hook",
		},
		"asynchronous":           {statusWith(asynchronous), viewtest.Work2, true, "the last commits could be lost"},
		"too far behind":         {statusWith(asynchronous, lagging), viewtest.Work2, false, "no node would take over"},
		"failover is off":        {viewtest.Paused(), viewtest.Work2, false, "automatic failover is off"},
		"there is no primary":    {viewtest.NoPrimary(), viewtest.Work1, false, "has no working primary now"},
		"no leader has answered": {viewtest.NoLeader(), viewtest.Work1, false, "unknown"},
	} {
		got := view.ForecastLoss(tc.st, tc.st.State.Nodes[tc.lost])
		require.Contains(t, got.Text, tc.text, name)
		require.Equal(t, tc.mayStop, got.MayStop, name)
	}
}

func TestStatusCountsTheVoters(t *testing.T) {
	st := statusWith(silenceNode(viewtest.Coord2))
	g := view.NewCluster(st).Groups[1]
	require.True(t, g.HasNoSuccessor)
	require.Contains(t, g.EarlyFailover, "no Raft majority")
	require.Contains(t, view.NewCluster(st).Notes, "group 1: if work1-2 failed, no node would take over: there would "+
		"be no Raft majority, with 1 of 3 voters left")
}
