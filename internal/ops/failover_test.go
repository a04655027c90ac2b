package ops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

func TestOnlySurvivorNeedsConsentToCommitAlone(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	st.State.Cluster.ActiveProtocol = fsm.Protocol
	for id, n := range st.State.Nodes {
		n.Report.Flushed.LSN, n.Tags = 1, fsm.Tags{}
		st.State.Nodes[id] = n
	}
	g := st.State.Groups[0]
	st.SinceKeepalive[viewtest.Coord1] = time.Minute
	require.NoError(t, checkSurvivorCanOpen(st, g, viewtest.Coord2))
	st.SinceKeepalive[viewtest.Coord3] = time.Minute
	require.ErrorContains(t, checkSurvivorCanOpen(st, g, viewtest.Coord2), "strict=false")
	g.StrictOff = true
	require.NoError(t, checkSurvivorCanOpen(st, g, viewtest.Coord2))
}
