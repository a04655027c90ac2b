package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func ask(kind OperationKind, to NodeID) OperationPut {
	return OperationPut{Group: 0, Operation: Operation{ID: "op", Kind: kind, To: to, By: UserAuthor("me")}}
}

func move(from, to OperationPhase) OperationMove {
	return OperationMove{Group: 0, ID: "op", From: from, To: to, Node: "b", Steps: []Step{{from, 7}}}
}

func later(p OperationPut) OperationPut {
	p.Operation.Due = epochZero.Add(time.Hour)
	return p
}

// released cleanly, its last record at 500.
func releasedAt(e uint64, tl Timeline) Release {
	return Release{Group: 0, Epoch: ep(e), Timeline: tl, LSN: 500}
}

// TestSwitchoverThroughItsPhases follows one from the question to the end.
func TestSwitchoverThroughItsPhases(t *testing.T) {
	s, _ := play(t, NewState(), quorate...)
	for i, st := range []struct {
		cmd   Command
		phase OperationPhase
	}{
		{ask(Switchover, ""), Check},
		{move(Check, Pause), Pause},
		{move(Pause, Demote), Demote},
		{releasedAt(1, 2), Promote},
		{grantTo("b", 1, "a", "c"), Promote},
		{Promoted{0, ep(2), 3, 2, 600, false}, Promote},
		{SyncConfirm{Group: 0, Epoch: ep(2), SyncSet: NewSyncSet(1, "a", "c")}, Resume},
	} {
		var res Result
		if s, res = play(t, s, st.cmd); !res.OK {
			t.Fatalf("step %d (%s) refused: %s", i, st.cmd.Kind(), res.Reason)
		}
		op := s.Groups[0].Op
		if op == nil || op.Phase != st.phase {
			t.Fatalf("after step %d (%s): %+v, want phase %s", i, st.cmd.Kind(), op, st.phase)
		}
	}
	end := move(Resume, "")
	end.Reason, end.PausedMS = Quote("switched over"), 142
	s, _ = play(t, s, end)
	g := s.Groups[0]
	if g.Op != nil || g.LastOp == nil || !g.LastOp.Succeeded() || g.LastOp.To != "b" || g.LastOp.From != "a" || g.LastOp.PausedMS != 142 || g.LastOp.Reason.Value != "switched over" {
		t.Errorf("op %+v, last %+v", g.Op, g.LastOp)
	}
	if g.Shutdown != nil {
		t.Error("the old end is of no use after the next holder has confirmed")
	}
}

// TestOperationEndsWithItsLease: whatever ends the lease ends the work that rested on it, in the same entry.
func TestOperationEndsWithItsLease(t *testing.T) {
	demoting := append(slices.Clip(quorate), ask(Switchover, "b"), move(Check, Pause), move(Pause, Demote))
	for _, tc := range []struct {
		name   string
		setup  []Command
		cmd    Command
		ending Ending // The zero value means that the operation goes on.
	}{
		{"expired in check", append(slices.Clip(quorate), ask(Switchover, "b")), Expire{0, ep(1)}, Ending{Failed, CauseLeaseExpired, "n-a", "check", Reason{}, Hint{}}},
		{"revoked in check", append(slices.Clip(quorate), ask(Switchover, "b")), Revoke{Group: 0, Epoch: ep(1), Reason: Quote("why")}, Ending{Outcome: Failed, Cause: CauseLeaseRevoked, Reason: Quote("why")}},
		{"expired in demote", demoting, Expire{0, ep(1)}, Ending{Failed, CauseLeaseExpired, "n-a", "demote", Reason{}, Hint{}}},
		{"released without an end", demoting, Release{Group: 0, Epoch: ep(1)}, Ending{Failed, CauseLeaseReleased, "n-a", Demote, Reason{}, Hint{}}},
		{"released with an end on another timeline", demoting, releasedAt(1, 9), Ending{Failed, CauseLeaseReleased, "n-a", Demote, releasedAt(1, 9).Reason, Hint{}}},
		{"released in good order", demoting, releasedAt(1, 2), Ending{}},
		{"granted to another", append(slices.Clip(demoting), releasedAt(1, 2)), grantTo("c", 1, "a"), Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: "n-c"}},
		{"granted back", append(slices.Clip(demoting), releasedAt(1, 2)), grantTo("a", 1, "b"), Ending{Outcome: Failed, Cause: CauseOtherPrimary, Primary: "n-a"}},
		{"granted as planned", append(slices.Clip(demoting), releasedAt(1, 2)), grantTo("b", 1, "a"), Ending{}},
		{"expired before the first commit", append(slices.Clip(demoting), releasedAt(1, 2), grantTo("b", 1, "a")), Expire{0, ep(2)}, Ending{Failed, CauseLeaseExpired, "n-b", Promote, Reason{}, Hint{}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, res := play(t, NewState(), append(slices.Clip(tc.setup), tc.cmd)...)
			if !res.OK {
				t.Fatal(res.Reason)
			}
			g := s.Groups[0]
			switch {
			case tc.ending.Outcome == "" && g.Op == nil:
				t.Errorf("over: %+v", g.LastOp)
			case tc.ending.Outcome != "" && (g.Op != nil || g.LastOp == nil || !reflect.DeepEqual(g.LastOp.Ending, tc.ending)):
				t.Errorf("op %+v, last %+v, want %+v", g.Op, g.LastOp, tc.ending)
			}
		})
	}
}

// TestOperationRefusals names the reason.
func TestOperationRefusals(t *testing.T) {
	shy := with(node("b", 0), func(n *Node) { n.Tags.NoFailover = true })
	running := append(slices.Clip(quorate), ask(Switchover, "b"))
	forward := append(slices.Clip(running), move(Check, Pause), move(Pause, Demote))
	other := ask(Switchover, "b")
	other.Operation.ID = "other"
	for _, tc := range []struct {
		name  string
		setup []Command
		cmd   Command
		why   string
	}{
		{"an unknown kind", quorate, ask("dance", "b"), "use failover, switchover or restart"},
		{"to the primary", quorate, ask(Switchover, "a"), "already the primary of group 0"},
		{"to a stranger", quorate, ask(Switchover, "w"), "not a member"},
		{"to one tagged nofailover", append(slices.Clip(quorate), NodePut{shy}), ask(Switchover, "b"), "nofailover"},
		{"while paused", append(slices.Clip(quorate), GroupSet{Group: 0, Values: SettingValues{"automatic_failover": "false"}}), ask(Switchover, "b"), "automatic_failover is off"},
		{"without a primary", freed, ask(Switchover, "b"), "no primary that accepts writes"},
		{"while a failover is under way", append(slices.Clip(quorate), Revoke{Group: 0, Epoch: ep(1)}), ask(Restart, ""), "revoked"},
		{"while another is under way", running, other, "in progress"},
		{"out of order", running, move(Pause, Demote), "is in phase check, not pause"},
		{"cancelled too late", forward, OperationDrop{Group: 0, ID: "op", Cancel: true}, "can no longer be cancelled"},
		{"planned twice", append(slices.Clip(quorate), later(ask(Switchover, "b"))), later(other), "scheduled for"},
		{"begun before it is planned", quorate, OperationMove{Group: 0, ID: "op", To: Check}, "is not scheduled"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, res := play(t, NewState(), append(slices.Clip(tc.setup), tc.cmd)...); res.OK || !strings.Contains(res.Reason, tc.why) {
				t.Errorf("%+v, want %q", res, tc.why)
			}
		})
	}
}

// TestOnePauseInTheFormation: the second group has to wait.
func TestOnePauseInTheFormation(t *testing.T) {
	s, _ := play(t, NewState(), append(slices.Clip(quorate),
		Claim{1, "w"}, Initialised{1, "w", "sys1", 1},
		GrantLease{Group: 1, Holder: "w", Instance: "i", TTL: time.Second}, Promoted{1, ep(1), 2, 1, 100, false}, SyncConfirm{Group: 1, Epoch: ep(1), SyncSet: SyncSet{}},
		ask(Switchover, "b"))...)
	put := ask(Restart, "")
	put.Group, put.Operation.ID = 1, "second"
	if _, res := play(t, s, put); res.OK || !strings.Contains(res.Reason, "only one switchover or restart") {
		t.Errorf("%+v", res)
	}
	fail := put
	fail.Operation.Kind = Failover // of a group without a standby: it waits, but it may be asked for
	if _, res := play(t, s, fail); !res.OK {
		t.Errorf("a failover pauses nobody: %s", res.Reason)
	}
}

// TestPlannedOperation waits for its time, begins, or says why it could not.
func TestPlannedOperation(t *testing.T) {
	planned := append(slices.Clip(quorate), later(ask(Switchover, "b")))
	s, _ := play(t, NewState(), planned...)
	if g := s.Groups[0]; g.Op != nil || g.Scheduled == nil {
		t.Fatalf("op %+v, planned %+v", g.Op, g.Scheduled)
	}
	begun, _ := play(t, s, OperationMove{Group: 0, ID: "op", To: Check})
	if g := begun.Groups[0]; g.Scheduled != nil || g.Op == nil || g.Op.Phase != Check || g.Op.From != "a" {
		t.Errorf("op %+v, planned %+v", g.Op, g.Scheduled)
	}
	dropped, _ := play(t, s, OperationDrop{Group: 0, ID: "op", Reason: Quote("thought better of it"), Cancel: true})
	if g := dropped.Groups[0]; g.Scheduled != nil || g.LastOp == nil || g.LastOp.Succeeded() {
		t.Errorf("planned %+v, last %+v", g.Scheduled, g.LastOp)
	}
	late, res := play(t, s, Expire{0, ep(1)}, OperationMove{Group: 0, ID: "op", To: Check})
	if g := late.Groups[0]; !res.OK || g.Op != nil || g.Scheduled != nil || !strings.Contains(g.LastOp.Reason.Args[0].Value, "no primary that accepts writes") {
		t.Errorf("%+v: op %+v, planned %+v, last %+v", res, g.Op, g.Scheduled, g.LastOp)
	}
}

// TestClientsEnterWithEverything: a holder with all that the last one had opens with its promotion. Until its own standbys have confirmed, that end
// stays in force, also through another.
func TestClientsEnterWithEverything(t *testing.T) {
	stands := func(lsn LSN, armed bool) *State {
		g := grantTo("b", 1, "a", "c")
		g.LSN, g.From = lsn, ep(1)
		s, res := play(t, NewState(), append(seq(quorate), ask(Switchover, ""), move(Check, Pause), move(Pause, Demote), releasedAt(1, 2), g, Promoted{0, ep(2), 3, 2, 600, armed})...)
		if !res.OK {
			t.Fatal(res)
		}
		return s
	}
	for name, s := range map[string]*State{"without the last record": stands(500, true), "commits may not wait yet": stands(600, false)} {
		if g := s.Groups[0]; g.IsOpen() || g.Op.Phase != Promote || !g.Shutdown.VisibleSince.IsZero() {
			t.Errorf("%s: it is open", name)
		}
	}
	s := stands(600, true)
	g := s.Groups[0]
	if !g.IsOpen() || g.IsSyncEstablished() || g.Op.Phase != Resume || g.Shutdown.VisibleSince != ep(2) {
		t.Fatalf("%+v, %+v", g, g.Shutdown)
	}
	for name, tc := range map[string]struct {
		tl   Timeline
		made Epoch
		lsn  LSN
		want bool
	}{"the former holder": {2, ep(1), 600, true}, "one that lacks the last record": {2, ep(1), 500, false}, "one that has begun to follow": {3, ep(2), 600, true}} {
		if got := g.Shutdown.IsContainedIn(tc.tl, tc.made, tc.lsn); got != tc.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if after, _ := play(t, s, SyncConfirm{Group: 0, Epoch: ep(2), SyncSet: NewSyncSet(1, "a", "c")}); !after.Groups[0].IsSyncEstablished() {
		t.Error("the end is in force although standbys have confirmed")
	}
	after, _ := play(t, s, Release{Group: 0, Epoch: ep(2), Timeline: 3, LSN: 700})
	if e := after.Groups[0].Shutdown; e.VisibleSince != ep(2) || e.IsContainedIn(3, ep(2), 700) || !e.IsContainedIn(3, ep(2), 701) {
		t.Errorf("the next end: %+v", e)
	}
	g3 := grantTo("c", 2, "a", "b")
	g3.LSN, g3.From = 650, ep(2)
	if third, res := play(t, s, Expire{0, ep(2)}, g3, Promoted{0, ep(3), 4, 3, 650, true}); !res.OK || third.Groups[0].IsOpen() {
		t.Errorf("%+v: clients read what only the third may have", res)
	}
}

// TestRestartStays: a restart's candidate is the holder itself.
func TestRestartStays(t *testing.T) {
	s, res := play(t, NewState(), append(slices.Clip(quorate), ask(Restart, "b"), move(Check, Demote), releasedAt(1, 2), grantTo("a", 1, "b", "c"))...)
	if op := s.Groups[0].Op; !res.OK || op == nil || op.To != "a" || op.Phase != Promote {
		t.Errorf("%+v %+v", res, op)
	}
}

// TestEndKeepsEarlierPairs: a holder that ends before it has confirmed does not make the pairs before it forgotten.
func TestEndKeepsEarlierPairs(t *testing.T) {
	s, res := play(t, NewState(), append(slices.Clip(quorate), releasedAt(1, 2), grantTo("b", 1, "a"), Promoted{0, ep(2), 3, 2, 600, false}, releasedAt(2, 3))...)
	end := s.Groups[0].Shutdown
	if !res.OK || end == nil || end.Epoch != ep(2) || len(end.SyncSets) != 2 || !end.SyncSets[0].Equal(NewSyncSet(1, "b", "c")) || !end.SyncSets[1].Equal(NewSyncSet(1, "a")) {
		t.Errorf("%+v %+v", res, end)
	}
}
