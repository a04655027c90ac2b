package view_test

import (
	"testing"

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
