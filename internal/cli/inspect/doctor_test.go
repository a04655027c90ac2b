package inspect

import (
	"context"
	"encoding/json"
	"testing"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/doctor"
	"matriarch/test/harness/clitest"
)

func examine(t *testing.T, facts doctor.Facts, args ...string) (clitest.Result, doctor.Request) {
	t.Helper()
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	var asked doctor.Request
	got := clitest.Capture(t, clitest.NewFake(), "", append([]string{"doctor"}, args...), func(f *cmdutil.Factory) {
		f.GatherFacts = func(_ context.Context, q doctor.Request) doctor.Facts { asked = q; return facts }
	})
	return got, asked
}

func TestDoctor(t *testing.T) {
	facts := doctor.Facts{
		Request:    doctor.Request{ConfigFile: "/etc/matriarch/matriarch.yml", Config: config.Default().Complete()},
		User:       "postgres",
		PostgreSQL: doctor.PostgreSQL{Err: "no PostgreSQL found"},
	}
	got, asked := examine(t, facts, "--peer", "10.9.9.9:7400", "--pg-bin", "/opt/bin")
	if got.Code != 1 || got.Err != "" {
		t.Errorf("exit code %d, stderr %q", got.Code, got.Err)
	}
	clitest.Golden(t, "doctor", got.Out)
	if asked.Config.PostgreSQL.BinDir != "/opt/bin" || asked.Endpoints[0].Addr != "10.9.9.9:7400" ||
		len(asked.Endpoints) != 1+2*4 || len(asked.PeerClocks) != 4 || asked.AgentPID == 0 || !asked.Configured {
		t.Errorf("asked %+v", asked)
	}
	facts.PostgreSQL.Err = ""
	facts.Config.Citus.Enabled = false
	got, _ = examine(t, facts, "-o", "json")
	var v struct {
		Worst    doctor.Level
		Findings []doctor.Finding
	}
	if err := json.Unmarshal([]byte(got.Out), &v); err != nil || got.Code != 0 || v.Worst != doctor.Warn ||
		len(v.Findings) < len(doctor.Checks()) {
		t.Errorf("%+v, %v", got, err)
	}
	if got, _ := examine(t, facts, "extra"); got.Code != 2 {
		t.Errorf("%+v", got)
	}
}
