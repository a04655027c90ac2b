package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/diagnose/preflight"
	"matriarch/test/harness/clitest"
)

func invokeDoctor(t *testing.T, facts doctor.Facts, args ...string) (clitest.Result, doctor.Request) {
	t.Helper()
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	var request doctor.Request
	got := clitest.Capture(t, clitest.NewFake(), "", append([]string{"doctor"}, args...), func(f *cmdutil.Factory) {
		f.GatherFacts = func(_ context.Context, q doctor.Request) doctor.Facts { request = q; return facts }
	})
	return got, request
}

func TestDoctor(t *testing.T) {
	facts := doctor.Facts{
		ConfigFile: "/etc/matriarch/matriarch.yml", Config: config.Default().Complete(),
		User:       "postgres",
		Validation: preflight.Result{Fatal: []error{errors.New("no PostgreSQL found")}},
	}
	got, request := invokeDoctor(t, facts, "--peer", "10.9.9.9:7400", "--pg-bin", "/opt/bin")
	if got.Code != 1 || got.Err != "" {
		t.Errorf("exit code %d, stderr %q", got.Code, got.Err)
	}
	clitest.Golden(t, "doctor", got.Out)
	require.Equal(t, "/opt/bin", request.Config.PostgreSQL.BinDir, request)
	require.Equal(t, "10.9.9.9:7400", request.Endpoints[0].Addr)
	require.Len(t, request.Endpoints, 1+2*4)
	require.Len(t, request.PeerClocks, 4)
	require.NotZero(t, request.AgentPID)
	require.True(t, request.Configured, request)
	facts.Validation.Fatal = nil
	facts.Config.Citus.Enabled = false
	got, _ = invokeDoctor(t, facts, "-o", "json")
	var v struct {
		Worst    doctor.Level
		Findings []doctor.Finding
	}
	err := json.Unmarshal([]byte(got.Out), &v)
	require.NoError(t, err)
	require.Zero(t, got.Code, got)
	require.Equal(t, doctor.Warn, v.Worst)
	require.GreaterOrEqual(t, len(v.Findings), len(doctor.Checks()))
	got, _ = invokeDoctor(t, facts, "extra")
	require.Equal(t, 2, got.Code, "exit code of %+v", got)
}
