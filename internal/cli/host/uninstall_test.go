package host

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

// TestWhyWritesMayBeMissing starts from a possibly outdated state in which coord-1 is the primary of three members.
func TestWhyWritesMayBeMissing(t *testing.T) {
	alone := func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(0)} }
	for _, tc := range []struct {
		name   string
		self   fsm.NodeID
		change func(*fsm.Group)
		why    string // empty if the node has all writes
	}{
		{"a standby", viewtest.Coord2, alone, "coord-1 was the last primary"},
		{
			"the primary, and a standby acknowledged its commits", viewtest.Coord1, func(*fsm.Group) {},
			"may have taken over",
		},
		{"the primary, and no standby was left", viewtest.Coord1, alone, ""},
		{
			"the primary, which was about to need a standby", viewtest.Coord1, func(g *fsm.Group) {
				g.Sync.Sets = append([]fsm.SyncSet{fsm.NewSyncSet(0)}, g.Sync.Sets...)
			}, "",
		},
		{
			"commits never wait", viewtest.Coord1, func(g *fsm.Group) {
				alone(g)
				g.Mode = fsm.Off
			}, "may have taken over",
		},
		{
			"the cluster state was recovered", viewtest.Coord1, func(g *fsm.Group) {
				alone(g)
				g.Sync.Unknown = true
			}, "may have taken over",
		},
		{
			"maintenance mode", viewtest.Coord1, func(g *fsm.Group) {
				alone(g)
				g.Maintenance = &fsm.Maintenance{}
			}, "promoted manually",
		},
		{"removed", "id-gone", alone, "removed"},
	} {
		s := viewtest.State()
		g := s.Groups[0]
		tc.change(&g)
		s.Groups[0] = g
		if why := whyWritesMayBeMissing(s, tc.self); (why == "") != (tc.why == "") || !strings.Contains(why, tc.why) {
			t.Errorf("%s: %q, want %q", tc.name, why, tc.why)
		}
	}
}
