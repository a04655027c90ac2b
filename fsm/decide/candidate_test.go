package decide

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func demotingForB(g *fsm.Group) {
	g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote, Epoch: ep(1), From: "a", To: "b"}
}

func cascadingFromB(v *View) {
	c := v.State.Nodes["c"]
	c.Tags.ReplicateFrom = "n-b"
	v.State.Nodes["c"] = c
}

func withoutSyncStandbys(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} }

func TestCandidateClosesWhileThePrimaryStops(t *testing.T) {
	want := standby().Conf
	want.SkipsZeroFill = true
	unprepared := want
	want.Phase, want.AwaitsPromotion = Closed, true
	require.Equal(t, Configure{want}, Node(standby(group(demotingForB))).Action)
	pausing := group(func(g *fsm.Group) { g.Op.Phase = fsm.Pause })
	require.Nil(t, Node(standby(group(demotingForB), pausing)).Action, "the operation can be rolled back")
	for name, edit := range map[string]func(*View){
		"another candidate":      group(func(g *fsm.Group) { g.Op.To = "c" }),
		"no synchronous standby": group(withoutSyncStandbys),
		"a cascading standby":    cascadingFromB,
	} {
		require.Equal(t, Configure{unprepared}, Node(standby(group(demotingForB), edit)).Action, name)
	}
}

func TestStandbySkipsTheZeroFillUntilTheNewSetIsConfirmed(t *testing.T) {
	skipping := standby().Conf
	skipping.SkipsZeroFill = true
	unconfirmed := group(func(g *fsm.Group) { g.Shutdown = &fsm.CleanShutdown{Epoch: ep(0)} })
	require.Equal(t, Configure{skipping}, Node(standby(unconfirmed)).Action)
	require.Equal(t, Configure{standby().Conf}, Node(standby(func(v *View) { v.Conf = skipping })).Action)
}

// electedAsPrepared makes node b the lease holder after a clean shutdown. Its walreceiver is trying to reconnect.
func electedAsPrepared(v *View) {
	group(func(g *fsm.Group) {
		grantedB(g)
		g.Shutdown = &fsm.CleanShutdown{Epoch: ep(1), Timeline: 2, LSN: 180}
		g.Grants[2].From, g.Grants[2].ElectedLSN = ep(1), 190
	})(v)
	v.Conf.Phase, v.Conf.AwaitsPromotion = Closed, true
	v.PG.Streaming = false
	v.LeaseLeft, v.StateIsFresh = time.Second, true
}

func TestPreparedCandidateIsPromotedWithoutAReload(t *testing.T) {
	promotion, isPromotion := Node(standby(electedAsPrepared)).Action.(Promote)
	require.True(t, isPromotion && promotion.IsPrepared)
	for name, surprise := range map[string]func(*View){
		"no clean shutdown":              group(func(g *fsm.Group) { g.Shutdown = nil }),
		"the shutdown of another epoch":  group(func(g *fsm.Group) { g.Shutdown.Epoch = ep(0) }),
		"no synchronous standby":         group(withoutSyncStandbys),
		"a timeline that must be unused": group(func(g *fsm.Group) { g.Former.Timeline = 5 }),
		"a cascading standby":            cascadingFromB,
		"the slot of a former one":       func(v *View) { v.PG.SlotsOutdated = true },
		"WAL that is not replayed":       func(v *View) { v.PG.LSN-- },
		"another configuration":          func(v *View) { v.Conf.AwaitsPromotion = false },
	} {
		require.Equal(t, "R185", Node(standby(electedAsPrepared, surprise)).Rule, name)
	}
}
