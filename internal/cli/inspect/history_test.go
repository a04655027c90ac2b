package inspect

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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

func TestHistoryNamesLostMajority(t *testing.T) {
	st := viewtest.Healthy()
	viewtest.AppendEvent(&st, 1, time.Minute, fsm.Event{
		Kind: fsm.EventOutageBegun, Node: viewtest.Work2, Duration: time.Minute, IsMeasured: true, LostMajority: true,
	})
	viewtest.AppendEvent(&st, 1, 58*time.Second, fsm.Event{
		Kind: fsm.EventOutageEnded, Node: viewtest.Work2, Duration: 62 * time.Second, IsMeasured: true,
	})
	viewtest.AppendEvent(&st, 1, 3*time.Second, fsm.Event{Kind: fsm.EventExpired, Node: viewtest.Work2})
	viewtest.AppendEvent(&st, 1, 2*time.Second, fsm.Event{Kind: fsm.EventGranted, Node: viewtest.Work1})
	viewtest.AppendEvent(&st, 1, time.Second, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work1})
	st.State.History[1][len(st.State.History[1])-1].Timing = &fsm.Timing{
		Steps: []fsm.TimedEvent{{Kind: fsm.EventOpened}}, LostMajority: true,
	}
	var out strings.Builder
	cluster := view.NewCluster(st)
	renderChanges(tty.Of(&out), listChanges(st.State, cluster.Groups), cluster)
	clitest.WantPhrases(t, out.String(), render.Time(viewtest.Now.Add(-2*time.Minute)), "62000 ms",
		"could not reach a majority of the Raft voters", "the Raft majority was lost; work1-2 is no longer primary")
	require.NotContains(t, out.String(), "before 2")
}
