package inspect

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/docs/runbooks"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
)

func TestRunbookNeedsNoCluster(t *testing.T) {
	read := func(args ...string) (string, int) {
		var out strings.Builder
		args = append([]string{"matriarch", "--config", "/no/such/file", "runbook"}, args...)
		code := clitest.RunReal(t.Context(), args, strings.NewReader(""), &out, &out)
		return out.String(), code
	}
	list, _ := read()
	for _, name := range runbooks.Names() {
		out, code := read(name)
		require.Zero(t, code, name)
		require.True(t, strings.HasPrefix(out, runbooks.Title(name)+"\n==="), "%s: %+v", name, out)
		require.Contains(t, list, name, name)
	}
	for _, k := range view.ProblemKinds {
		if out, code := read(string(k.Code)); code != 0 || !strings.HasPrefix(out, runbooks.Title(k.Runbook)) {
			t.Errorf("%s: exit %d\n%s", k.Code, code, out)
		}
	}
	if out, code := read("../design"); code != 2 || !strings.Contains(out, "no runbook") {
		t.Errorf("an unknown name: exit %d %s", code, out)
	}
}
