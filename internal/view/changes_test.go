package view_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/api/rest"
	"matriarch/internal/view"
	"matriarch/test/harness/uitest"
	"matriarch/test/harness/viewtest"
)

func TestChanges(t *testing.T) {
	c := uitest.New(t, "healthy", rest.Access{})
	failover := fsm.Operation{ID: "a", Kind: fsm.Failover, To: "coord-2", By: fsm.UserAuthor("anna")}
	c.Apply(fsm.OperationPut{Operation: failover})
	c.Elect("coord-2")
	switchover := fsm.Operation{ID: "b", Kind: fsm.Switchover, By: fsm.UserAuthor("bob")}
	c.Apply(fsm.OperationPut{Operation: switchover}, fsm.OperationDrop{ID: "b"})
	c.Apply(fsm.Expire{Epoch: c.State.Groups[0].Epoch})
	var got []string
	for _, x := range view.Changes(c.State) {
		got = append(got, fmt.Sprintf("%d %s(%s) %s>%s %v %q", x.Group, x.Kind, x.By, x.From, x.To, x.Done, x.Gap()))
	}
	if d := cmp.Diff([]string{
		`0 start() >coord-1 true ""`, `1 start() >work1-1 true ""`, `1 unplanned() work1-1>work1-2 true "1840 ms"`,
		`0 failover(anna) coord-1>coord-2 true ""`, `0 unplanned() coord-2> false ""`,
	}, got); d != "" {
		t.Error(d)
	}
}

func TestOnlyAReplacedPrimaryIsAFailover(t *testing.T) {
	require.True(t, view.Change{Kind: view.Unplanned, From: "a", To: "b"}.IsFailover())
	require.True(t, view.Change{Kind: fsm.Failover, From: "a", To: "b"}.IsFailover())
	require.False(t, view.Change{Kind: view.Unplanned, From: "a", To: "a"}.IsFailover())
	require.False(t, view.Change{Kind: fsm.Switchover, From: "a", To: "b"}.IsFailover())
	require.False(t, view.Change{Kind: view.FirstPrimary, To: "a"}.IsFailover())
}

func TestSwitchoverThatFailsHalfway(t *testing.T) {
	c := uitest.New(t, "healthy", rest.Access{})
	switchover := fsm.Operation{ID: "a", Kind: fsm.Switchover, To: "coord-2", By: fsm.UserAuthor("anna")}
	c.Apply(
		fsm.OperationPut{Operation: switchover},
		fsm.OperationMove{ID: "a", From: fsm.Check, To: fsm.Demote},
		fsm.Release{Epoch: c.State.Groups[0].Epoch, Reason: fsm.Quote("it crashed")},
	)
	c.Elect("coord-1")
	all := view.ChangesOf(c.State, 0)
	const wantCause = "the switchover by anna was aborted: coord-1 lost the lease during its shutdown: it crashed"
	got := all[len(all)-1]
	require.Equal(t, "unplanned", got.Origin())
	require.Equal(t, wantCause, got.Cause)
}

func TestOldestSwitchoverStaysPlanned(t *testing.T) {
	s := uitest.New(t, "healthy", rest.Access{}).State
	for last, want := range map[*fsm.Event]fsm.OperationKind{
		{Kind: fsm.EventOperationEnded, Operation: fsm.Switchover, Ending: fsm.EndingOf(fsm.Reason{})}: fsm.Switchover,
		{Kind: fsm.EventOperationEnded, Operation: fsm.Restart, Ending: fsm.EndingOf(fsm.Reason{})}:    fsm.Restart,
		{Kind: fsm.EventOperationBegun, Operation: fsm.Restart, By: fsm.UserAuthor("anna")}:            view.Unplanned,
	} {
		s.History[0] = nil
		events := []fsm.Event{{Kind: fsm.EventReleased}, {Kind: fsm.EventGranted}, {Kind: fsm.EventOpened}, *last}
		for _, e := range events {
			s.History[0] = append(s.History[0], fsm.HistoryEntry{Event: e})
		}
		if got := view.ChangesOf(s, 0)[0]; got.Kind != want || (got.Cause != "") != (want == view.Unplanned) {
			t.Errorf("before %+v: %+v", last, got)
		}
	}
}

func TestRebootOfAllHostsIsAShutdown(t *testing.T) {
	for choice, want := range map[fsm.ReasonCode]fsm.OperationKind{
		fsm.ReasonLastPrimary: view.CleanShutdown, fsm.ReasonBestRecruit: view.Unplanned,
	} {
		why := fsm.ReasonElected.With("work1-1", 0x3000000, 2, choice.With(), 2, 1, 1)
		for _, end := range []fsm.Event{
			{Kind: fsm.EventExpired},
			{Kind: fsm.EventRevoked, Reason: fsm.ReasonHolderRebooted.With("work1-1")},
		} {
			st := viewtest.Healthy()
			for _, e := range []fsm.Event{end, {Kind: fsm.EventGranted, Reason: why}, {Kind: fsm.EventOpened}} {
				e.Node = viewtest.Work1
				viewtest.AppendEvent(&st, 1, time.Minute, e)
			}
			changes := view.ChangesOf(st.State, 1)
			if got := changes[len(changes)-1].Kind; got != want {
				t.Errorf("%s, %s: the change is %s, want %s", end.Kind, choice, got, want)
			}
		}
	}
}

func TestStoppedPrimaryThatReturnsIsAShutdown(t *testing.T) {
	for _, tc := range []struct {
		release fsm.Reason
		next    fsm.NodeID
		want    fsm.OperationKind
	}{
		{fsm.ReasonNodeStopping.With(), viewtest.Work1, view.CleanShutdown},
		{fsm.ReasonNodeStopping.With(), "another node", view.Unplanned},
		{fsm.ReasonShutDown.With("immediate"), viewtest.Work1, view.Unplanned},
	} {
		st := viewtest.Healthy()
		for _, e := range []fsm.Event{
			{Kind: fsm.EventReleased, Node: viewtest.Work1, Reason: tc.release},
			{Kind: fsm.EventGranted, Node: tc.next},
			{Kind: fsm.EventOpened, Node: tc.next},
		} {
			viewtest.AppendEvent(&st, 1, time.Minute, e)
		}
		changes := view.ChangesOf(st.State, 1)
		if got := changes[len(changes)-1].Kind; got != tc.want {
			t.Errorf("%+v: the change is %s", tc, got)
		}
	}
}

func TestSiteFailoverIsNamed(t *testing.T) {
	anna := fsm.UserAuthor("anna")
	for want, st := range map[string]view.Status{
		"site failover by anna":                 viewtest.Healthy(),
		"unplanned, then site failover by anna": viewtest.NoPrimary(),
	} {
		for _, e := range []fsm.Event{
			{Kind: fsm.EventRecovered},
			{Kind: fsm.EventSiteFailover, By: anna},
			{Kind: fsm.EventOperationBegun, Operation: fsm.Failover, By: anna},
			{Kind: fsm.EventExpired, Node: viewtest.Work2},
			{Kind: fsm.EventOpened, Node: viewtest.Work1},
		} {
			viewtest.AppendEvent(&st, 1, time.Second, e)
		}
		changes := view.ChangesOf(st.State, 1)
		require.Equal(t, want, changes[len(changes)-1].Origin())
		require.True(t, changes[len(changes)-1].IsFailover())
	}
}

func TestOutageOutlastsTheRaftLeader(t *testing.T) {
	partial := &fsm.Timing{AtLeast: true, Steps: []fsm.TimedEvent{
		{Kind: fsm.EventLeaderElected}, {MS: 300, Kind: fsm.EventGranted}, {MS: 612, Kind: fsm.EventOpened},
	}}
	for name, tc := range map[string]struct {
		revokedAgo time.Duration
		timing     *fsm.Timing
		gap        string
		steps      int
	}{
		"the last leader saw only the end": {38 * time.Second, partial, "at least 41 s", 5},
		"no leader has measured it":        {38 * time.Second, nil, "at least 41 s", 4},
		"a small lower bound":              {time.Second, partial, "", 3},
		"a clock was ahead":                {-time.Minute, partial, "", 3},
	} {
		st := viewtest.Healthy()
		viewtest.AppendEvent(&st, 1, tc.revokedAgo, fsm.Event{
			Kind: fsm.EventRevoked, Node: viewtest.Work2, Class: decide.ClassHolderDead, Duration: 3 * time.Second,
			Reason: fsm.Quote("it is silent"),
		})
		viewtest.AppendEvent(&st, 1, 300*time.Millisecond, fsm.Event{Kind: fsm.EventGranted, Node: viewtest.Work1})
		viewtest.AppendEvent(&st, 1, 0, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work1})
		st.State.History[1][len(st.State.History[1])-1].Timing = tc.timing
		changes := view.ChangesOf(st.State, 1)
		got := changes[len(changes)-1]
		require.Equal(t, tc.gap, got.Gap(), name)
		require.Len(t, got.Steps, tc.steps, name)
		if tc.gap == "" {
			require.False(t, got.Timed, name)
			require.Zero(t, got.GapMS, name)
		}
		require.Contains(t, got.Cause, "it is silent", name)
	}
}
