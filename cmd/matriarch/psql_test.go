package main

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view/viewtest"
)

func TestDSN(t *testing.T) {
	f := newFake()
	got := invoke(t, f, "", "dsn", "--group", "1")
	if want := "connect_timeout='3' dbname='app' host='10.0.0.5,10.0.0.4' port='5432,5432' target_session_attrs='read-write'\n"; got.out != want {
		t.Errorf("%+v\nwant %s", got, want)
	}
	if got := invoke(t, f, "", "dsn", "--standby", "web"); !strings.Contains(got.out, "dbname='web'") || !strings.Contains(got.out, "prefer-standby") {
		t.Errorf("%+v", got)
	}
	former := f.st.State.Nodes[viewtest.Work1]
	former.Report.Role, former.Report.Conditions, f.st.Heard[former.ID] = "primary", fsm.Conditions{{Code: fsm.WeakFence}}, time.Minute
	f.st.State.Nodes[former.ID] = former
	if got := invoke(t, f, "", "dsn", "--group", "1"); !strings.Contains(got.out, "host='10.0.0.5' ") {
		t.Errorf("a former primary that may still take writes: %+v", got)
	}
	if got := invoke(t, f, "", "dsn", "--group", "9"); got.code == 0 || !strings.Contains(got.err, "groups are 0, 1") {
		t.Errorf("%+v", got)
	}
}

func TestReload(t *testing.T) {
	f := newFake()
	if got := invoke(t, f, "", "reload", "coord-1", "work1-1"); got.code != 0 || !strings.Contains(got.out, "read again by coord-1, work1-1") || len(f.restarted) != 2 {
		t.Errorf("%+v %v", got, f.restarted)
	}
	if got := invoke(t, f, "", "reload", "nobody"); got.code == 0 || !strings.Contains(got.err, "nobody") || len(f.restarted) != 2 {
		t.Errorf("%+v", got)
	}
}

// TestTheOnlyGroup needs no --group, and several need one.
func TestTheOnlyGroup(t *testing.T) {
	f := newFake()
	for _, verb := range []string{"switchover", "failover", "restart"} {
		if got := invoke(t, f, "", verb, "--yes"); got.code != 2 || !strings.Contains(got.err, "--group is missing (groups are 0, 1)") || len(f.got) != 0 {
			t.Errorf("%s: %+v", verb, got)
		}
	}
	for id, n := range f.st.State.Nodes {
		if n.Group != 0 {
			delete(f.st.State.Nodes, id)
		}
	}
	f.st.State.Groups = map[fsm.GroupID]fsm.Group{0: f.st.State.Groups[0]}
	if got := invoke(t, f, "", "switchover", "--dry-run", "--candidate", "coord-2"); got.code != 0 || !strings.Contains(got.out, f.st.State.Name(viewtest.Coord2)) {
		t.Errorf("%+v", got)
	}
}

// TestPsqlRefusesDbname: psql takes the last -d, which would replace the connection string.
func TestPsqlRefusesDbname(t *testing.T) {
	t.Setenv("PATH", "") // psql would take the place of the test
	for _, args := range []string{"-- -d x", "app -- -At -dx", "-- --dbname=x"} {
		if got := invoke(t, newFake(), "", strings.Fields("psql "+args)...); got.code != 2 || !strings.Contains(got.err, "psql's -d") {
			t.Errorf("%s: %+v", args, got)
		}
	}
}
