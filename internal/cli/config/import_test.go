package config

import (
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// TestImportParameters checks that a parameter which several configuration files share is imported into the widest
// possible scope, and that the output says which keys can be removed from the files.
func TestImportParameters(t *testing.T) {
	f := newParameterFake(t)
	f.FileParameters = map[fsm.NodeID]fsm.Parameters{}
	for _, id := range f.Leader.State.NodeIDs() {
		n := f.Leader.State.Nodes[id]
		f.FileParameters[id] = fsm.Parameters{
			Values: map[string]string{
				"work_mem": "8MB", "geqo": strconv.FormatBool(n.Group == 0),
				"shared_buffers": n.Name,
			},
			HBA: []string{"host all all 10.0.0.0/8 scram-sha-256", fsm.DefaultLine},
		}
	}
	got := clitest.Invoke(t, f, "", "config", "import", "--dry-run")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Zero(t, f.Leader.State.Cluster.Parameters.Revision, "Revision")
	got = clitest.Invoke(t, f, "", "config", "import")
	clitest.Golden(t, "config-import", got.Out)
	set := map[fsm.Scope]fsm.Parameters{}
	for scope, p := range f.Leader.State.Cluster.Parameters.Scopes {
		set[scope] = fsm.Parameters{Values: p.Values, HBA: p.HBA}
	}
	if diff := cmp.Diff(map[fsm.Scope]fsm.Parameters{
		fsm.ClusterScope: {
			Values: map[string]string{"work_mem": "8MB"},
			HBA:    []string{"host all all 10.0.0.0/8 scram-sha-256", fsm.DefaultLine},
		},
		fsm.WorkersScope:  {Values: map[string]string{"geqo": "false"}},
		fsm.GroupScope(0): {Values: map[string]string{"geqo": "true"}},
	}, set); diff != "" || got.Code != 0 {
		t.Errorf("%+v\n%s", got, diff)
	}
	delete(f.FileParameters, viewtest.Work1)
	got = clitest.Invoke(t, f, "", "config", "import")
	require.NotZero(t, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "ask work1-1: no answer")
}
