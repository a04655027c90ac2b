package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"testing"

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
		Request:    doctor.Request{ConfigFile: "/etc/matriarch/matriarch.yml", Config: config.Default().Complete()},
		User:       "postgres",
		Validation: preflight.Result{Fatal: []error{errors.New("no PostgreSQL found")}},
	}
	got, request := invokeDoctor(t, facts, "--peer", "10.9.9.9:7400", "--pg-bin", "/opt/bin")
	if got.Code != 1 || got.Err != "" {
		t.Errorf("exit code %d, stderr %q", got.Code, got.Err)
	}
	clitest.Golden(t, "doctor", got.Out)
	if request.Config.PostgreSQL.BinDir != "/opt/bin" || request.Endpoints[0].Addr != "10.9.9.9:7400" ||
		len(request.Endpoints) != 1+2*4 || len(request.PeerClocks) != 4 || request.AgentPID == 0 ||
		!request.Configured {
		t.Errorf("unexpected request %+v", request)
	}
	facts.Validation.Fatal = nil
	facts.Config.Citus.Enabled = false
	got, _ = invokeDoctor(t, facts, "-o", "json")
	var v struct {
		Worst    doctor.Level
		Findings []doctor.Finding
	}
	if err := json.Unmarshal([]byte(got.Out), &v); err != nil || got.Code != 0 || v.Worst != doctor.Warn ||
		len(v.Findings) < len(doctor.Checks()) {
		t.Errorf("%+v, %v", got, err)
	}
	if got, _ := invokeDoctor(t, facts, "extra"); got.Code != 2 {
		t.Errorf("%+v", got)
	}
}
