package decide

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestCheckMaintenanceEnd(t *testing.T) {
	type summaries = map[fsm.NodeID]WALSummary
	systemID := newState().Groups[0].SystemID
	// A server on timeline 2 has its last commit at lastCommit, and other records up to end.
	server := func(lastCommit, end fsm.LSN, edits ...func(*WALSummary)) WALSummary {
		w := WALSummary{
			SystemID: systemID, Timeline: 2, Lineage: ep(1), Forks: []TimelineEnd{{1, 100}},
			End: end, LastCommit: lastCommit,
		}
		for _, edit := range edits {
			edit(&w)
		}
		return w
	}
	standby := func(w *WALSummary) { w.IsStandby = true }
	writable := func(w *WALSummary) { w.IsWritable = true }
	damaged := func(w *WALSummary) { w.Extent.Expected = w.End + 8 }
	older := func(w *WALSummary) { w.IsOlderCopy = true }
	foreign := func(w *WALSummary) { w.SystemID = "another" }
	promoted := func(w *WALSummary) { w.Timeline, w.Forks = 3, append(w.Forks, TimelineEnd{2, 200}) }
	same, manual := server(200, 200, standby), server(250, 260, promoted)
	diverged := WALSummary{SystemID: systemID, Timeline: 1, End: 150, LastCommit: 150, IsStandby: true}
	for _, tc := range []struct {
		name    string
		primary fsm.NodeID // The holder of the lease is a.
		members summaries
		refusal string
	}{
		{"nothing happened", "", summaries{"a": server(200, 200, writable), "b": same, "c": same}, ""},
		{"a standby has been silent from the start", "", summaries{"a": server(200, 200), "b": same}, ""},
		{"the primary stays, and a member awaits its rewind", "", summaries{"a": server(200, 200), "b": diverged}, ""},
		{"the primary stays with less than a standby", "", summaries{"a": server(150, 150), "b": same}, "n-b has"},
		{"the primary has another database", "", summaries{"a": server(0, 9, foreign)}, "different database cluster"},
		{"the primary stays with damaged WAL", "", summaries{"a": server(200, 200, damaged)}, "n-a may no longer"},
		{"the primary stays as an older copy", "", summaries{"a": server(200, 200, older), "b": same}, "older copy"},
		{
			"the named node is an older copy", "b",
			summaries{"a": server(200, 200), "b": server(200, 200, standby, older), "c": same},
			"n-b may no longer",
		},
		{"the primary stays, and is silent", "", summaries{"b": same}, "n-a is not responding"},
		{"the primary stays without data", "", summaries{"a": {}, "b": same}, "n-b may have commits"},
		{"a promoted server has commits", "", summaries{"a": server(200, 300), "b": manual}, "n-b has commits"},
		{"a promoted server has no commits", "", summaries{"a": server(200, 300), "b": server(200, 260, promoted)}, ""},
		{
			"a promoted server is running",
			"",
			summaries{"a": same, "b": server(200, 260, promoted, writable)},
			"still accepts",
		},
		{"the primary is silent", "b", summaries{"b": same, "c": same}, "could not check the WAL of n-a"},
		{"a standby is silent", "b", summaries{"a": server(200, 200), "b": same}, "could not check the WAL of n-c"},
		{"the named node is silent", "b", summaries{"a": server(200, 200), "c": same}, "n-b is not responding"},
		{
			"the stopped primary has more commits", "b",
			summaries{"a": server(208, 300), "b": same, "c": same},
			"n-a has commits",
		},
		{"the stopped primary has no more commits", "b", summaries{"a": server(200, 300), "b": same, "c": same}, ""},
		{
			"the primary's WAL is damaged", "b",
			summaries{"a": server(200, 200, damaged), "b": same, "c": same},
			"damaged",
		},
		{"the primary's data is gone", "b", summaries{"a": {}, "b": same, "c": same}, "no longer has"},
		{"a standby has no data", "b", summaries{"a": server(200, 200), "b": same, "c": {}}, ""},
		{"commits after the fork", "b", summaries{"a": server(208, 210), "b": manual, "c": same}, "n-a has commits"},
		{"no commits after the fork", "b", summaries{"a": server(200, 900), "b": manual, "c": same}, ""},
		{
			"two promotions to the same timeline number",
			"b",
			summaries{"a": same, "b": manual, "c": manual},
			"n-c has commits",
		},
		{
			"a follower of the promoted server", "b",
			summaries{"a": same, "b": manual, "c": server(250, 260, promoted, standby)},
			"",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newState()
			g := s.Groups[0]
			g.Maintenance = &fsm.Maintenance{}
			s.Groups[0] = g
			end := fsm.MaintenanceSet{Primary: tc.primary}
			err := CheckMaintenanceEnd(s, end, tc.members)
			if (err != nil) != (tc.refusal != "") || err != nil && !strings.Contains(err.Error(), tc.refusal) {
				t.Errorf("got %v, want %q", err, tc.refusal)
			}
			end.AcceptLoss = true
			require.NoError(t, CheckMaintenanceEnd(s, end, tc.members), "with the loss accepted")
		})
	}
}

func TestPrimaryBehindItsReportBlocksEndOfMaintenance(t *testing.T) {
	s := newState()
	g, a := s.Groups[0], s.Nodes["a"]
	g.Maintenance, a.Report.Flushed = &fsm.Maintenance{}, fsm.WALPosition{Timeline: 2, Epoch: ep(1), LSN: 300}
	s.Groups[0], s.Nodes["a"] = g, a
	wal := WALSummary{SystemID: g.SystemID, Timeline: 2, Lineage: ep(1), End: 200}
	err := CheckMaintenanceEnd(s, fsm.MaintenanceSet{}, map[fsm.NodeID]WALSummary{"a": wal})
	require.ErrorContains(t, err, "it previously reported")
}

func TestMemberThatFellSilentBlocksEndOfMaintenance(t *testing.T) {
	s := newState()
	g, b := s.Groups[0], s.Nodes["b"]
	g.Maintenance, b.Report = &fsm.Maintenance{}, fsm.Report{InMaintenance: true, Role: "standby", Timeline: 2}
	s.Groups[0], s.Nodes["b"] = g, b
	err := CheckMaintenanceEnd(s, fsm.MaintenanceSet{}, nil)
	require.ErrorContains(t, err, "could not check the WAL of n-b")
	g.Maintenance.At = b.Report.At.Add(time.Hour)
	require.NoError(t, CheckMaintenanceEnd(s, fsm.MaintenanceSet{}, nil),
		"a member that has been silent since an earlier maintenance")
}

func TestPromotedMemberWithoutDataBlocksEndOfMaintenance(t *testing.T) {
	s := newState()
	g := s.Groups[0]
	g.Maintenance = &fsm.Maintenance{PromotedByHand: []fsm.NodeID{"b"}}
	s.Groups[0] = g
	primary := WALSummary{SystemID: g.SystemID, Timeline: 2, Lineage: ep(1), End: 200}
	summaries := map[fsm.NodeID]WALSummary{"a": primary, "b": {}}
	err := CheckMaintenanceEnd(s, fsm.MaintenanceSet{}, summaries)
	require.ErrorContains(t, err, "n-b was a primary")
	clone := primary
	clone.IsStandby = true
	for _, next := range []fsm.NodeID{"a", "b"} {
		summaries := map[fsm.NodeID]WALSummary{"a": primary, "b": clone}
		err = CheckMaintenanceEnd(s, fsm.MaintenanceSet{Primary: next}, summaries)
		require.ErrorContains(t, err, "n-b was promoted manually and is a standby again",
			"after a manual clone, with %s as primary", next)
	}
}
