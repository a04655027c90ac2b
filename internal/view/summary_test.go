package view_test

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/internal/view/wording"
	"matriarch/test/harness/viewtest"
)

func TestLast(t *testing.T) {
	asked := viewtest.PausedNoPrimary()
	viewtest.Happened(&asked, 1, 4*time.Second, fsm.Event{Kind: fsm.EventOperationBegun, Operation: fsm.Failover, By: fsm.UserAuthor("anna")})
	viewtest.Happened(&asked, 1, 3*time.Second, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work1})
	alone := edited(from(viewtest.Degraded), changedPrimary(1, true))
	viewtest.Happened(&alone, 1, 30*time.Second, fsm.Event{Kind: fsm.EventSyncProposed, Node: viewtest.Work2, Reason: fsm.Quote("work1-1 leaves")})
	for want, st := range map[string]view.Status{
		"3 s ago in group 1: work1-1 took over from work1-2 (unplanned, then failover by anna)": asked,
		"30 s ago in group 1: work1-1 leaves":                                                   alone,
	} {
		if got := view.NewCluster(st).Summary.LastChange; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestProblemsAgree(t *testing.T) {
	running := standby(func(r *fsm.Report) { r.State = "running" })
	lost := edited(from(viewtest.Paused), changedPrimary(1, false), silent(viewtest.Work2), running)
	for _, code := range []string{"primary-changed", "not-streaming"} {
		if got := problemOf(lost, code); got.Text != "" {
			t.Errorf("beside a silent primary: %s", got.Text)
		}
	}
	if got := problemOf(edited(running), "not-streaming"); !strings.Contains(got.Text, "receives no WAL") {
		t.Error(got)
	}
	if got := problemOf(edited(group1(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })), "degraded"); !strings.Contains(got.Next, "work1-1 is connected") {
		t.Error(got)
	}
}

func TestAdviceFitsTheCause(t *testing.T) {
	alone := group1(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
	interrupted := group1(func(g *fsm.Group) {
		g.Backups = fsm.GroupBackups{Last: &fsm.BackupResult{Ending: fsm.Ending{Outcome: fsm.Interrupted}}}
	})
	for _, c := range []struct {
		st             view.Status
		sign, now, you string
	}{
		{edited(alone, silent(viewtest.Work2)), "X", "waits for work1-2", "start work1-2"},
		{edited(silent(viewtest.Work2)), "X", "elects a new primary", "check the host of work1-2"},
		{viewtest.Degraded(), "!", "", "on work1-1: systemctl status matriarch"},
		{edited(alone, standby(func(r *fsm.Report) { r.State = "creating replica" })), "!", "", "wait until work1-1"},
		{edited(alone, standby(func(r *fsm.Report) {
			r.State, r.Conditions = "creating replica", fsm.Conditions{fsm.ActionFailed.With("disk full")}
		})), "!", "", "matriarch explain work1-1"},
		{edited(backedUp(time.Hour), interrupted), "!", "repeats the interrupted backup", "wait"},
		{viewtest.NoLeader(), "X", "", "each voter that is down"},
	} {
		f := view.NewCluster(c.st)
		if s := f.Summary; s.Sign != c.sign || !strings.Contains(s.Reaction, c.now) || !strings.Contains(s.Next, c.you) {
			t.Errorf("%+v, want %s, %q, %q", s, c.sign, c.now, c.you)
		}
		for _, x := range f.Problems {
			if strings.Contains(x.Next, "standbys back") || strings.Contains(x.Next, "fix the cause") {
				t.Errorf("beside %q: %+v", c.you, x)
			}
		}
	}
}

func TestUnheardPrimaryHasNoAge(t *testing.T) {
	s := viewtest.State()
	if p := decide.Cluster(decide.GroupView{State: s, Group: s.Groups[1], LeadingFor: 8 * time.Second}); !strings.Contains(wording.Describe(p.Reason), "no heartbeat since this node became Raft leader 8s ago") {
		t.Error(p)
	}
}

func TestRestoreIsNoFailure(t *testing.T) {
	for want, st := range map[string]view.Status{"restore by anna": viewtest.Healthy(), "unplanned, then restore by anna": viewtest.NoPrimary()} {
		up := st.State.Groups[1].HasHolder()
		viewtest.Happened(&st, 1, 4*time.Second, fsm.Event{Kind: fsm.EventRestoreFinal, Node: viewtest.Work2, By: fsm.UserAuthor("anna")})
		if up {
			viewtest.Happened(&st, 1, 3*time.Second, fsm.Event{Kind: fsm.EventReleased, Node: viewtest.Work2, Reason: fsm.Quote("immediate shutdown")})
		}
		viewtest.Happened(&st, 1, 2*time.Second, fsm.Event{Kind: fsm.EventOperationBegun, Operation: fsm.Failover, By: fsm.UserAuthor("anna")})
		viewtest.Happened(&st, 1, time.Second, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work2})
		all := view.ChangesOf(st.State, 1)
		if c := all[len(all)-1]; c.Origin() != want || (c.Cause == "") != up {
			t.Errorf("%+v, want %s", c, want)
		}
	}
}
