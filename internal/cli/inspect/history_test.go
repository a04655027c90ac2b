package inspect

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestHistoryExplainsLowerBoundOfDowntime(t *testing.T) {
	var out strings.Builder
	changes := []view.Change{{Done: true, Timed: true, AtLeast: true, GapMS: 38_563}}
	renderChanges(tty.Of(&out), changes, view.Cluster{At: viewtest.Now, ShowsGroups: true})
	clitest.WantPhrases(t, out.String(),
		"at least 38 s", "does not include the time until Matriarch detected the failure")
}

func TestStepsShowWhenTheyBeganAndWhyTheyWait(t *testing.T) {
	steps := []view.Step{
		{MS: 692, Kind: "election", Name: "election", Text: "the group has no primary"},
		{MS: 719, Kind: "waiting", Name: "waiting", Text: "waiting for a better candidate"},
	}
	clitest.WantPhrases(t, stepsText(view.Change{Timed: true, Steps: steps}),
		"election at 692 ms, waiting for a better candidate at 719 ms")
}

func TestHistoryListsOutageOfRunningPrimary(t *testing.T) {
	st := viewtest.Healthy()
	viewtest.AppendEvent(&st, 1, time.Minute, fsm.Event{
		Kind: fsm.EventOutageBegun, Node: viewtest.Work2, Fault: fsm.CommitsHang.With(false),
	})
	viewtest.AppendEvent(&st, 1, 20*time.Second, fsm.Event{
		Kind: fsm.EventOutageEnded, Node: viewtest.Work2, Duration: 50 * time.Second,
	})
	viewtest.AppendEvent(&st, 1, time.Second, fsm.Event{
		Kind: fsm.EventOutageBegun, Node: viewtest.Work2,
		Probe: &fsm.ProbeFailure{Database: "shop", Step: fsm.ProbeLogin},
	})
	var out strings.Builder
	cluster := view.NewCluster(st)
	renderChanges(tty.Of(&out), listChanges(st.State, cluster.Groups), cluster)
	clitest.WantPhrases(t, out.String(), "in group 1 (unplanned)", "at least 50 s", "ongoing",
		"commits on work1-2 hang", "could not log in to database shop",
		"before "+render.Time(viewtest.Now.Add(-time.Minute)), "its start and first cause are unknown")
}
