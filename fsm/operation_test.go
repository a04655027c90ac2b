package fsm

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func requestOp(kind OperationKind, to NodeID) OperationPut {
	return OperationPut{Group: 0, Operation: Operation{ID: "op", Kind: kind, To: to, By: UserAuthor("me")}}
}

func advanceOp(from, to OperationPhase) OperationMove {
	return OperationMove{Group: 0, ID: "op", From: from, To: to, Node: "b", Steps: []Step{{from, 7}}}
}

func scheduleLater(p OperationPut) OperationPut {
	p.Operation.Due = testTime.Add(time.Hour)
	return p
}

// releasedAt releases the lease of epoch e after a clean shutdown with the checkpoint at LSN 500.
func releasedAt(e uint64, tl Timeline) Release {
	return Release{Group: 0, Epoch: ep(e), Timeline: tl, LSN: 500}
}

// TestSwitchoverThroughItsPhases follows a switchover from its request to its end.
func TestSwitchoverThroughItsPhases(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	for i, st := range []struct {
		cmd   Command
		phase OperationPhase
	}{
		{requestOp(Switchover, ""), Check},
		{advanceOp(Check, Pause), Pause},
		{advanceOp(Pause, Demote), Demote},
		{releasedAt(1, 2), Promote},
		{grantTo("b", 1, "a", "c"), Promote},
		{Promoted{0, ep(2), 3, 2, 600, false, nil}, Promote},
		{confirmSync(2, NewSyncSet(1, "a", "c")), Resume},
	} {
		var res Result
		s, res = applyAll(t, s, st.cmd)
		if !res.OK {
			t.Fatalf("step %d (%s) refused: %s", i, st.cmd.Kind(), res.Reason)
		}
		op := s.Groups[0].Op
		if op == nil || op.Phase != st.phase {
			t.Fatalf("after step %d (%s): %+v, want phase %s", i, st.cmd.Kind(), op, st.phase)
		}
	}
	end := advanceOp(Resume, "")
	end.Reason, end.PausedMS = Quote("switched over"), 142
	s, _ = applyAll(t, s, end)
	g := s.Groups[0]
	require.Nil(t, g.Op)
	require.NotNil(t, g.LastOp)
	require.True(t, g.LastOp.Succeeded(), g.LastOp)
	require.EqualValues(t, "b", g.LastOp.To)
	require.EqualValues(t, "a", g.LastOp.From)
	require.EqualValues(t, 142, g.LastOp.PausedMS)
	require.Equal(t, "switched over", g.LastOp.Reason.Value)
	if g.Shutdown != nil {
		t.Error("the clean shutdown is still recorded after the new primary's SyncConfirm")
	}
}

// TestOperationEndsWithItsLease checks that the log entry which ends a lease also ends the operation that needs it.
func TestOperationEndsWithItsLease(t *testing.T) {
	demoting := seq(withSyncSet, requestOp(Switchover, "b"), advanceOp(Check, Pause), advanceOp(Pause, Demote))
	for _, tc := range []struct {
		name   string
		setup  []Command
		cmd    Command
		ending Ending // The zero value means that the operation continues.
	}{
		{
			"expired in check",
			seq(withSyncSet, requestOp(Switchover, "b")),
			Expire{0, ep(1)},
			Ending{Failed, CauseLeaseExpired, "n-a", "check", Reason{}},
		},
		{
			"revoked in check",
			seq(withSyncSet, requestOp(Switchover, "b")),
			Revoke{Group: 0, Epoch: ep(1), Reason: Quote("why")},
			Ending{Outcome: Failed, Cause: CauseLeaseRevoked, Reason: Quote("why")},
		},
		{
			"expired in demote",
			demoting,
			Expire{0, ep(1)},
			Ending{Failed, CauseLeaseExpired, "n-a", "demote", Reason{}},
		},
		{
			"released without a clean shutdown",
			demoting,
			Release{Group: 0, Epoch: ep(1)},
			Ending{Failed, CauseLeaseReleased, "n-a", Demote, Reason{}},
		},
		{
			"released after a shutdown on another timeline",
			demoting, releasedAt(1, 9),
			Ending{Failed, CauseLeaseReleased, "n-a", Demote, releasedAt(1, 9).Reason},
		},
		{"released after a clean shutdown", demoting, releasedAt(1, 2), Ending{}},
		{
			"granted to another node",
			seq(demoting, releasedAt(1, 2)), grantTo("c", 1, "a"),
			Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: "n-c"},
		},
		{
			"granted to the former primary",
			seq(demoting, releasedAt(1, 2)), grantTo("a", 1, "b"),
			Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: "n-a"},
		},
		{"granted as planned", seq(demoting, releasedAt(1, 2)), grantTo("b", 1, "a"), Ending{}},
		{
			"expired before the first commit",
			seq(demoting, releasedAt(1, 2), grantTo("b", 1, "a")),
			Expire{0, ep(2)},
			Ending{Failed, CauseLeaseExpired, "n-b", Promote, Reason{}},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, res := applyAll(t, NewState(), seq(tc.setup, tc.cmd)...)
			if !res.OK {
				t.Fatal(res.Reason)
			}
			g := s.Groups[0]
			switch {
			case tc.ending.Outcome == "" && g.Op == nil:
				t.Errorf("the operation has ended: %+v", g.LastOp)
			case tc.ending.Outcome != "" &&
				(g.Op != nil || g.LastOp == nil || !reflect.DeepEqual(g.LastOp.Ending, tc.ending)):
				t.Errorf("op %+v, last %+v, want %+v", g.Op, g.LastOp, tc.ending)
			}
		})
	}
}

// TestOperationRefusals checks the reason that each refusal gives.
func TestOperationRefusals(t *testing.T) {
	noFailover := with(node("b", 0), func(n *Node) { n.Tags.NoFailover = true })
	running := seq(withSyncSet, requestOp(Switchover, "b"))
	demoting := seq(running, advanceOp(Check, Pause), advanceOp(Pause, Demote))
	other := requestOp(Switchover, "b")
	other.Operation.ID = "other"
	for _, tc := range []struct {
		name  string
		setup []Command
		cmd   Command
		why   string
	}{
		{"an unknown kind", withSyncSet, requestOp("dance", "b"), "use failover, switchover or restart"},
		{"to the primary", withSyncSet, requestOp(Switchover, "a"), "already the primary of group 0"},
		{"to a non-member", withSyncSet, requestOp(Switchover, "w"), "not a member"},
		{
			"to a node tagged nofailover",
			seq(withSyncSet, NodePut{Node: noFailover}), requestOp(Switchover, "b"), "nofailover",
		},
		{
			"while automatic failover is off",
			seq(withSyncSet, setGroup("automatic_failover", "false")), requestOp(Switchover, "b"),
			"automatic_failover is off",
		},
		{"without a primary", leaseExpired, requestOp(Switchover, "b"), "no primary that accepts writes"},
		{"during a failover", seq(withSyncSet, Revoke{Group: 0, Epoch: ep(1)}), requestOp(Restart, ""), "revoked"},
		{"during another switchover", running, other, "in progress"},
		{"out of order", running, advanceOp(Pause, Demote), "is in phase check, not pause"},
		{"cancelled too late", demoting, OperationDrop{Group: 0, ID: "op", Cancel: true}, "can no longer be cancelled"},
		{
			"scheduled twice",
			seq(withSyncSet, scheduleLater(requestOp(Switchover, "b"))), scheduleLater(other), "scheduled for",
		},
		{
			"started without being scheduled",
			withSyncSet,
			OperationMove{Group: 0, ID: "op", To: Check},
			"is not scheduled",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, res := applyAll(t, NewState(), seq(tc.setup, tc.cmd)...); res.OK ||
				!strings.Contains(res.Reason, tc.why) {
				t.Errorf("%+v, want %q", res, tc.why)
			}
		})
	}
}

// TestOnlyOneGroupPausesClients checks that a restart is refused during another group's switchover, but a failover is
// not.
func TestOnlyOneGroupPausesClients(t *testing.T) {
	s, _ := applyAll(t, NewState(), seq(withSyncSet,
		Claim{1, "w"}, Initialised{1, "w", "sys1", 1},
		GrantLease{Group: 1, Holder: "w", Instance: "i", TTL: time.Second}, Promoted{1, ep(1), 2, 1, 100, false, nil},
		SyncConfirm{Group: 1, Epoch: ep(1), SyncSet: SyncSet{}},
		requestOp(Switchover, "b"))...)
	put := requestOp(Restart, "")
	put.Group, put.Operation.ID = 1, "second"
	_, res := applyAll(t, s, put)
	require.False(t, res.OK, "result: %+v", res)
	require.Contains(t, res.Reason, "is in progress")
	fail := put
	fail.Operation.Kind = Failover // The group has no standby, so the failover waits, but is accepted.
	if _, res := applyAll(t, s, fail); !res.OK {
		t.Errorf("a failover was refused although it pauses no clients: %s", res.Reason)
	}
}

// TestScheduledOperation checks that a scheduled operation can start, be cancelled, or fail with a reason.
func TestScheduledOperation(t *testing.T) {
	planned := seq(withSyncSet, scheduleLater(requestOp(Switchover, "b")))
	s, _ := applyAll(t, NewState(), planned...)
	if g := s.Groups[0]; g.Op != nil || g.Scheduled == nil {
		t.Fatalf("op %+v, scheduled %+v", g.Op, g.Scheduled)
	}
	begun, _ := applyAll(t, s, OperationMove{Group: 0, ID: "op", To: Check})
	g := begun.Groups[0]
	require.Nil(t, g.Scheduled)
	require.NotNil(t, g.Op)
	require.Equal(t, Check, g.Op.Phase)
	require.EqualValues(t, "a", g.Op.From)
	dropped, _ := applyAll(t, s, OperationDrop{Group: 0, ID: "op", Reason: Quote("no longer needed"), Cancel: true})
	g = dropped.Groups[0]
	require.Nil(t, g.Scheduled)
	require.NotNil(t, g.LastOp)
	require.False(t, g.LastOp.Succeeded(), g.LastOp)
	late, res := applyAll(t, s, Expire{0, ep(1)}, OperationMove{Group: 0, ID: "op", To: Check})
	g = late.Groups[0]
	require.True(t, res.OK, res)
	require.Nil(t, g.Op)
	require.Nil(t, g.Scheduled)
	require.Contains(t, g.LastOp.Reason.String(), "no primary that accepts writes")
}

// TestPrimaryOpensEarlyAfterCleanShutdown checks that a new primary with all WAL of its cleanly stopped predecessor
// opens to clients when it is promoted. The shutdown stays recorded until the new synchronous set is confirmed, even
// across another change of primary.
func TestPrimaryOpensEarlyAfterCleanShutdown(t *testing.T) {
	promoteAt := func(lsn LSN, armed bool) *State {
		g := grantTo("b", 1, "a", "c")
		g.LSN, g.From = lsn, ep(1)
		s, res := applyAll(t, NewState(), seq(withSyncSet, requestOp(Switchover, ""), advanceOp(Check, Pause),
			advanceOp(Pause, Demote), releasedAt(1, 2), g, Promoted{0, ep(2), 3, 2, 600, armed, nil})...)
		if !res.OK {
			t.Fatal(res)
		}
		return s
	}
	for name, s := range map[string]*State{
		"without the last record":  promoteAt(500, true),
		"commits may not wait yet": promoteAt(600, false),
	} {
		g := s.Groups[0]
		require.False(t, g.IsOpen(), name)
		require.Equal(t, Promote, g.Op.Phase, name)
		require.True(t, g.Shutdown.VisibleSince.IsZero(), name)
	}
	s := promoteAt(600, true)
	g := s.Groups[0]
	require.True(t, g.IsOpen(), g)
	require.False(t, g.IsSyncEstablished(), g)
	require.Equal(t, Resume, g.Op.Phase)
	require.Equal(t, ep(2), g.Shutdown.VisibleSince, g.Shutdown)
	for name, tc := range map[string]struct {
		tl            Timeline
		timelineEpoch Epoch
		lsn           LSN
		want          bool
	}{
		"the former primary":                {2, ep(1), 600, true},
		"a standby without the last record": {2, ep(1), 500, false},
		"a standby on the new timeline":     {3, ep(2), 600, true},
	} {
		if got := g.Shutdown.IsContainedIn(tc.tl, tc.timelineEpoch, tc.lsn); got != tc.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if after, _ := applyAll(t, s, confirmSync(2, NewSyncSet(1, "a", "c"))); !after.Groups[0].IsSyncEstablished() {
		t.Error("the shutdown is still recorded after the SyncConfirm")
	}
	after, _ := applyAll(t, s, Release{Group: 0, Epoch: ep(2), Timeline: 3, LSN: 700})
	e := after.Groups[0].Shutdown
	require.Equal(t, ep(2), e.VisibleSince, "the next shutdown: %+v", e)
	require.False(t, e.IsContainedIn(3, ep(2), 700), "the next shutdown: %+v", e)
	require.True(t, e.IsContainedIn(3, ep(2), 701), "the next shutdown: %+v", e)
	g3 := grantTo("c", 2, "a", "b")
	g3.LSN, g3.From = 650, ep(2)
	if third, res := applyAll(t, s, Expire{0, ep(2)}, g3, Promoted{0, ep(3), 4, 3, 650, true, nil}); !res.OK ||
		third.Groups[0].IsOpen() {
		t.Errorf("%+v: clients can read commits that only the third primary may have", res)
	}
}

func TestRestartKeepsThePrimary(t *testing.T) {
	s, res := applyAll(t, NewState(), seq(withSyncSet, requestOp(Restart, "b"), advanceOp(Check, Demote),
		releasedAt(1, 2), grantTo("a", 1, "b", "c"))...)
	op := s.Groups[0].Op
	require.True(t, res.OK, res)
	require.NotNil(t, op)
	require.EqualValues(t, "a", op.To)
	require.Equal(t, Promote, op.Phase)
}

// TestShutdownRetainsEarlierSyncSets checks that the earlier synchronous sets are retained if a primary shuts down
// before its own set is confirmed.
func TestShutdownRetainsEarlierSyncSets(t *testing.T) {
	s, res := applyAll(t, NewState(), seq(withSyncSet, releasedAt(1, 2), grantTo("b", 1, "a"),
		Promoted{0, ep(2), 3, 2, 600, false, nil}, releasedAt(2, 3))...)
	end := s.Groups[0].Shutdown
	require.True(t, res.OK, res)
	require.NotNil(t, end)
	require.Equal(t, ep(2), end.Epoch)
	require.Len(t, end.SyncSets, 2)
	require.True(t, end.SyncSets[0].Equal(NewSyncSet(1, "b", "c")), end)
	require.True(t, end.SyncSets[1].Equal(NewSyncSet(1, "a")), end)
}

func TestReplacesFailingPrimary(t *testing.T) {
	for op, want := range map[*Operation]bool{
		nil:                                false,
		{Kind: Switchover}:                 false,
		{FromUnhealthy: true}:              true,
		{By: Author{Kind: AuthorNodeStop}}: true,
	} {
		if got := op.ReplacesFailingPrimary(); got != want {
			t.Errorf("%+v: got %t", op, got)
		}
	}
}
