package operate

import (
	"strings"
	"testing"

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
		if got.Code != 1 || !strings.Contains(got.Err, "destroy the data of work1-1") || len(f.Submitted) > 0 {
			t.Errorf("phase %s: got %+v, and submitted %v", phase, got, f.Submitted)
		}
	}
}
