package inspect

import (
	"strings"
	"testing"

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
		if out, code := read(name); code != 0 || !strings.HasPrefix(out, runbooks.Title(name)+"\n===") ||
			!strings.Contains(list, name) {
			t.Errorf("%s: exit %d\n%s", name, code, out)
		}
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
