package routing

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/proxy"
)

func TestTargetsDuringUpgrade(t *testing.T) {
	before := fsm.Conversion{Epoch: currentEpoch}
	after := fsm.Conversion{Epoch: fsm.Epoch{Inc: 1, N: 1}, Successor: currentEpoch}
	const serving, id = "c1 | w1 | c1* c2 c3 | ", "upgrade-u"
	for name, tc := range map[string]struct {
		upgrade                                 fsm.MajorUpgrade
		part                                    fsm.Conversion
		want                                    string
		operation, promotedBy, readerPromotedBy string
		waitLimit                               time.Duration
	}{
		"preparing": {upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradePreparing}, part: before, want: serving},
		"pausing": {
			upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradePausing}, part: before,
			want: serving, operation: id, waitLimit: 2 * time.Minute,
		},
		"aborted before the stop": {upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradeAborted}, part: before, want: serving},
		"aborted during the stop": {
			upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradeAborted, HasOrderedStop: true}, part: before,
			want: "(c1) | (w1) | | ", operation: id, waitLimit: 2 * time.Minute,
		},
		"waiting for all groups": {
			upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradeAnalyzing, HasOrderedStop: true, AwaitsResume: true},
			part:    after, want: "(c1) | (w1) | | ", promotedBy: id, waitLimit: 2 * time.Minute,
		},
		"resumed": {
			upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradeAnalyzing, HasOrderedStop: true}, part: after,
			want: serving, promotedBy: id, readerPromotedBy: id,
		},
		"resumed on the old version": {
			upgrade: fsm.MajorUpgrade{Phase: fsm.UpgradeAborted, HasOrderedStop: true}, part: after,
			want: serving, promotedBy: id,
		},
	} {
		s := newCitusState()
		s.Cluster.Upgrade = tc.upgrade
		s.Cluster.Upgrade.ID = "u"
		s.Cluster.Upgrade.MaxPause = time.Minute
		s.Cluster.Upgrade.Groups = map[fsm.GroupID]fsm.Conversion{0: tc.part, 1: tc.part}
		lists := newTestTargets(config.ProxyStandby{Groups: "coordinator"}).computeTargets(s, time.Now())
		require.Equal(t, tc.want, formatTargets(lists), name)
		require.Equal(t, tc.operation, lists[proxy.Worker][0].Operation, name)
		require.Equal(t, tc.promotedBy, lists[proxy.Primary][0].PromotedBy, name)
		require.Equal(t, tc.waitLimit, findUpgradeWaitLimit(s), name)
		if readers := lists[proxy.Standby]; len(readers) > 0 {
			require.Equal(t, tc.operation, readers[1].Operation, name)
			require.Equal(t, tc.readerPromotedBy, readers[1].PromotedBy, name)
		}
	}
}

func TestLoginsNeedNoReadDuringLongCheckpointOfUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state, reads := newCitusState(), 0
		state.Cluster.Upgrade = fsm.MajorUpgrade{ID: "u", Phase: fsm.UpgradePausing}
		ts := newTargets(func() *fsm.State { return state }, func(context.Context) (*fsm.State, error) {
			reads++
			return state, nil
		}, nil, config.ProxyStandby{})
		for range 3 {
			require.False(t, ts.Stopping(t.Context(), proxy.Target{Node: "c1", Epoch: currentEpoch}))
			time.Sleep(time.Minute)
		}
		require.Equal(t, 1, reads)
	})
}
