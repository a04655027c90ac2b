package decide

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

// placeInZones puts the primary a and the standbys b and c into zones.
func placeInZones(a, b, c string) func(*View) {
	return func(v *View) {
		for id, zone := range map[fsm.NodeID]string{"a": a, "b": b, "c": c} {
			n := v.State.Nodes[id]
			n.Zone = zone
			v.State.Nodes[id] = n
		}
	}
}

func withSyncSet(k int, members ...fsm.NodeID) func(*View) {
	return group(func(g *fsm.Group) { g.SyncCount, g.Sync.Sets = k, []fsm.SyncSet{fsm.NewSyncSet(k, members...)} })
}

func TestSynchronousZonePreference(t *testing.T) {
	split := placeInZones("x", "x", "y")
	delayC := withNode("c", func(n *fsm.Node) { n.Report.Delay = "1h" })
	disconnectC := func(v *View) { v.PG.Senders[1].Streaming = false }
	for _, tc := range []struct {
		name string
		edit func(*View)
		want string // want is the next synchronous set, or empty for no change.
	}{
		{"a standby in the primary's zone leaves", split, "1 [c]"},
		{"it stays out", combine(split, withSyncSet(1, "c")), ""},
		{"it joins as soon as the other disconnects", combine(split, withSyncSet(1, "c"), disconnectC), "1 [b c]"},
		{"it stays until the other has joined", combine(split, withSyncSet(1, "b")), "1 [b c]"},
		{"it stays when two standbys are required", combine(split, withSyncSet(2, "b", "c")), ""},
		{"it leaves a strict group", combine(split, group(func(g *fsm.Group) { g.Strict = true })), "1 [c]"},
		{"it is preferred to a delayed standby", combine(split, delayC), "1 [b]"},
		{"a standby without a zone leaves", placeInZones("x", "", "y"), "1 [c]"},
		{"one zone", placeInZones("x", "x", "x"), ""},
		{"a primary without a zone", placeInZones("", "", "y"), ""},
		{"the setting is off", combine(split, func(v *View) { v.State.Cluster.Settings.SyncZone = "" }), ""},
	} {
		got, prefer := "", func(v *View) { v.State.Cluster.Settings.SyncZone = ZoneOther }
		if p, _, ok := nodeFacts(primary(prefer, tc.edit)).nextSyncChange(); ok {
			got = formatSyncSet(p)
		}
		if got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestZoneRisks(t *testing.T) {
	split := placeInZones("x", "x", "y")
	noFailoverC := withNode("c", func(n *fsm.Node) { n.Tags.NoFailover = true })
	all := []fsm.NodeID{"a", "b", "c"}
	for _, tc := range []struct {
		name   string
		edit   func(*View)
		voters []fsm.NodeID
		want   []ZoneRisk
	}{
		{"no zones", placeInZones("", "", ""), all, nil},
		{"one zone", placeInZones("x", "x", "x"), all, nil},
		{"three zones", placeInZones("x", "y", "z"), all, nil},
		{"two voters in one zone", placeInZones("x", "y", "y"), all, []ZoneRisk{{"y", fsm.NoGroup, ZoneHasRaftQuorum}}},
		{"a synchronous standby beside the primary", split, nil, []ZoneRisk{{"x", 0, ZoneHasSyncStandbys}}},
		{"that standby has left the set", combine(split, withSyncSet(1, "c")), nil, nil},
		{"both standbys are required", combine(split, withSyncSet(2, "b", "c")), nil, nil},
		{"the survivor is nofailover", combine(split, noFailoverC), nil, []ZoneRisk{{"x", 0, ZoneHasAllEligible}}},
	} {
		if got := ZoneRisks(primary(tc.edit).State, tc.voters); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}
