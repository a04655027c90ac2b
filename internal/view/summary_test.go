package view_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestLastChange(t *testing.T) {
	asked := viewtest.PausedNoPrimary()
	viewtest.AppendEvent(&asked, 1, 4*time.Second, fsm.Event{
		Kind: fsm.EventOperationBegun, Operation: fsm.Failover, By: fsm.UserAuthor("anna"),
	})
	viewtest.AppendEvent(&asked, 1, 3*time.Second, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work1})
	alone := statusWith(startFrom(viewtest.Degraded), changedPrimary(1, true))
	viewtest.AppendEvent(&alone, 1, 30*time.Second, fsm.Event{
		Kind: fsm.EventSyncProposed, Node: viewtest.Work2, Reason: fsm.Quote("work1-1 leaves"),
	})
	for want, st := range map[string]view.Status{
		"3 s ago in group 1: work1-1 took over from work1-2 (unplanned, then failover by anna)": asked,
		"30 s ago in group 1: work1-1 leaves":                                                   alone,
	} {
		if got := view.NewCluster(st).Summary.LastChange; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestProblemsDoNotContradictEachOther(t *testing.T) {
	running := editStandby(func(r *fsm.Report) { r.State = "running" })
	lost := statusWith(startFrom(viewtest.Paused), changedPrimary(1, false), silenceNode(viewtest.Work2), running)
	for _, code := range []string{"primary-changed", "not-streaming"} {
		if got := problemOf(lost, code); got.Text != "" {
			t.Errorf("unexpected problem while the primary is silent: %s", got.Text)
		}
	}
	if got := problemOf(statusWith(running), "not-streaming"); !strings.Contains(got.Text, "receives no WAL") {
		t.Error(got)
	}
	noSync := statusWith(editGroup1(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} }))
	if got := problemOf(noSync, "degraded"); !strings.Contains(got.Next, "work1-1 is connected") {
		t.Error(got)
	}
}

func TestWraparoundSaysWhatFails(t *testing.T) {
	xids, multixacts := fsm.IDsExhausted.With("app", false, "", ""), fsm.MultixactsExhausted.With("app", true, "", "")
	for want, found := range map[string]fsm.Conditions{"writes": {xids, multixacts}, "shared row locks": {multixacts}} {
		st := statusWith(editPrimary(func(r *fsm.Report) { r.Conditions = found }))
		headline, text := view.NewCluster(st).Summary.Headline, problemOf(st, "wraparound").Text
		if !strings.Contains(headline, want+": PostgreSQL") || !strings.Contains(text, "refuses "+want) {
			t.Errorf("want %q in %q and in %q", want, headline, text)
		}
	}
}

func TestAdviceFitsTheCause(t *testing.T) {
	alone := editGroup1(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
	interrupted := editGroup1(func(g *fsm.Group) {
		g.Backups = fsm.GroupBackups{Last: &fsm.BackupResult{Outcome: fsm.Interrupted}}
	})
	for _, c := range []struct {
		st                   view.Status
		sign, reaction, next string
	}{
		{statusWith(alone, silenceNode(viewtest.Work2)), "X", "waits for work1-2", "start work1-2"},
		{statusWith(silenceNode(viewtest.Work2)), "X", "elects a new primary", "check the host of work1-2"},
		{viewtest.Degraded(), "!", "", "on work1-1: systemctl status matriarch"},
		{
			statusWith(alone, editStandby(func(r *fsm.Report) { r.State = "creating replica" })), "!", "",
			"wait until work1-1",
		},
		{statusWith(alone, editStandby(func(r *fsm.Report) {
			r.State, r.Conditions = "creating replica", fsm.Conditions{fsm.ActionFailed.With("disk full")}
		})), "!", "", "matriarch explain work1-1"},
		{statusWith(backedUp(time.Hour), interrupted), "!", "repeats the interrupted backup", "wait"},
		{viewtest.NoLeader(), "X", "", "each voter that is down"},
	} {
		f := view.NewCluster(c.st)
		s := f.Summary
		require.Equal(t, c.sign, s.Sign, s)
		require.Contains(t, s.Reaction, c.reaction)
		require.Contains(t, s.Next, c.next)
		for _, x := range f.Problems {
			if strings.Contains(x.Next, "standbys back") || strings.Contains(x.Next, "fix the cause") {
				t.Errorf("generic advice appears in addition to %q: %+v", c.next, x)
			}
		}
	}
}

func TestReasonForPrimaryWithoutHeartbeat(t *testing.T) {
	s := viewtest.State()
	p := decide.Cluster(decide.GroupView{State: s, Group: s.Groups[1], LeadingFor: 8 * time.Second})
	if !strings.Contains(p.Reason.String(), "no heartbeat since this node became Raft leader 8s ago") {
		t.Error(p)
	}
}

func TestRestoreCountsAsPlannedChange(t *testing.T) {
	for want, st := range map[string]view.Status{
		"restore by anna":                 viewtest.Healthy(),
		"unplanned, then restore by anna": viewtest.NoPrimary(),
	} {
		up := st.State.Groups[1].HasHolder()
		viewtest.AppendEvent(&st, 1, 4*time.Second, fsm.Event{
			Kind: fsm.EventRestoreFinal, Node: viewtest.Work2, By: fsm.UserAuthor("anna"),
		})
		if up {
			viewtest.AppendEvent(&st, 1, 3*time.Second, fsm.Event{
				Kind: fsm.EventReleased, Node: viewtest.Work2, Reason: fsm.Quote("immediate shutdown"),
			})
		}
		viewtest.AppendEvent(&st, 1, 2*time.Second, fsm.Event{
			Kind: fsm.EventOperationBegun, Operation: fsm.Failover, By: fsm.UserAuthor("anna"),
		})
		viewtest.AppendEvent(&st, 1, time.Second, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work2})
		all := view.ChangesOf(st.State, 1)
		if c := all[len(all)-1]; c.Origin() != want || (c.Cause == "") != up {
			t.Errorf("%+v, want %s", c, want)
		}
	}
}

func TestRestoreIsSuggestedOnlyForStuckElection(t *testing.T) {
	for name, tc := range map[string]struct {
		waited time.Duration
		silent fsm.NodeID
		want   string
	}{
		"just started":                 {time.Second / 2, "", "wait: an election"},
		"just started, primary silent": {time.Second / 2, viewtest.Work2, "wait: an election"},
		"slow":                         {20 * time.Second, "", "if this persists"},
		"stuck, primary silent":        {time.Hour, viewtest.Work2, "start work1-2"},
		"stuck, other member silent":   {time.Hour, viewtest.Work1, "if this persists"},
		"stuck, all respond":           {time.Hour, "", "if the data or WAL of every member is lost"},
	} {
		st := viewtest.NoPrimary()
		viewtest.ChangeGroup(&st, 1, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
		st.SinceKeepalive[viewtest.Work1], st.SinceKeepalive[viewtest.Work2] = 0, 0
		if tc.silent != "" {
			st.SinceKeepalive[tc.silent] = time.Hour
		}
		plan := st.LeaderDecisions[1]
		plan.Past = append(plan.Past, plan)
		plan.Past[0].At = st.At.Add(-tc.waited)
		st.LeaderDecisions[1] = plan
		if got := problemOf(st, "no-primary").Next; !strings.HasPrefix(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestFullDiskIsNamedWithoutRaftLeader(t *testing.T) {
	for _, leader := range []fsm.NodeID{"", viewtest.Coord1} {
		st := viewtest.Status(viewtest.Coord2)
		st.Raft.Leads, st.Raft.Leader = false, leader
		st.Self.Report.Conditions.Add(fsm.FaultDiskFull.With("/data", 32))
		got := view.NewCluster(st).Summary
		if !strings.HasPrefix(got.Headline, "The disk is full on coord-2. ") || got.Runbook != "disk-full" {
			t.Errorf("leader %q: %+v", leader, got)
		}
	}
}

// The Raft leader of a replaced cluster still has its old leases, which say nothing about writes.
func TestStateOfSupersededClusterIsStale(t *testing.T) {
	st := statusWith(func(st *view.Status) { st.Superseded = &fsm.Superseded{Incarnation: 2} })
	s := view.NewCluster(st).Summary
	require.True(t, st.Raft.Leads)
	require.True(t, s.Stale, s)
	require.True(t, strings.HasPrefix(s.Headline, "Superseded"), s)
}

func TestLastChangeSaysThatAProblemHasEnded(t *testing.T) {
	for kind, makeCurrent := range map[fsm.EventKind]func(*view.Status){
		fsm.EventCloning: func(st *view.Status) {
			viewtest.ChangeNode(st, viewtest.Work1, func(n *fsm.Node) { n.Report = fsm.Report{} })
		},
		fsm.EventUnhealthy: func(st *view.Status) {
			viewtest.ChangeNode(st, viewtest.Work1, func(n *fsm.Node) {
				n.Report.Conditions.Add(fsm.FaultDiskFull.With("/data", 32))
			})
		},
		fsm.EventFalseStandby: func(st *view.Status) {
			viewtest.ChangeGroup(st, 1, func(g *fsm.Group) { g.FalseStandby = &fsm.FalseStandby{} })
		},
	} {
		st := viewtest.Healthy()
		viewtest.AppendEvent(&st, 1, time.Second, fsm.Event{Kind: kind, Node: viewtest.Work1})
		require.Contains(t, view.NewCluster(st).Summary.LastChange, "(resolved since)", kind)
		makeCurrent(&st)
		require.NotContains(t, view.NewCluster(st).Summary.LastChange, "(resolved since)", kind)
	}
}

func TestStandbySiteNeverSuggestsARecovery(t *testing.T) {
	for _, silence := range []time.Duration{time.Second, time.Minute} {
		st := viewtest.Status(viewtest.Coord3)
		st.Raft.LastContact = silence
		viewtest.ChangeNode(&st, viewtest.Coord3, func(n *fsm.Node) { n.Site = "b" })
		c := view.NewCluster(st)
		require.Equal(t, "site-lost", c.Summary.Runbook, silence)
		require.NotContains(t, fmt.Sprint(c.Summary, c.Problems), "lost-majority", silence)
	}
}
