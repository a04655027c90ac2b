package render_test

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestGroupTextsDuringTakeover(t *testing.T) {
	for stage, want := range map[fsm.TakeoverStage]string{
		fsm.TakeoverStopping: "state unknown, OFF (takeover)",
		fsm.TakeoverAdopting: "NO WRITES, OFF (takeover)",
		fsm.TakeoverBegun:    "NO WRITES, on",
	} {
		st := viewtest.NoPrimary()
		st.State.Cluster.Takeover.Stage = stage
		cluster := view.NewCluster(st)
		writes, _ := render.WritesText(cluster, cluster.Groups[1])
		if got := writes + ", " + render.AutoFailoverText(cluster.Groups[1]); got != want {
			t.Errorf("stage %s: got %q, want %q", stage, got, want)
		}
	}
}
