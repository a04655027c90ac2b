package view_test

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
)

const alterSystem = fsm.ReadOnlyDoubt + " by /data/postgresql.auto.conf line 3"

func TestReadOnly(t *testing.T) {
	for _, c := range []struct {
		source, code, fix string
		refused           bool
	}{
		{" by /data/postgresql.auto.conf line 3", "read-only", "psql --node work1-2 -- -c 'ALTER SYSTEM RESET", true},
		{" by /etc/my.conf line 3", "read-only", "remove /etc/my.conf line 3", true},
		{": correct it", "read-only", "correct it", true},
		{" by ALTER ROLE ALL", "read-only", "READ WRITE; ALTER ROLE ALL RESET", false},
		{" by ALTER DATABASE app", "read-only", `DATABASE "app" RESET`, false},
		{` by ALTER DATABASE o'l"d`, "bad-setting", `"o'\''l""d"`, false},
	} {
		set := func(r *fsm.Report) { r.Doubts = fsm.ReadOnlyDoubt + c.source }
		if got := troubleOf(edited(primary(set)), c.code); !strings.Contains(got.Next, c.fix) {
			t.Errorf("%s: %+v", c.source, got)
		}
		st := edited(standby(set))
		_, switchover := decide.FitToSwitch(st.State, st.State.Groups[1], viewtest.Work1, st.Heard)
		_, failover := decide.Fit(st.State, st.State.Groups[1], viewtest.Work1, st.Heard)
		if (switchover != nil) != c.refused || failover != nil || !view.NewCluster(st).Healthy {
			t.Errorf("%s on a standby: switchover %v, failover %v", c.source, switchover, failover)
		}
	}
}

func TestLast(t *testing.T) {
	asked := viewtest.PausedNoPrimary()
	viewtest.Happened(&asked, 1, 4*time.Second, "operation", "", "failover asked for by anna")
	viewtest.Happened(&asked, 1, 3*time.Second, "opened", viewtest.Work1, "opened")
	alone := edited(from(viewtest.Degraded), changedPrimary(1, true))
	viewtest.Happened(&alone, 1, 30*time.Second, "sync", viewtest.Work2, "work1-1 leaves")
	for want, st := range map[string]view.Status{
		"3 s ago, group 1: work1-1 took over from work1-2 (unplanned, then failover by anna)": asked,
		"30 s ago, group 1: work1-1 leaves":                                                   alone,
	} {
		if got := view.NewCluster(st).Summary.Last; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestTroublesAgree(t *testing.T) {
	running := standby(func(r *fsm.Report) { r.State = "running" })
	lost := edited(from(viewtest.Paused), changedPrimary(1, false), silent(viewtest.Work2), running)
	for _, code := range []string{"primary-changed", "not-streaming"} {
		if got := troubleOf(lost, code); got.Text != "" {
			t.Errorf("beside a silent primary: %s", got.Text)
		}
	}
	if got := troubleOf(edited(running), "not-streaming"); !strings.Contains(got.Text, "receives no WAL") {
		t.Error(got)
	}
	if got := troubleOf(edited(group1(func(g *fsm.Group) { g.Sync.Pairs = []fsm.Pair{{}} })), "degraded"); !strings.Contains(got.Next, "work1-1 is connected") {
		t.Error(got)
	}
}
