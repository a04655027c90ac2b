package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgserver"
	"matriarch/test/harness/pgtest"
)

// TestClientsCommitDuringFailure runs the main cases of the failure matrix, and ignores their time limits.
func TestClientsCommitDuringFailure(t *testing.T) {
	full.Only(t)
	if testing.Short() {
		t.Skip("runs real clusters")
	}
	pgtest.SkipUnlessRoot(t)
	if cgroupRoot() == "" || !pgtest.Exists("/dev/loop-control") {
		t.Skip("the failure matrix requires cgroup v2 and loop devices")
	}
	installed, err := pgserver.ThisHost()
	require.NoError(t, err)
	filter := "three/primary/(power|cut|disk)"
	if installed.Real {
		filter += "|citus/coordinator/power"
	}
	args := []string{
		"-failures", filter, "-jobs", "4", "-give-up", "50s", "-matriarch", cluster.Program(t), "-out", t.ArtifactDir(),
	}
	o, err := parse(args)
	require.NoError(t, err)
	cases, err := o.matrix.selectCases()
	require.NoError(t, err)
	for _, r := range runCases(o, args, cases) {
		isBlocked := r.ViaGateway.IsBlocked || r.ViaProxy.IsBlocked || r.ViaString.IsBlocked
		if r.Error != "" || r.Lost > 0 || r.WrongReads > 0 || isBlocked {
			t.Errorf("%s: its logs are in %s", r.formatLine(), r.outDir(o))
		}
	}
}
