package inspect

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestTopologyWithoutRaftLeaderCallsNoNodeDown(t *testing.T) {
	var out strings.Builder
	renderTopology(tty.Of(&out), view.NewCluster(viewtest.NoLeader()))
	require.Contains(t, out.String(), "? coord-3")
	require.NotContains(t, out.String(), "X ")
}
