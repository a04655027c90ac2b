package decide

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestTimelineAfterRestartOfPrimary lets an agent observe a standby after each step. It then learns that the primary
// was elected again, and has created timeline 3. Only a timeline 3 from that primary may be recorded (R154).
func TestTimelineAfterRestartOfPrimary(t *testing.T) {
	type steps []func(*View)
	streams := func(v *View) { v.PG.Streaming = true }
	pauses := func(v *View) { v.PG.Streaming = false }
	pausesOnTimeline3 := func(v *View) { pauses(v); onTimeline3(v) }
	isPromoted := func(v *View) { onTimeline3(v); v.PG.InRecovery = false }
	isRestarted := func(v *View) { v.Sentinel.Postmaster++; v.PG.InRecovery = true }
	isRestartedManually := func(v *View) { isRestarted(v); v.Sentinel.Adopted = true }
	isStartingManually := func(v *View) {
		isRestartedManually(v)
		v.PG, v.Local.Lineage[0] = Postgres{}, ep(1)
	}
	answers := func(v *View) { v.PG = Postgres{Reachable: true, InRecovery: true, Timeline: 3, LSN: 300} }
	cascades := func(v *View) { v.Conf.Via = "c" }
	readsArchive := func(v *View) { v.Conf.NoStream = true }
	followsStranger := func(v *View) { v.Conf.Upstream, v.Conf.Epoch = "elsewhere:5432", fsm.Epoch{} }
	for _, c := range []struct {
		name  string
		steps steps
		rule  string
	}{
		{"still connected", steps{streams, onTimeline3}, "R154"},
		{"disconnected on the new timeline", steps{streams, onTimeline3, detached}, "R154"},
		{"first seen on the new timeline, between connections", steps{pausesOnTimeline3, detached}, "R154"},
		{"started manually before it followed", steps{isRestartedManually, onTimeline3, detached}, "R154"},
		{"disconnected in time", steps{streams, detached}, "R330"},
		{"promoted, and the sentinel has not reported it", steps{streams, detached, isPromoted}, "R310"},
		{"promoted, and restarted by the agent", steps{streams, detached, isPromoted, isRestarted}, "R310"},
		{"promoted, and restarted with its upstream", steps{streams, isPromoted, isRestartedManually}, "R300"},
		{"promoted, and slow to start", steps{streams, isPromoted, isStartingManually, answers, detached}, "R310"},
		{"cascading", steps{streams, cascades, onTimeline3, detached}, "R310"},
		{"archive-only", steps{streams, readsArchive, onTimeline3, detached}, "R310"},
		{"followed an unknown server", steps{streams, followsStranger, onTimeline3, detached}, "R310"},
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

// TestAdoptedTimelineKeepsItsRecord checks that R154 does not assign the standby's own timeline to the epoch of an
// adopted primary, which may have lost WAL that the standby has.
func TestAdoptedTimelineKeepsItsRecord(t *testing.T) {
	v := standby(group(func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch = ep(2), ep(2)
		adoption := fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 2, Parent: 2, AcceptedLoss: true}
		g.Grants = append(slices.Clone(g.Grants), adoption)
	}))
	require.Equal(t, "R300", Node(v).Rule)
	v.Local.Lineage = nil
	require.Equal(t, "R300", Node(v).Rule, "after the loss of the local records")
}
