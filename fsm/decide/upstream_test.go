package decide

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func withNode(id fsm.NodeID, f func(*fsm.Node)) func(*View) {
	return func(v *View) {
		n := v.State.Nodes[id]
		f(&n)
		v.State.Nodes[id] = n
	}
}

func replicates(id fsm.NodeID, from string) func(*View) {
	return withNode(id, func(n *fsm.Node) { n.Tags.ReplicateFrom = from })
}

// cascading makes b stream from c, which is the synchronous standby.
func cascading(v *View) {
	replicates("b", "n-c")(v)
	withNode("c", func(n *fsm.Node) { n.Report = fsm.Report{State: "streaming", Epoch: ep(1), Open: true} })(v)
	withSyncSet(1, "c")(v)
	v.Conf.Via = "c"
}

func archiveOnly(v *View) {
	withNode("b", func(n *fsm.Node) { n.Tags.NoStream, n.Tags.NoSync = true, true })(v)
	withSyncSet(1, "c")(v)
	v.PG.Streaming, v.PG.HasArchive, v.Conf.NoStream, v.Conf.FetchFromArchive = false, true, true, true
}

// delayedAt makes the node c a delayed standby with the given replay and receive positions on timeline 2. The primary b
// forked from that timeline at LSN 180.
func delayedAt(replayed, end fsm.LSN) func(*View) {
	return func(v *View) {
		group(openB)(v)
		v.Self, v.Conf = "c", v.Conf.Detached()
		v.PG = Postgres{
			Reachable: true, InRecovery: true, Delayed: true, Timeline: 2, LSN: replayed, EndTimeline: 2, End: end,
		}
	}
}

var routeExamples = []nodeExample{
	{"delayed, with WAL after the fork", "R290", standby(delayedAt(150, 190)), TrimWAL{ep(2), 2, 180}},
	{
		"no trimming before the primary accepts clients",
		"R301", standby(delayedAt(150, 190), group(func(g *fsm.Group) { g.Sync.Confirmed = ep(1) })), nil,
	},
	{"no trimming after replay has passed the fork", "R301", standby(delayedAt(181, 190)), nil},
	{"delayed, on the primary's history", "R301", standby(delayedAt(150, 180)), nil},
	{
		"settings do not wait for the delay",
		"R301", standby(delayedAt(150, 180), func(v *View) { v.Revision = 7 }),
		Configure{Conf{Phase: Open, Revision: 7}},
	},
	{
		"a delayed standby accepts clients after a restart",
		"R301", standby(delayedAt(150, 180), func(v *View) { v.Conf.Phase = Closed }),
		Configure{Conf{Phase: Open}},
	},
	{
		"a diverged delayed standby accepts no clients",
		"R301", standby(delayedAt(181, 190), func(v *View) { v.Conf.Phase = Closed }), nil,
	},
	{
		"followed its relay onto a foreign timeline",
		"R295", standby(cascading, func(v *View) { v.PG.Timeline = 3 }),
		Configure{Conf{Phase: Open}},
	},
	{"cascades", "R340", standby(cascading), nil},
	{
		"leaves its relay when the epoch ends",
		"R300", standby(cascading, group(freeLease)),
		Configure{Conf{Phase: Open}},
	},
	{
		"the relay may have what the primary removed",
		"R350", standby(cascading, func(v *View) { v.PG.Streaming, v.PG.WALRemoved = false, true }), nil,
	},
	{
		"archive only, before an abandoned timeline",
		"R345", standby(archiveOnly, stuckBeforeFork, func(v *View) { v.PG.Stuck, v.Conf.FetchHistory = false, true }),
		nil,
	},
	{
		"archive only, stalled although the archive has more WAL",
		"R332",
		standby(archiveOnly, stuckBeforeFork,
			func(v *View) { v.PG.Stuck, v.Conf.FetchHistory, v.ReplayStalledFor = false, true, stalledAfter }),
		StopPG{},
	},
	{"archive only", "R345", standby(archiveOnly), nil},
	{
		"the end of the archive is no reason to clone",
		"R345", standby(archiveOnly, func(v *View) { v.PG.WALRemoved, v.PG.ArchiveMissesWAL = true, true }), nil,
	},
	{
		"nostream streams while commits wait for it",
		"R330", standby(archiveOnly, withSyncSet(1, "b"), func(v *View) { v.Conf.FetchFromArchive = false }),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a"}},
	},
	{
		"a timeline's number was skipped", "R330", standby(archiveOnly, onFirstTimeline,
			group(func(g *fsm.Group) { g.Grants[1].Timeline = 3 }), func(v *View) { v.PG.Timeline, v.PG.LSN = 1, 90 }),
		Configure{
			Conf{Phase: Open, Epoch: ep(1), Upstream: "a", FetchFromArchive: true, NoStream: true, FetchHistory: true},
		},
	},
}

func TestRelay(t *testing.T) {
	strict := group(func(g *fsm.Group) { g.Strict = true })
	for _, tc := range []struct {
		name     string
		view     View
		via      fsm.NodeID
		cascades bool
		fallback fsm.Condition
	}{
		{"as tagged", standby(cascading), "c", true, fsm.Condition{}},
		{"the tag is removed", standby(cascading, replicates("b", "")), "", false, fsm.Condition{}},
		{"the tag names the primary", standby(cascading, replicates("b", "n-a")), "", false, fsm.Condition{}},
		{"commits still wait for it", standby(cascading, withSyncSet(1, "b", "c")), "", true, fsm.Condition{}},
		{"unknown", standby(cascading, replicates("b", "n-x")), "", false, fsm.RelayUnknown.With()},
		{
			"of another group",
			standby(cascading, withNode("c", func(n *fsm.Node) { n.Group = 1 })), "", false, fsm.RelayUnknown.With(),
		},
		{"a cycle", standby(cascading, replicates("c", "n-b")), "", false, fsm.RelayCycle.With()},
		{
			"a cycle through the primary",
			standby(cascading, replicates("c", "n-a"), replicates("a", "n-b")), "c", true,
			fsm.Condition{},
		},
		{
			"silent",
			standby(cascading, func(v *View) { v.Unreachable = []fsm.NodeID{"c"} }), "", false,
			fsm.RelaySilent.With("n-c"),
		},
		{
			"stopped",
			standby(cascading, withNode("c", func(n *fsm.Node) { n.Report.State = "stopped" })), "", false,
			fsm.RelayNotStreaming.With("n-c"),
		},
		{
			"in another epoch",
			standby(cascading, withNode("c", func(n *fsm.Node) { n.Report.Epoch = ep(0) })), "", false,
			fsm.RelayNotStreaming.With("n-c"),
		},
		{
			"the relay is unreachable",
			standby(cascading, func(v *View) { v.RelayFailed = true }), "", false, fsm.RelayFailed.With("n-c"),
		},
		{
			"an older copy",
			standby(cascading, func(v *View) { v.Local.IsOlderCopy = true }), "", false, fsm.DirectForOlderCopy.With(),
		},
		{
			"candidate",
			standby(cascading, group(func(g *fsm.Group) { g.Op = &fsm.Operation{To: "b"} })), "", false,
			fsm.DirectForPromotion.With(),
		},
		{
			"named in a switchover",
			standby(cascading,
				group(func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover, To: "b", Phase: fsm.Check} })),
			"c", true,
			fsm.Condition{},
		},
		{"strict", standby(cascading, strict), "c", true, fsm.Condition{}},
		{
			"strict, and needed",
			standby(cascading, strict, withSyncSet(2, "c")), "", false, fsm.DirectForStrictGroup.With(),
		},
	} {
		r, via := RouteOf(tc.view), nodeFacts(tc.view).wantStandbyConf().Via
		require.Equal(t, tc.via, via, tc.name)
		require.Equal(t, tc.cascades, r.Cascades, "%s: %+v", tc.name, r)
		require.Equal(t, tc.fallback, r.Fallback, tc.name)
	}
}

func TestStateWithoutStream(t *testing.T) {
	stalled := func(v *View) { v.ReplayStalledFor = time.Hour }
	for _, tc := range []struct {
		name  string
		view  View
		state fsm.NodeState
		why   fsm.ConditionCode
	}{
		{"an ordinary standby", standby(detached), "", ""},
		{"archive only", standby(archiveOnly), fsm.StateArchiveRecovery, ""},
		{"no archive", standby(archiveOnly, func(v *View) { v.PG.HasArchive = false }), "", fsm.NoArchiveToRead},
		{"a gap in the archive", standby(archiveOnly, stalled), "", fsm.ArchiveMissesWAL.Code()},
		{
			"a replay delay is not a gap",
			standby(archiveOnly, stalled, func(v *View) { v.PG.ReplayObstacle = "a delay" }), fsm.StateArchiveRecovery,
			"",
		},
		{"delayed", standby(delayedAt(150, 180)), fsm.StateReplaying, ""},
		{"delayed, and nothing left", standby(delayedAt(180, 180), detached), "", ""},
		{
			"delayed, after a restore",
			standby(delayedAt(150, 180), group(func(g *fsm.Group) { g.Grants[2].Timeline, g.Grants[2].Parent = 4, 3 })),
			"", fsm.TimelineAbandoned.Code(),
		},
	} {
		if r := RouteOf(tc.view); r.State != tc.state || r.Failure.Code != tc.why {
			t.Errorf("%s: %+v", tc.name, r)
		}
	}
}

func TestSyncSetAvoidsCascadingAndDelayedStandbys(t *testing.T) {
	cascades := withNode("b", func(n *fsm.Node) { n.Report.Cascades = true })
	late := withNode("b", func(n *fsm.Node) { n.Report.Delay = "1h" })
	gone := func(v *View) { v.PG.Senders[1].Streaming = false }
	for _, tc := range []struct {
		name string
		view View
		want string // want is empty for no change.
	}{
		{"a cascading standby leaves", primary(cascades), "1 [c]"},
		{"a cascading standby stays out", primary(cascades, withSyncSet(1, "c")), ""},
		{
			"a cascading standby stays if a strict group needs it",
			primary(cascades, gone, group(func(g *fsm.Group) { g.Strict = true })), "",
		},
		{
			"a cascading standby joins when it streams from the primary",
			primary(replicates("b", "n-c"), withSyncSet(1, "c")), "1 [b c]",
		},
		{"a delayed standby leaves", primary(late), "1 [c]"},
		{"a delayed standby stays out", primary(late, withSyncSet(1, "c")), ""},
		{"a delayed standby stays if two standbys are required", primary(late, withSyncSet(2, "b", "c")), ""},
		{"a delayed standby joins when the other is gone", primary(late, gone, withSyncSet(1, "c")), "1 [b c]"},
	} {
		p, why, ok := nodeFacts(tc.view).nextSyncChange()
		if ok != (tc.want != "") || ok && formatSyncSet(p) != tc.want {
			t.Errorf("%s: %s (%s), want %q", tc.name, formatSyncSet(p), why, tc.want)
		}
	}
}

func TestIsTimelineUnrecorded(t *testing.T) {
	file := fsm.WALFile{Kind: fsm.TimelineHistory, Timeline: 2}
	for name, v := range map[string]View{"tagged nostream": standby(archiveOnly), "without tags": standby()} {
		if IsTimelineUnrecorded(v.State, "b", v.Local.Lineage, file) {
			t.Errorf("a standby %s may not restore a timeline that it has recorded", name)
		}
		if !IsTimelineUnrecorded(v.State, "b", nil, file) {
			t.Errorf("a standby %s may restore a timeline that it has not recorded", name)
		}
	}
}
