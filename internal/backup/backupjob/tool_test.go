package backupjob

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
)

// TestToolCacheFollowsSettings checks that the cache returns the tool for the current settings after each change, and
// no tool once backups are off.
func TestToolCacheFollowsSettings(t *testing.T) {
	s := fsm.NewState()
	h := &host.Host{DataDir: "/data"}
	h.Postmaster = host.NewPostmaster(h)
	k := &toolCache{pg: pgmanager.Assemble(h), self: "a"}
	use := func(tool string) bool {
		t.Helper()
		s.Cluster.Settings.Backups.Tool = tool
		got, err := k.Tool(s)
		require.NoError(t, err)
		same, err := k.Tool(s)
		if err != nil || same != got {
			t.Errorf("%q: the tool is not cached, %v", tool, err)
		}
		return got != nil
	}
	for _, tc := range []struct {
		tool string
		want bool
	}{{"", false}, {fsm.PgBackRest, true}, {"/opt/keep", true}, {"", false}} {
		if got := use(tc.tool); got != tc.want {
			t.Errorf("%q: has a tool: %v", tc.tool, got)
		}
	}
	s.Cluster.Settings.Backups.Tool = "barman"
	got, err := k.Tool(s)
	require.Error(t, err, "an unknown tool was accepted: %v", got)
}
