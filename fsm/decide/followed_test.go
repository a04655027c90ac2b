package decide

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestTimelineAfterRestartOfPrimary lets an agent observe a standby after each step. It then learns that the primary
// was elected again, and has created timeline 3. Only a timeline 3 from that primary may be recorded (R296).
func TestTimelineAfterRestartOfPrimary(t *testing.T) {
	type steps []func(*View)
	streams := func(v *View) { v.PG.Streaming = true }
	pauses := func(v *View) { v.PG.Streaming = false }
	reachesTimeline := func(v *View) { v.PG.Timeline, v.PG.LSN = 3, 300 }
	streamsTimeline := func(v *View) { streams(v); reachesTimeline(v) }
	restarts := func(v *View) { v.Sentinel.Postmaster++; pauses(v) }
	restartsPromoted := func(v *View) { restarts(v); reachesTimeline(v) }
	startsPromoted := func(v *View) {
		restarts(v)
		v.PG, v.Local.Lineage[0] = Postgres{}, ep(1)
	}
	answers := func(v *View) { v.PG = Postgres{Reachable: true, InRecovery: true, Timeline: 3, LSN: 300} }
	delaysTimeline := func(v *View) { v.PG.Delayed, v.PG.EndTimeline, v.PG.End = true, 3, 300 }
	cascades := func(v *View) { v.Conf.Via = "c" }
	readsArchive := func(v *View) { v.Conf.NoStream = true; pauses(v) }
	followsStranger := func(v *View) { v.Conf.Upstream, v.Conf.Epoch = "elsewhere:5432", fsm.Epoch{} }
	for _, c := range []struct {
		name  string
		steps steps
		rule  string
	}{
		{"still connected", steps{streams}, "R296"},
		{"disconnected on the new timeline", steps{streams, reachesTimeline, detached}, "R296"},
		{"replays the new timeline after the disconnection", steps{streams, detached, reachesTimeline}, "R296"},
		{"has not replayed the new timeline because of a delay", steps{streams, detached, delaysTimeline}, "R296"},
		{"never seen streaming", steps{pauses, reachesTimeline, detached}, "R296"},
		{"first seen streaming the new timeline", steps{streamsTimeline, pauses, detached}, "R296"},
		{"disconnected in time", steps{streams, detached}, "R330"},
		{"promoted manually after the disconnection", steps{streams, detached, restartsPromoted}, "R310"},
		{"promoted manually, and restarted with its upstream", steps{streams, restartsPromoted, detached}, "R310"},
		{"promoted manually, and slow to start", steps{streams, startsPromoted, answers, detached}, "R310"},
		{"cascading", steps{streams, cascades, reachesTimeline}, "R300"},
		{"cascading before the disconnection", steps{streams, cascades, reachesTimeline, detached}, "R310"},
		{"archive-only", steps{streams, readsArchive, reachesTimeline, detached}, "R310"},
		{"followed an unknown server", steps{streams, followsStranger, reachesTimeline, detached}, "R310"},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := standby(func(v *View) { v.Followed = FollowedPrimary{} })
			for _, step := range c.steps {
				step(&v)
				v.Followed = v.Followed.Update(v)
			}
			group(restartedA(2))(&v)
			group(func(g *fsm.Group) { g.Sync.Confirmed = ep(2) })(&v)
			require.Equal(t, c.rule, Node(v).Rule)
		})
	}
}

// TestAdoptedTimelineKeepsItsRecord checks that R296 does not assign the standby's own timeline to the epoch of an
// adopted primary, which may have lost WAL that the standby has.
func TestAdoptedTimelineKeepsItsRecord(t *testing.T) {
	v := standby(group(func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch = ep(2), ep(2)
		adoption := fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 2, Parent: 2, AcceptedLoss: true}
		g.Grants = append(slices.Clone(g.Grants), adoption)
	}))
	require.Equal(t, "R300", Node(v).Rule)
}
