package operate

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/cli/clitest"
)

// TestUnderMaintenance: what needs Matriarch's hand on the servers is refused at once, with the way out.
func TestUnderMaintenance(t *testing.T) {
	for _, args := range [][]string{{"restart", "--node", "coord-2"}, {"restart", "--group", "0"}, {"restart", "--all"}, {"remove", "coord-2"}} {
		f := clitest.NewFake()
		f.EditGroup(0, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} })
		got := clitest.Invoke(t, f, "", append(args, "--yes")...)
		if got.Code != 1 || !strings.Contains(got.Err, "'matriarch maintenance end --group 0'") || len(f.Submitted)+len(f.Actions) != 0 {
			t.Errorf("%v: %+v", args, got)
		}
	}
}

// TestObjection: who may be the primary after a maintenance. The group's was a.
func TestObjection(t *testing.T) {
	server := func(name, state string, lsn fsm.LSN) atWorkServer {
		return atWorkServer{Node: name, Primary: name == "a", State: state, Timeline: 2, LSN: lsn, node: fsm.Node{ID: fsm.NodeID(name), Name: name}}
	}
	for _, tc := range []struct {
		name    string
		servers []atWorkServer
		to      string
		named   bool
		why     string // empty: it may
	}{
		{"nothing happened", []atWorkServer{server("a", takesWrites, 9), server("b", "standby", 9)}, "a", false, ""},
		{"stopped", []atWorkServer{server("a", "stopped", 0), server("b", "standby", 9)}, "a", false, ""},
		{
			"its agent is dead",
			[]atWorkServer{server("a", unwatched, 0), server("b", "standby", 9)},
			"a", false,
			"does not answer",
		},
		{
			"its host is dead",
			[]atWorkServer{server("a", noAnswer, 0), server("b", "standby", 9)},
			"a", false,
			"does not answer",
		},
		{
			"another one takes over from a dead host",
			[]atWorkServer{server("a", noAnswer, 0), server("b", "standby", 9)},
			"b", true, "",
		},
		{
			"another one, and nobody would stop the first",
			[]atWorkServer{server("a", unwatched, 0), server("b", "standby", 9)},
			"b", true, "beside b",
		},
		{
			"another one, and the first takes writes",
			[]atWorkServer{server("a", takesWrites, 9), server("b", takesWrites, 9)},
			"b", true, "a still takes writes",
		},
		{
			"another one was promoted",
			[]atWorkServer{server("a", "stopped", 0), server("b", takesWrites, 9)},
			"a",
			false, "b was made writable",
		},
		{
			"another one was promoted, and is chosen",
			[]atWorkServer{server("a", "stopped", 0), server("b", takesWrites, 9)},
			"b", true, "",
		},
	} {
		why := objection(tc.servers, fsm.Node{ID: fsm.NodeID(tc.to), Name: tc.to}, tc.named)
		if (why == "") != (tc.why == "") || !strings.Contains(why, tc.why) {
			t.Errorf("%s: %q, want %q", tc.name, why, tc.why)
		}
	}
}
