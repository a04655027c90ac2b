package view_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// TestPossibleLossOfIdlePrimary checks that the possible loss grows only while the standby site may be missing commits.
func TestPossibleLossOfIdlePrimary(t *testing.T) {
	const primary, candidate = viewtest.Coord1, viewtest.Coord3
	report := func(id fsm.NodeID, change func(*fsm.Report)) func(*view.Status) {
		return func(st *view.Status) { viewtest.ChangeNode(st, id, func(n *fsm.Node) { change(&n.Report) }) }
	}
	committedAt := func(at time.Time) func(*view.Status) {
		return report(candidate, func(r *fsm.Report) { r.Stored.LastCommit = at })
	}
	for name, tc := range map[string]struct {
		change func(*view.Status)
		want   time.Duration
	}{
		"caught up":           {func(*view.Status) {}, 15 * time.Second},
		"a new clone":         {committedAt(time.Time{}), 15 * time.Second},
		"a recent commit":     {committedAt(viewtest.Now.Add(-time.Second)), time.Second},
		"behind":              {report(primary, func(r *fsm.Report) { r.Replay++ }), time.Hour},
		"an unknown position": {report(primary, func(r *fsm.Report) { r.Replay = 0 }), time.Hour},
		"a silent primary":    {func(st *view.Status) { st.SinceKeepalive[primary] = time.Minute }, time.Hour},
		"not streaming": {
			report(candidate, func(r *fsm.Report) { r.State = fsm.StateArchiveRecovery }), time.Hour,
		},
	} {
		st := viewtest.Healthy()
		st.State.Cluster.Settings.Citus = false
		delete(st.State.Groups, 1)
		end := st.State.Nodes[primary].Report.Replay
		viewtest.ChangeNode(&st, candidate, func(n *fsm.Node) {
			n.Site, n.Tags = "b", fsm.Tags{}
			n.Report.Receive, n.Report.Replay, n.Report.Stored.LastCommit = end, end, viewtest.Now.Add(-time.Hour)
		})
		tc.change(&st)
		require.Equal(t, tc.want, viewtest.Now.Sub(view.NewSites(st).KeptUntil), name)
	}
}
