package backupjob

import (
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
)

// TestToolCacheFollowsSettings: the tool is that of the settings in force, also after others were tried, and none once it is off.
func TestToolCacheFollowsSettings(t *testing.T) {
	s := fsm.NewState()
	k := &toolCache{pg: pgmanager.Assemble(&host.Host{Config: host.Config{DataDir: "/data"}}), self: "a"}
	use := func(tool string) bool {
		t.Helper()
		s.Cluster.Settings.Backups.Tool = tool
		got, err := k.Tool(s)
		if err != nil {
			t.Fatal(err)
		}
		same, err := k.Tool(s)
		if err != nil || same != got {
			t.Errorf("%q: another one each time, %v", tool, err)
		}
		return got != nil
	}
	for _, tc := range []struct {
		tool string
		want bool
	}{{"", false}, {fsm.PgBackRest, true}, {"/opt/keep", true}, {"", false}} {
		if got := use(tc.tool); got != tc.want {
			t.Errorf("%q: a tool is there: %v", tc.tool, got)
		}
	}
	s.Cluster.Settings.Backups.Tool = "barman"
	if got, err := k.Tool(s); err == nil {
		t.Errorf("an unknown tool: %v", got)
	}
}
