package operate

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
)

func TestReinit(t *testing.T) {
	for _, tc := range []struct {
		name     string
		typed    string
		args     []string
		edit     func(*clitest.Fake)
		request  string // the request that the node receives, or empty for none
		wantText string
	}{
		{
			"from the primary", "",
			[]string{"coord-2", "--yes"},
			nil, "coord-2 from ",
			"coord-2 is being cloned from coord-1\nHINT:  'matriarch list' shows the progress",
		},
		{
			"from a standby",
			"",
			[]string{"coord-2", "--from", "coord-3", "--yes"},
			nil, "coord-2 from " + string(viewtest.Coord3),
			"coord-2 is being cloned from coord-3",
		},
		{
			"confirmed", "yes\n",
			[]string{"coord-2"},
			nil, "coord-2 from ",
			"PostgreSQL on coord-2 will be stopped and cloned again from coord-1. " +
				"Its old data directory will be renamed",
		},
		{"declined", "no\n", []string{"coord-2"}, nil, "", "nothing was changed"},
		{"from a backup", "", []string{"coord-2", "--from-backup", "--yes"}, func(f *clitest.Fake) {
			f.EditGroup(0, func(g *fsm.Group) {
				g.Grants = []fsm.Grant{{Epoch: g.Epoch, Timeline: 2}}
				g.Backups.Catalog = []fsm.Backup{{Label: "monday", Timeline: 2}}
			})
		}, "coord-2 from a backup", "coord-2 is being cloned from backup monday"},
		{"without a backup", "", []string{"coord-2", "--from-backup", "--yes"}, nil, "", "no usable backup"},
		{"two sources", "", []string{"coord-2", "--from-backup", "--from", "coord-3", "--yes"}, nil, "", "not both"},
		{
			"one copy",
			"yes\n",
			[]string{"coord-2", "--one-copy"},
			nil, "coord-2 from , one copy", "its data directory DELETED",
		},
		{"one copy of the last standby", "no\n", []string{"coord-2", "--one-copy"}, func(f *clitest.Fake) {
			f.EditNode(viewtest.Coord3, func(n *fsm.Node) { n.Report.State = "stopped" })
		}, "", "No other standby is streaming"},
		{"a primary", "", []string{"coord-1", "--yes"}, nil, "", "switch over first"},
		{"from itself", "", []string{"coord-2", "--from", "coord-2", "--yes"}, nil, "", "cannot be cloned from itself"},
		{
			"from another group",
			"",
			[]string{"coord-2", "--from", "work1-1", "--yes"},
			nil, "", "is neither the primary nor a standby",
		},
		{"unknown node", "", []string{"unknown", "--yes"}, nil, "", `there is no node "unknown": nodes are coord-1`},
		{
			"unknown source",
			"",
			[]string{"coord-2", "--from", "unknown", "--yes"},
			nil, "", `there is no node "unknown"`,
		},
		{"source not streaming", "", []string{"coord-2", "--from", "coord-3", "--yes"}, func(f *clitest.Fake) {
			f.EditNode(viewtest.Coord3, func(n *fsm.Node) { n.Report.State = "stopped" })
		}, "", "choose another source"},
		{"the last copy", "", []string{"coord-2", "--yes"}, func(f *clitest.Fake) {
			f.EditGroup(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		}, "", "may have the last copy of the data"},
		{"unreachable", "", []string{"coord-2", "--yes"}, func(f *clitest.Fake) {
			delete(f.Nodes, viewtest.Coord2)
		}, "", "connection refused"},
		{"without a node", "", nil, nil, "", "NODE"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := clitest.NewFake()
			if tc.edit != nil {
				tc.edit(f)
			}
			got := clitest.Invoke(t, f, tc.typed, append([]string{"reinit"}, tc.args...)...)
			request := strings.Join(f.Actions, ", ")
			if request != tc.request || (got.Code == 0) != (tc.request != "") {
				t.Errorf("code %d, request %q, want %q\n%s%s", got.Code, request, tc.request, got.Out, got.Err)
			}
			if !strings.Contains(got.Out+got.Err, tc.wantText) {
				t.Errorf("want %q in\n%s%s", tc.wantText, got.Out, got.Err)
			}
		})
	}
}

func TestReinitWaits(t *testing.T) {
	for _, cloned := range []bool{true, false} {
		f := clitest.NewFake()
		f.OnReinit = func() {
			st := f.Nodes[viewtest.Coord2]
			self := *st.Self
			self.Postmaster, self.Report.State = self.Postmaster+1, "streaming"
			if cloned {
				self.SetAside = []string{"/data.set-aside-now"}
			} else {
				self.LastFailure, self.Job = "invalid page", "start"
			}
			st.Self = &self
			f.Nodes[viewtest.Coord2] = st
		}
		got := clitest.Invoke(t, f, "", "reinit", "coord-2", "--wait", "--yes")
		wantText := "coord-2 was cloned from coord-1 in "
		if !cloned { // The clone was aborted, because an election needed the old data.
			wantText = "was aborted, and the node is streaming with its old data\nDETAIL:  invalid page\nHINT:  if the"
		}
		require.Equal(t, cloned, got.Code == 0, "cloned %v: %+v", cloned, got)
		require.Contains(t, got.Out+got.Err, wantText, "cloned %v", cloned)
		require.Contains(t, got.Err, "coord-2: streaming", "cloned %v", cloned)
	}
}

// TestReinitStopsWaitingAfterRemoval checks that --wait stops when the user or the node is removed from the cluster.
func TestReinitStopsWaitingAfterRemoval(t *testing.T) {
	f := clitest.NewFake()
	f.OnReinit = func() {
		f.StatusOfErr = &transport.Error{Code: transport.CodeNoAccess, Message: "the user was removed"}
	}
	got := clitest.Invoke(t, f, "", "reinit", "coord-2", "--wait", "--yes")
	require.Equal(t, 1, got.Code, "removed user: %+v", got)
	require.Contains(t, got.Err, "continues in the background", "removed user")
	require.Equal(t, 1, strings.Count(got.Err, "the user was removed"), "removed user")
	f = clitest.NewFake()
	f.OnReinit = func() {
		delete(f.Nodes, viewtest.Coord2)
		f.Leader.State.Removed[viewtest.Coord2] = "coord-2"
	}
	got = clitest.Invoke(t, f, "", "reinit", "coord-2", "--wait", "--yes")
	if got.Code != 1 || !strings.Contains(got.Err, "was removed from the cluster") {
		t.Errorf("removed node: %+v", got)
	}
}
