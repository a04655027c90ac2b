package decide

import (
	"testing"
	"time"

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

func confirming(k int, ids ...fsm.NodeID) func(*View) {
	return group(func(g *fsm.Group) { g.SyncCount, g.Sync.Sets = k, []fsm.SyncSet{fsm.NewSyncSet(k, ids...)} })
}

// cascading: b streams from c, which confirms commits.
func cascading(v *View) {
	replicates("b", "n-c")(v)
	withNode("c", func(n *fsm.Node) { n.Report = fsm.Report{State: "streaming", Epoch: ep(1), Open: true} })(v)
	confirming(1, "c")(v)
	v.Conf.Via = "c"
}

func archiveOnly(v *View) {
	withNode("b", func(n *fsm.Node) { n.Tags.NoStream, n.Tags.NoSync = true, true })(v)
	confirming(1, "c")(v)
	v.PG.Streaming, v.PG.HasArchive, v.Conf.NoStream, v.Conf.FetchFromArchive = false, true, true, true
}

// delayedAt: c has replayed and received so far, and b has left that timeline at 180.
func delayedAt(replayed, end fsm.LSN) func(*View) {
	return func(v *View) {
		group(openB)(v)
		v.Self, v.Conf = "c", v.Conf.Detached()
		v.PG = Postgres{Reachable: true, InRecovery: true, Delayed: true, Timeline: 2, LSN: replayed, EndTimeline: 2, End: end}
	}
}

var routeExamples = []nodeExample{
	{"delayed, received too much", "R290", standby(delayedAt(150, 190)), TrimWAL{ep(2), 2, 180}},
	{"not before the primary is open", "R301", standby(delayedAt(150, 190), group(func(g *fsm.Group) { g.Sync.Confirmed = ep(1) })), nil},
	{"not once it is replayed", "R301", standby(delayedAt(181, 190)), nil},
	{"delayed, on the primary's history", "R301", standby(delayedAt(150, 180)), nil},
	{"settings do not wait for the delay", "R301", standby(delayedAt(150, 180), func(v *View) { v.Revision = 7 }), Configure{Conf{Phase: Open, Revision: 7}}},
	{"it opens after a restart", "R301", standby(delayedAt(150, 180), func(v *View) { v.Conf.Phase = Closed }), Configure{Conf{Phase: Open}}},
	{"not with what the primary lacks", "R301", standby(delayedAt(181, 190), func(v *View) { v.Conf.Phase = Closed }), nil},
	{"led astray", "R295", standby(cascading, func(v *View) { v.PG.Timeline = 3 }), Configure{Conf{Phase: Open}}},
	{"cascades", "R340", standby(cascading), nil},
	{"leaves its relay with the epoch", "R300", standby(cascading, group(free)), Configure{Conf{Phase: Open}}},
	{"the relay may have what the primary removed", "R350", standby(cascading, func(v *View) { v.PG.Streaming, v.PG.WALRemoved = false, true }), nil},
	{"archive only, before an abandoned timeline", "R345", standby(archiveOnly, stuckBeforeFork, func(v *View) { v.PG.Stuck, v.Conf.FetchHistory = false, true }), nil},
	{"and the archive has more", "R332", standby(archiveOnly, stuckBeforeFork, func(v *View) { v.PG.Stuck, v.Conf.FetchHistory, v.ReplayStalledFor = false, true, stalledAfter }), StopPG{}},
	{"archive only", "R345", standby(archiveOnly), nil},
	{"the end of the archive is no reason to clone", "R345", standby(archiveOnly, func(v *View) { v.PG.WALRemoved, v.PG.ArchiveMissesWAL = true, true }), nil},
	{"nostream streams while commits wait for it", "R330", standby(archiveOnly, confirming(1, "b"), func(v *View) { v.Conf.FetchFromArchive = false }), Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a"}}},
	{
		"a timeline's number was skipped", "R330", standby(archiveOnly, first, group(func(g *fsm.Group) { g.Grants[1].Timeline = 3 }), func(v *View) { v.PG.Timeline, v.PG.LSN = 1, 90 }),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a", FetchFromArchive: true, NoStream: true, FetchHistory: true}},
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
		{"it names the primary", standby(cascading, replicates("b", "n-a")), "", false, fsm.Condition{}},
		{"commits still wait for it", standby(cascading, confirming(1, "b", "c")), "", true, fsm.Condition{}},
		{"unknown", standby(cascading, replicates("b", "n-x")), "", false, fsm.RelayUnknown.With(0)},
		{"of another group", standby(cascading, withNode("c", func(n *fsm.Node) { n.Group = 1 })), "", false, fsm.RelayUnknown.With(0)},
		{"a cycle", standby(cascading, replicates("c", "n-b")), "", false, fsm.RelayCycle.With()},
		{"a cycle through the primary", standby(cascading, replicates("c", "n-a"), replicates("a", "n-b")), "c", true, fsm.Condition{}},
		{"silent", standby(cascading, func(v *View) { v.Unreachable = []fsm.NodeID{"c"} }), "", false, fsm.RelaySilent.With("n-c")},
		{"stopped", standby(cascading, withNode("c", func(n *fsm.Node) { n.Report.State = "stopped" })), "", false, fsm.RelayNotStreaming.With("n-c")},
		{"in another epoch", standby(cascading, withNode("c", func(n *fsm.Node) { n.Report.Epoch = ep(0) })), "", false, fsm.RelayNotStreaming.With("n-c")},
		{"out of reach", standby(cascading, func(v *View) { v.RelayFailed = true }), "", false, fsm.RelayFailed.With("n-c")},
		{"an older copy", standby(cascading, func(v *View) { v.Local.IsOlderCopy = true }), "", false, fsm.DirectForOlderCopy.With()},
		{"candidate", standby(cascading, group(func(g *fsm.Group) { g.Op = &fsm.Operation{To: "b"} })), "", false, fsm.DirectForPromotion.With()},
		{"named in a switchover", standby(cascading, group(func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover, To: "b", Phase: fsm.Check} })), "c", true, fsm.Condition{}},
		{"strict", standby(cascading, strict), "c", true, fsm.Condition{}},
		{"strict, and needed", standby(cascading, strict, confirming(2, "c")), "", false, fsm.DirectForStrictGroup.With()},
	} {
		r, via := RouteOf(tc.view), nodeFacts(tc.view).wantStandbyConf().Via
		if via != tc.via || r.Cascades != tc.cascades || r.Fallback != tc.fallback {
			t.Errorf("%s: via %q, %+v", tc.name, via, r)
		}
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
		{"a hole", standby(archiveOnly, stalled), "", fsm.ArchiveMissesWAL},
		{"a delay is no hole", standby(archiveOnly, stalled, func(v *View) { v.PG.ReplayObstacle = "a delay" }), fsm.StateArchiveRecovery, ""},
		{"delayed", standby(delayedAt(150, 180)), fsm.StateReplaying, ""},
		{"delayed, and nothing left", standby(delayedAt(180, 180), detached), "", ""},
		{"delayed, after a restore", standby(delayedAt(150, 180), group(func(g *fsm.Group) { g.Grants[2].Timeline, g.Grants[2].Parent = 4, 3 })), "", fsm.TimelineAbandoned},
	} {
		if r := RouteOf(tc.view); r.State != tc.state || r.Failure.Code != tc.why {
			t.Errorf("%s: %+v", tc.name, r)
		}
	}
}

func TestWhoConfirms(t *testing.T) {
	cascades := withNode("b", func(n *fsm.Node) { n.Report.Cascades = true })
	late := withNode("b", func(n *fsm.Node) { n.Report.Delay = "1h" })
	gone := func(v *View) { v.PG.Senders[1].Streaming = false }
	for _, tc := range []struct {
		name string
		view View
		want string // empty: no change
	}{
		{"a cascading standby leaves", primary(cascades), "1 [c]"},
		{"and stays out", primary(cascades, confirming(1, "c")), ""},
		{"unless a strict group needs it", primary(cascades, gone, group(func(g *fsm.Group) { g.Strict = true })), ""},
		{"it joins when it has fallen back", primary(replicates("b", "n-c"), confirming(1, "c")), "1 [b c]"},
		{"a delayed standby leaves", primary(late), "1 [c]"},
		{"and stays out, too", primary(late, confirming(1, "c")), ""},
		{"it stays where two must confirm", primary(late, confirming(2, "b", "c")), ""},
		{"it joins when the other is gone", primary(late, gone, confirming(1, "c")), "1 [b c]"},
	} {
		p, why, ok := nodeFacts(tc.view).nextSyncChange()
		if ok != (tc.want != "") || ok && pairString(p) != tc.want {
			t.Errorf("%s: %s (%s), want %q", tc.name, pairString(p), why, tc.want)
		}
	}
}

func TestUnrecorded(t *testing.T) {
	v := standby(archiveOnly)
	file := fsm.WALFile{Timeline: 2}
	if IsTimelineUnrecorded(v.State, "b", v.Local.Lineage, file) || !IsTimelineUnrecorded(v.State, "b", nil, file) {
		t.Error("the archive must serve a timeline exactly when its epoch is recorded")
	}
}
