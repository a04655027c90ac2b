package operate

import (
	"strings"
	"testing"

	"matriarch/test/harness/clitest"
)

func TestReload(t *testing.T) {
	f := clitest.NewFake()
	if got := clitest.Invoke(t, f, "", "reload", "coord-1", "work1-1"); got.Code != 0 ||
		!strings.Contains(got.Out, "configuration reloaded on coord-1, work1-1") || len(f.Actions) != 2 {
		t.Errorf("%+v %v", got, f.Actions)
	}
	if got := clitest.Invoke(t, f, "", "reload", "unknown"); got.Code == 0 || !strings.Contains(got.Err, "unknown") ||
		len(f.Actions) != 2 {
		t.Errorf("%+v", got)
	}
}
