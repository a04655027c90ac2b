package ops

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

func TestChangeReportsItsOwnRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := viewtest.Status(viewtest.Coord1)
		scope, other := fsm.NodeScope(viewtest.Coord1), fsm.NodeScope(viewtest.Coord2)
		st.State.Cluster.Parameters = fsm.ClusterParameters{
			Revision: 7, Scopes: map[fsm.Scope]fsm.Parameters{scope: {Revision: 7}, other: {Revision: 5}},
			Changes: []fsm.ParametersChange{
				{Revision: 4, Scope: scope},
				{Revision: 5, Scope: other},
				{Revision: 6, Scope: scope},
				{Revision: 7, Scope: scope},
			},
		}
		r := &Runner{Client: &votersClient{status: st}, Now: time.Now}
		var report ParameterReport
		require.NoError(t, r.awaitParameters(t.Context(), scope, 4, &report))
		require.EqualValues(t, 6, report.Revision)
	})
}
