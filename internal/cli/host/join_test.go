package host

import (
	"strings"
	"testing"

	"matriarch/test/harness/clitest"
)

func TestJoinAsArbiterRefusesServerFlags(t *testing.T) {
	for _, flag := range serverOnlyFlags {
		got := clitest.Invoke(t, clitest.NewFake(), "", "join", "10.0.0.1:7400", "--token", "x", "--arbiter",
			"--"+flag+"=1")
		if got.Code != 2 || !strings.Contains(got.Err, "--"+flag+" cannot be used with --arbiter") {
			t.Errorf("%s: %+v", flag, got)
		}
	}
}
