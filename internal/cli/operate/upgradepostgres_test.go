package operate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestAbortSparesConvertingStandby(t *testing.T) {
	for _, phase := range []fsm.UpgradePhase{fsm.UpgradePreparing, fsm.UpgradeStopping, fsm.UpgradeConverting} {
		f := clitest.NewFake()
		f.Leader.State.Cluster.Upgrade = fsm.MajorUpgrade{
			ID: "u", Phase: phase, OfStandby: true, Groups: map[fsm.GroupID]fsm.Conversion{1: {Node: viewtest.Work1}},
		}
		got := clitest.Invoke(t, f, "", "upgrade", "postgres", "--abort", "--yes")
		require.Equal(t, 1, got.Code, "phase %s: %+v", phase, got)
		require.Contains(t, got.Err, "destroy the data of work1-1", "phase %s", phase)
		require.Empty(t, f.Submitted, "phase %s", phase)
	}
}

func TestScheduledSwitchoverRefusesOnlyTheRealUpgrade(t *testing.T) {
	const refusal = "already has a switchover scheduled"
	f := clitest.NewFake()
	f.Leader.State.Cluster.ActiveProtocol = fsm.Protocol
	f.EditGroup(1, func(g *fsm.Group) { g.Scheduled = &fsm.Operation{ID: "s", Kind: fsm.Switchover} })
	got := clitest.Invoke(t, f, "", "upgrade", "postgres", "--to", "18", "--dry-run")
	require.Zero(t, got.Code, got)
	clitest.WantPhrases(t, got.Out+got.Err, "refused until the scheduled switchover of group 1 has run")
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "upgrade", "postgres", "--to", "18", "--yes").Err, refusal)
}
