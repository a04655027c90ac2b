package main

import (
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
)

// switching is a fake whose group 1 goes through a switchover once it is asked for.
func switching(end func(op *fsm.Operation)) *fake {
	f := newFake()
	f.submit = func(r fsm.Command) (fsm.Result, error) {
		if is[fsm.OperationPut](r) && r.(fsm.OperationPut).Operation.Due.IsZero() {
			op := r.(fsm.OperationPut).Operation
			end(&op)
			f.group(r.(fsm.OperationPut).Group, func(g *fsm.Group) { g.LastOp = &op })
		}
		return fsm.Result{OK: true}, nil
	}
	return f
}

func TestSwitchover(t *testing.T) {
	f := switching(func(op *fsm.Operation) {
		op.Outcome, op.Detail, op.PausedMS = fsm.Succeeded, "switched over group 1: work1-2 -> work1-1, writes paused 142 ms", 142
		op.Steps = []fsm.Step{{Phase: "check", Took: 41}, {Phase: "pause", Took: 6}, {Phase: "demote", Took: 61}, {Phase: "promote", Took: 60}, {Phase: "resume", Took: 15}}
	})
	got := invoke(t, f, "yes\n", "switchover", "--group", "1", "--candidate", "work1-1")
	if got.code != 0 {
		t.Fatal(got)
	}
	golden(t, "switchover", got.out)
	put := f.got[0].(fsm.OperationPut)
	want := fsm.Operation{ID: put.Operation.ID, Kind: fsm.Switchover, To: viewtest.Work1, By: operator(), At: viewtest.Now}
	if diff := cmp.Diff(want, put.Operation); diff != "" || put.Group != 1 {
		t.Error(diff)
	}
	if !strings.Contains(got.err, "Group 1: work1-2 -> work1-1") {
		t.Errorf("asked %q", got.err)
	}
}

// TestNoMajority: who waits for a leader is told so before the time is over.
func TestNoMajority(t *testing.T) {
	for _, verb := range []string{"switchover", "failover"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			f.submit = func(fsm.Command) (fsm.Result, error) {
				time.Sleep(2 * quiet)
				return fsm.Result{}, errors.New("no leader")
			}
			got := invoke(t, f, "", verb, "--group", "1", "--yes")
			if got.code != 1 || !strings.Contains(got.err, verb+": no answer from a Raft leader yet") || !strings.Contains(got.err, "no leader") {
				t.Errorf("%+v", got)
			}
		})
	}
}

// TestInterrupted: Ctrl-C ends the waiting, and says that the switchover does not end with it.
func TestInterrupted(t *testing.T) {
	f := newFake()
	f.submit = func(fsm.Command) (fsm.Result, error) {
		return fsm.Result{OK: true}, syscall.Kill(os.Getpid(), syscall.SIGINT)
	}
	got := invoke(t, f, "", "switchover", "--group", "1", "--yes")
	if got.code != 1 || !strings.Contains(got.err, "it goes on: 'matriarch list' shows it, 'matriarch switchover --group 1 --cancel' gives it up") {
		t.Errorf("%+v", got)
	}
}

func TestSwitchoverIsNotAskedForTwice(t *testing.T) {
	for _, tc := range []struct {
		name string
		args []string
		in   string
		code int
		want string // said
		put  bool
	}{
		{"not confirmed", []string{"--group", "1"}, "no\n", 1, "nothing was changed", false},
		{"forced", []string{"--group", "1", "--force", "--yes"}, "", 0, "", true},
		{"no group", nil, "", 2, "--group is missing", false},
		{"a strange group", []string{"--group", "9", "--force"}, "", 1, "there is no group 9", false},
		{"a strange node", []string{"--group", "1", "--candidate", "x", "--force"}, "", 1, `there is no node "x"`, false},
		{"a time that is over", []string{"--group", "1", "--at", "2020-01-01T00:00:00Z", "--force"}, "", 1, "is in the past", false},
		{"no time", []string{"--group", "1", "--at", "soon", "--force"}, "", 2, "is not a time", false},
		{"nothing to cancel", []string{"--group", "1", "--cancel"}, "", 1, "nothing planned", false},
		{"an extra word", []string{"--group", "1", "now"}, "", 2, "now", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := switching(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
			got := invoke(t, f, tc.in, append([]string{"switchover"}, tc.args...)...)
			if got.code != tc.code || !strings.Contains(got.err, tc.want) || (len(f.got) > 0) != tc.put {
				t.Errorf("%+v, %d requests", got, len(f.got))
			}
		})
	}
}

func TestSwitchoverGivenUp(t *testing.T) {
	f := switching(func(op *fsm.Operation) { op.Ending = fsm.EndingOf("work1-1: its agent is silent") })
	got := invoke(t, f, "", "switchover", "--group", "1", "--yes")
	if got.code != 1 || !strings.Contains(got.err, "given up: work1-1: its agent is silent") {
		t.Errorf("%+v", got)
	}
}

func TestSwitchoverPlanned(t *testing.T) {
	f := newFake()
	if got := invoke(t, f, "", "switchover", "--group", "1", "--at", "12:30", "--yes"); got.code != 0 || !strings.Contains(got.out, "planned for 2026-03-02 12:30:00 CET") {
		t.Fatal(got)
	}
	op := f.got[0].(fsm.OperationPut).Operation
	if want := viewtest.Now.Add(23*time.Hour + 30*time.Minute); !op.Due.Equal(want) {
		t.Errorf("due %s, want %s", op.Due, want)
	}
	f.group(1, func(g *fsm.Group) { g.Planned = &op })
	list := invoke(t, f, "", "list", "--group", "1")
	if !strings.Contains(list.out, "Group 1: switchover to the best candidate planned for 2026-03-02 12:30:00 CET") {
		t.Errorf("list does not show it:\n%s", list.out)
	}
	got := invoke(t, f, "", "switchover", "--group", "1", "--cancel")
	drop := f.got[1].(fsm.OperationDrop)
	if got.code != 0 || drop.ID != op.ID || !drop.Cancel {
		t.Errorf("%+v %+v", got, drop)
	}
}

func TestSwitchoverDry(t *testing.T) {
	f := newFake()
	got := invoke(t, f, "", "switchover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	if got.code != 0 || !strings.Contains(got.out, "would switch over from work1-2 to work1-1; nothing was changed") || len(f.got) != 0 {
		t.Errorf("%+v", got)
	}
	f.unfit = errors.New("work1-1: it is tagged nofailover")
	got = invoke(t, f, "", "switchover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	if got.code != 1 || !strings.Contains(got.err, "would be refused: work1-1: it is tagged nofailover") || len(f.got) != 0 {
		t.Errorf("%+v", got)
	}
}

// TestRestartOrder: standbys first, each for itself, then the primaries by operations.
func TestRestartOrder(t *testing.T) {
	for _, tc := range []struct {
		name     string
		args     []string
		standbys []string
		groups   []fsm.GroupID
	}{
		{"a group", []string{"--group", "1"}, []string{"work1-1"}, []fsm.GroupID{1}},
		{"a standby", []string{"--node", "coord-3"}, []string{"coord-3"}, nil},
		{"a primary", []string{"--node", "work1-2"}, nil, []fsm.GroupID{1}},
		{"everything", []string{"--all"}, []string{"coord-2", "coord-3", "work1-1"}, []fsm.GroupID{0, 1}},
		{"what is pending", []string{"--all", "--pending"}, []string{"coord-3"}, nil},
		{"standbys", []string{"--all", "--role", "standby"}, []string{"coord-2", "coord-3", "work1-1"}, nil},
		{"primaries, later", []string{"--all", "--role", "primary", "--at", "03:00"}, nil, []fsm.GroupID{0, 1}},
		{"what is older", []string{"--all", "--older-than", "15.18"}, []string{"coord-2"}, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := switching(func(op *fsm.Operation) { op.Outcome, op.Detail = fsm.Succeeded, "restarted" })
			f.node(viewtest.Coord3, func(n *fsm.Node) { n.Report.Pending = true })
			for _, id := range f.st.State.NodeIDs() {
				f.node(id, func(n *fsm.Node) { n.Report.PGVersion = 150018 })
			}
			f.node(viewtest.Coord2, func(n *fsm.Node) { n.Report.PGVersion = 150017 })
			got := invoke(t, f, "", append([]string{"restart", "--yes"}, tc.args...)...)
			var groups []fsm.GroupID
			for _, r := range f.got {
				groups = append(groups, r.(fsm.OperationPut).Group)
			}
			if got.code != 0 || !slices.Equal(f.restarted, tc.standbys) || !slices.Equal(groups, tc.groups) {
				t.Errorf("%+v: standbys %v, groups %v", got, f.restarted, groups)
			}
		})
	}
	// Lower limits are the primary's first: its standbys must have what its log was written with.
	for _, args := range [][]string{{"--group", "0"}, {"--group", "0", "--pending"}} {
		var f *fake
		f = switching(func(op *fsm.Operation) {
			op.Outcome, op.Detail = fsm.Succeeded, "restarted"
			if len(f.restarted) > 0 {
				t.Errorf("%v: before the primary %v restarted", args, f.restarted)
			}
		})
		f.node(viewtest.Coord1, func(n *fsm.Node) { n.Report.Pending, n.Report.LowersLimits = true, true })
		got := invoke(t, f, "", append([]string{"restart", "--yes"}, args...)...)
		if got.code != 0 || len(f.got) != 1 || !slices.Equal(f.restarted, []string{"coord-2", "coord-3"}) {
			t.Errorf("%v: %+v: standbys %v", args, got, f.restarted)
		}
	}
	for _, args := range [][]string{{}, {"--all", "--group", "1"}, {"--all", "--at", "03:00"}, {"--all", "--role", "leader"}, {"--all", "--older-than", "new"}} {
		if got := invoke(t, newFake(), "", append([]string{"restart", "--yes"}, args...)...); got.code != 2 {
			t.Errorf("%v: %+v", args, got)
		}
	}
	if got := invoke(t, newFake(), "", "restart", "--group", "0", "--node", "work1-1", "--yes"); got.code != 1 || !strings.Contains(got.err, "belongs to group 1") {
		t.Errorf("%+v", got)
	}
}

// A standby that streams may not have replayed the lower limits yet, and would start with the former ones.
func TestStandbysRestartWithTheLowerLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := switching(func(op *fsm.Operation) { op.Outcome, op.Detail = fsm.Succeeded, "restarted" })
		f.node(viewtest.Coord1, func(n *fsm.Node) { n.Report.Pending, n.Report.LowersLimits = true, true })
		f.group(0, func(g *fsm.Group) { g.Grants = []fsm.Grant{{Epoch: g.Epoch, Timeline: 9, Fork: 5000}} })
		f.node(viewtest.Coord2, func(n *fsm.Node) { n.Report.Replay, n.Report.Delay = 100, "1h" })
		f.node(viewtest.Coord3, func(n *fsm.Node) { n.Report.Replay = 4999 })
		got := invoke(t, f, "", "restart", "--yes", "--group", "0", "--pending")
		if got.code != 1 || !strings.Contains(got.err, "coord-3: it has not caught up") || len(f.restarted) > 0 {
			t.Errorf("%+v, restarted %v", got, f.restarted)
		}
		f.node(viewtest.Coord3, func(n *fsm.Node) { n.Report.Replay = 5000 })
		got = invoke(t, f, "", "restart", "--yes", "--group", "0", "--pending")
		if got.code != 0 || !slices.Equal(f.restarted, []string{"coord-3"}) || !strings.Contains(got.out, "coord-2 keeps its higher limits, as it replays 1h late") {
			t.Errorf("%+v, restarted %v", got, f.restarted)
		}
	})
}

// TestNoRestartWithoutStart: nothing stops when one of the servers would not start again.
func TestNoRestartWithoutStart(t *testing.T) {
	for _, id := range []fsm.NodeID{viewtest.Work1, viewtest.Work2} {
		f := switching(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
		self := *f.nodes[viewtest.Work1].Self
		self.Report.Conditions.Add(fsm.PreloadLibraryMissing.With("pg_cron"))
		f.nodes[id] = view.Status{Self: &self}
		if got := invoke(t, f, "", "restart", "--yes", "--group", "1"); got.code != 1 || !strings.Contains(got.err, "install it") || len(f.restarted)+len(f.got) > 0 {
			t.Errorf("%+v, restarted %v", got, f.restarted)
		}
	}
}

// TestRestartOfWhatDoesNotStart: the next standby runs on, and the message says why.
func TestRestartOfWhatDoesNotStart(t *testing.T) {
	f := switching(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.began = func(n fsm.Node) {
		f.node(n.ID, func(n *fsm.Node) {
			n.Report.State, n.Report.Conditions = "stopped", fsm.Conditions{fsm.StartFails.With(), fsm.ActionFailed.With("could not map memory")}
		})
	}
	got := invoke(t, f, "", "restart", "--yes", "--all")
	if got.code != 1 || !strings.Contains(got.err, "could not map memory") || len(f.restarted) != 1 || len(f.got) > 0 {
		t.Errorf("%+v, restarted %v", got, f.restarted)
	}
}

// TestRestartEndsWithFormerValues: what one server did not start with no other is restarted for, unless a person names it, or insists.
func TestRestartEndsWithFormerValues(t *testing.T) {
	f := switching(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.began = func(n fsm.Node) {
		f.node(n.ID, func(n *fsm.Node) { n.Report.Conditions.Add(fsm.SettingsReverted.With("huge_pages")) })
	}
	if got := invoke(t, f, "", "restart", "--yes", "--group", "0"); got.code != 1 || !strings.Contains(got.err, "runs again, but PostgreSQL did not start with huge_pages") || len(f.restarted) != 1 || len(f.got) > 0 {
		t.Errorf("%+v, restarted %v", got, f.restarted)
	}
	f.began = nil
	if got := invoke(t, f, "", "restart", "--yes", "--group", "0"); got.code != 1 || !strings.Contains(got.err, "nothing was restarted") || len(f.restarted) != 1 {
		t.Errorf("%+v, restarted %v", got, f.restarted)
	}
	if got := invoke(t, f, "", "restart", "--yes", "--node", "coord-3"); got.code != 0 || len(f.restarted) != 2 {
		t.Errorf("%+v, restarted %v", got, f.restarted)
	}
}

// TestTheLastServerThatRuns is not stopped where another does not start.
func TestTheLastServerThatRuns(t *testing.T) {
	f := switching(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
	f.node(viewtest.Work1, func(n *fsm.Node) {
		n.Report.State, n.Report.Conditions = "stopped", fsm.Conditions{fsm.StartFails.With(), fsm.ActionFailed.With("no such group")}
	})
	if got := invoke(t, f, "", "restart", "--yes", "--node", "work1-2"); got.code != 1 || !strings.Contains(got.err, "work1-1 does not start (no such group)") || len(f.got) > 0 {
		t.Errorf("%+v", got)
	}
	if got := invoke(t, f, "", "restart", "--yes", "--force", "--node", "work1-2"); got.code != 0 || len(f.got) != 1 {
		t.Errorf("%+v", got)
	}
}

// TestRestartAllOrNothing: a restart that its group's state would refuse halfway restarts no standby either.
func TestRestartAllOrNothing(t *testing.T) {
	for _, tc := range []struct {
		name string
		edit func(*fsm.Group)
		args []string
		says string // empty: it restarts
	}{
		{"a group without a primary", func(g *fsm.Group) { g.Lease = fsm.Lease{} }, []string{"--group", "1"}, "explain --group 1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := switching(func(op *fsm.Operation) { op.Outcome = fsm.Succeeded })
			g := f.st.State.Groups[1]
			tc.edit(&g)
			f.st.State.Groups[1] = g
			got := invoke(t, f, "", append([]string{"restart", "--yes"}, tc.args...)...)
			if refused := got.code != 0; refused != (tc.says != "") || !strings.Contains(got.err, tc.says) || refused && len(f.restarted)+len(f.got) > 0 {
				t.Errorf("%+v, restarted %v", got, f.restarted)
			}
		})
	}
}
