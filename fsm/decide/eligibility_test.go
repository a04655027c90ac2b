package decide

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestChooseCandidate(t *testing.T) {
	type nodes = map[fsm.NodeID]*fsm.Node
	type ago = map[fsm.NodeID]time.Duration
	setUp := func(edit func(nodes, *fsm.Group, ago)) (*fsm.State, fsm.Group, ago) {
		s := newState()
		g := s.Groups[0]
		sinceKeepalive := map[fsm.NodeID]time.Duration{"a": 0, "b": 0, "c": 0}
		nodes := map[fsm.NodeID]*fsm.Node{}
		for id, n := range s.Nodes {
			n.Postgres, n.Report = string(id)+":5432", fsm.Report{State: "streaming", Epoch: g.Epoch, Receive: 100}
			nodes[id] = &n
		}
		edit(nodes, &g, sinceKeepalive)
		for id, n := range nodes {
			s.Nodes[id] = *n
		}
		s.Groups[0] = g
		return s, g, sinceKeepalive
	}
	onlyCIsSync := func(_ nodes, g *fsm.Group, _ ago) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c")} }
	bIsDamaged := func(n nodes, _ *fsm.Group, _ ago) {
		n["b"].Report.Conditions.Add(fsm.DataDamaged.With("PG_VERSION is empty"))
	}
	s, g, sinceKeepalive := setUp(bIsDamaged)
	to, err := ChooseSwitchoverCandidate(s, g, "b", sinceKeepalive)
	require.ErrorContains(t, err, "PG_VERSION is empty", "a switchover to a standby that could not restart: %q", to)
	require.ErrorContains(t, err, "matriarch failover", to)
	for _, state := range []fsm.NodeState{fsm.StateStreaming, fsm.StateUnknown} {
		s, g, sinceKeepalive := setUp(func(n nodes, g *fsm.Group, a ago) {
			bIsDamaged(n, g, a)
			n["b"].Report.State = state
		})
		_, err := ChooseSwitchoverCandidate(s, g, "b", sinceKeepalive)
		require.ErrorContains(t, err, "'matriarch reinit "+s.Name("b")+"'",
			"a switchover to a damaged standby in state %s", state)
	}
	bMissesSlot := func(n nodes, _ *fsm.Group, _ ago) {
		n["b"].Report.Conditions.Add(fsm.SlotCopiesMissing.With("cdc"))
	}
	for _, tc := range []struct {
		name string
		to   fsm.NodeID
		edit func(nodes, *fsm.Group, ago)
		want fsm.NodeID
		why  string
	}{
		{"the first by name", "", func(nodes, *fsm.Group, ago) {}, "b", ""},
		{"the requested standby", "c", func(nodes, *fsm.Group, ago) {}, "c", ""},
		{"by priority", "", func(n nodes, _ *fsm.Group, _ ago) { n["c"].Tags.FailoverPriority = 9 }, "c", ""},
		{"by position", "", func(n nodes, _ *fsm.Group, _ ago) { n["c"].Report.Receive = 200 }, "c", ""},
		{"only a synchronous standby", "", onlyCIsSync, "c", ""},
		{
			"asynchronous groups have no set",
			"b", func(_ nodes, g *fsm.Group, _ ago) { g.Mode, g.Sync.Sets = fsm.Off, []fsm.SyncSet{{}} }, "b", "",
		},
		{"a standby with all slots", "", bMissesSlot, "c", ""},
		{"the requested standby, without all slots", "b", bMissesSlot, "b", ""},
		{"a standby that could restart", "", bIsDamaged, "c", ""},
		{"the requested standby, which could not restart", "b", bIsDamaged, "b", ""},
		{"the primary", "a", func(nodes, *fsm.Group, ago) {}, "", "already the primary"},
		{"archive only", "b", func(n nodes, _ *fsm.Group, _ ago) { n["b"].Tags.NoStream = true }, "", "nostream"},
		{
			"cascading",
			"b", func(n nodes, g *fsm.Group, _ ago) { g.Mode, n["b"].Report.Via = fsm.Off, "c" }, "", "replicatefrom",
		},
		{"tagged", "b", func(n nodes, _ *fsm.Group, _ ago) { n["b"].Tags.NoFailover = true }, "", "nofailover"},
		{
			"unreachable",
			"b", func(_ nodes, _ *fsm.Group, h ago) { h["b"] = time.Minute }, "", "has not responded for 1m",
		},
		{"never seen", "b", func(_ nodes, _ *fsm.Group, h ago) { delete(h, "b") }, "", "is not responding"},
		{
			"not streaming",
			"b", func(n nodes, _ *fsm.Group, _ ago) { n["b"].Report.State = "starting" }, "",
			"is not streaming from n-a (last reported state: starting)",
		},
		{
			"streaming from an older primary",
			"b", func(n nodes, _ *fsm.Group, _ ago) { n["b"].Report.Epoch = ep(0) }, "", "is not streaming",
		},
		{"not synchronous", "b", onlyCIsSync, "", "not a synchronous standby"},
		{
			"strict, with enough standbys",
			"b", func(_ nodes, g *fsm.Group, _ ago) { g.Strict, g.SyncCount = true, 2 }, "b", "",
		},
		{
			"strict, with too few standbys",
			"b", func(_ nodes, g *fsm.Group, _ ago) { g.Strict, g.SyncCount = true, 3 }, "",
			"requires 3 standbys, but 2 would be available",
		},
		{
			"strict, and the current primary is tagged nosync", "b",
			func(n nodes, g *fsm.Group, _ ago) { g.Strict, g.SyncCount, n["a"].Tags.NoSync = true, 2, true }, "",
			"1 would be available",
		},
		{
			"strict, and the third member is down",
			"b", func(_ nodes, g *fsm.Group, h ago) { g.Strict, g.SyncCount, h["c"] = true, 2, time.Minute }, "",
			"1 would be available",
		},
		{"too few standbys, but not strict", "b", func(_ nodes, g *fsm.Group, _ ago) { g.SyncCount = 3 }, "b", ""},
		{
			"no eligible standby",
			"", func(n nodes, _ *fsm.Group, _ ago) { n["b"].Tags.NoFailover, n["c"].Report.State = true, "stopped" },
			"", "n-b: it is tagged nofailover; n-c: it is not streaming",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, g, sinceKeepalive := setUp(tc.edit)
			got, err := ChooseCandidate(s, g, tc.to, sinceKeepalive)
			require.Equal(t, tc.want, got)
			require.Equal(t, tc.why != "", err != nil, tc.why)
			require.False(t, err != nil && !strings.Contains(err.Error(), tc.why), tc.why)
		})
	}
}
