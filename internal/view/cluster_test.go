package view_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestNotesDoNotAffectHealth(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	g, n := st.State.Groups[1], st.State.Nodes[viewtest.Coord2]
	g.Retired, st.Metadata.UnlistedDatabases = true, []string{"old"}
	g.AutoFailoverOff, n.Report.SetAsideCount = true, 2
	n.Report.Conditions.Add(fsm.WeakFence.With(), fsm.SocketRemoved.With("/s"))
	st.State.Groups[1], st.State.Nodes[n.ID] = g, n
	f := view.NewCluster(st)
	if !f.Healthy || len(f.Notes) != 6 {
		t.Errorf("problems %q, notes %q", f.HealthProblems, f.Notes)
	}
}

func TestStatusAgreesWithExplainOnEarlyFailover(t *testing.T) {
	for _, isEarly := range []bool{false, true} {
		st := viewtest.Status(viewtest.Coord1)
		g := st.State.Groups[0]
		g.FailoverAt = st.At.Add(-5 * time.Second)
		g.EarlyFailoverOff = !isEarly
		st.State.Groups[0] = g
		cluster := view.NewCluster(st)
		got, explained := cluster.Groups[0].EarlyFailover, cluster.Groups[0].FailoverForecast
		require.Equal(t, isEarly, got == "yes", got)
		require.True(t, cluster.Healthy)
		require.NotEqual(t, isEarly, strings.Contains(explained, "when the lease expires"), explained)
	}
}
