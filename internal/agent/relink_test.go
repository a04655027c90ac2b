package agent

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// fakeConverter implements only Relink.
type fakeConverter struct {
	Converter
	*fixture
}

func (c fakeConverter) Relink(ctx context.Context, _ *fsm.State, claim func() error) error {
	if err := c.call(ctx, "relink"); err != nil {
		return err
	}
	if err := claim(); err != nil {
		return err
	}
	return c.call(ctx, "commit-relink")
}

// asStandbyWithFormerData sets the fixture up as node b, a stopped standby whose primary was upgraded.
func asStandbyWithFormerData(b *fixture) {
	asStandby(b)
	b.sentinel, b.obs = decide.Sentinel{}, Observation{}
	b.updateGroup(func(g *fsm.Group) {
		g.SystemID, g.Former = "new", fsm.FormerData{SystemID: "sys", MayRelink: true, AwaitsFirstStandby: true}
	})
	b.hooks["clone"], b.hooks["commit-relink"] = hang, hang
}

func TestOnlyLastingRelinkFailureCostsClone(t *testing.T) {
	for _, tc := range []struct {
		step                string
		err                 error
		clonesSoon, isFinal bool
	}{
		{"relink", errors.New("a file is missing"), true, true},
		{"relink", ErrDeltaUnavailable, false, true},
		{"submit-upgrade_claim", errors.New("there is no leader"), false, false},
	} {
		withAgent(t, "b", func(b *fixture) {
			asStandbyWithFormerData(b)
			b.hooks[tc.step] = func(context.Context) error { return tc.err }
		}, func(b *fixture) {
			time.Sleep(time.Minute)
			require.Equal(b.t, tc.clonesSoon, b.count("clone") > 0, tc.err)
			time.Sleep(relinkRetryTime)
			require.Equal(b.t, tc.isFinal, b.count("clone") > 0, tc.err)
			require.Zero(b.t, b.count("commit-relink"), tc.err)
		})
	}
}

func TestEarlyRelinkKeepsOldDataUntilPromotion(t *testing.T) {
	for delay, wantRelinks := range map[time.Duration]int{firstPromotionTimeout / 2: 1, time.Minute: 2} {
		var promoted fsm.Group
		withAgent(t, "b", func(b *fixture) {
			asStandbyWithFormerData(b)
			b.state.Cluster.Upgrade = fsm.MajorUpgrade{
				Phase: fsm.UpgradeAnalyzing, Groups: map[fsm.GroupID]fsm.Conversion{0: {Node: "a"}},
			}
			b.updateGroup(func(g *fsm.Group) {
				promoted = *g
				promoted.Epoch.N++
				promoted.Lease.Epoch = promoted.Epoch
				converted := fsm.Grant{Epoch: g.Epoch, Holder: "a", Timeline: 1}
				promoted.Grants = []fsm.Grant{converted, {Epoch: promoted.Epoch, Holder: "a", Timeline: 3, Parent: 1}}
				g.Lease, g.Grants = fsm.Lease{}, []fsm.Grant{converted}
			})
		}, func(b *fixture) {
			time.Sleep(delay)
			require.Equal(b.t, 1, b.count("relink"))
			require.Zero(b.t, b.count("submit-upgrade_claim")+b.count("commit-relink"))
			b.update(func() { b.updateGroup(func(g *fsm.Group) { *g = promoted }) })
			time.Sleep(time.Minute)
			require.Equal(b.t, wantRelinks, b.count("relink"))
			require.Equal(b.t, 1, b.count("commit-relink"))
			require.Zero(b.t, b.count("clone"))
		})
	}
}

func TestCloneGivesWayToRelinkOnceFirstStandbyStreams(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandbyWithFormerData(b)
		b.state.Nodes["c"] = fsm.Node{ID: "c", Report: fsm.Report{Conditions: fsm.Conditions{fsm.StartFails.With()}}}
		b.updateGroup(func(g *fsm.Group) { g.Former.ClaimedBy = "c" })
	}, func(b *fixture) {
		time.Sleep(time.Minute)
		require.Zero(b.t, b.count("relink"))
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) { g.Former.ClaimedBy, g.Former.AwaitsFirstStandby = "", false })
		})
		time.Sleep(time.Minute)
		b.assertOrder("clone", "relink", "commit-relink")
	})
}

func TestCloneClaimsFormerDataOnlyToDeleteIt(t *testing.T) {
	for name, tc := range map[string]struct {
		claimedBy                         fsm.NodeID
		isDiskFull, claimFails, isDeleted bool
	}{
		"has room":             {},
		"has no room":          {isDiskFull: true, isDeleted: true},
		"could not claim":      {isDiskFull: true, claimFails: true},
		"is the last old copy": {isDiskFull: true, claimedBy: "c"},
	} {
		for _, isSetting := range []bool{false, true} {
			withAgent(t, "b", func(b *fixture) {
				asStandbyWithFormerData(b)
				b.isDiskFull = tc.isDiskFull
				b.state.Cluster.Settings.ReplicaOneCopy, b.state.Cluster.Upgrade.OneCopy = isSetting, !isSetting
				failing := fsm.Report{Conditions: fsm.Conditions{fsm.StartFails.With()}}
				b.state.Nodes["c"] = fsm.Node{ID: "c", Report: failing}
				b.updateGroup(func(g *fsm.Group) { g.LastHolder, g.Former.ClaimedBy = "a", tc.claimedBy })
				b.hooks["relink"] = func(context.Context) error { return errors.New("a file is missing") }
				if tc.claimFails {
					b.hooks["submit-upgrade_claim"] = func(context.Context) error { return errSilent }
				}
			}, func(b *fixture) {
				time.Sleep(time.Minute)
				require.Equal(b.t, !tc.claimFails, b.count("clone") > 0, name)
				require.Equal(b.t, tc.isDeleted, b.count("delete-old") > 0, name)
				require.Equal(b.t, tc.isDeleted || tc.claimFails, b.count("submit-upgrade_claim") > 0, name)
			})
		}
	}
}

func TestReinitClaimsFormerDataBeforeItDeletesIt(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandbyWithFormerData(b)
		b.state.Nodes["c"] = fsm.Node{ID: "c"}
		b.updateGroup(func(g *fsm.Group) { g.LastHolder, g.Former.ClaimedBy = "a", "c" })
	}, func(b *fixture) {
		time.Sleep(time.Minute)
		require.NoError(b.t, b.agent.Reinit(b.t.Context(), ReinitRequest{OneCopy: true}))
		time.Sleep(time.Minute)
		b.assertOrder("submit-upgrade_claim", "delete-old", "clone")
	})
}

func TestStandbyReportsStandstillAfterUpgrade(t *testing.T) {
	g := startState().Groups[0]
	g.Former = fsm.FormerData{MayRelink: true, AwaitsFirstStandby: true}
	v, now := decide.View{Self: "b", PG: decide.Postgres{Reachable: true}}, time.Now()
	var tracker upgradeStallTracker
	isStalled := func() bool {
		now = now.Add(upgradeStallTime)
		return tracker.update(v, g, true, now).Is(fsm.UpgradeStalled)
	}
	for v.PG.LSN = 1; v.PG.LSN < 4; v.PG.LSN++ {
		require.False(t, isStalled(), "replay advances")
	}
	v.PG.LSN--
	require.True(t, isStalled())
	v.PG.Streaming = true
	require.False(t, isStalled())
}
