package cli

import (
	"strings"
	"testing"

	"matriarch/test/harness/clitest"
)

func TestManPage(t *testing.T) {
	got := clitest.Invoke(t, nil, "", "manpage")
	clitest.WantPhrases(t, got.Out, ".TH matriarch 8", "The exit status is 0", `\fB--watch, -W\fP`,
		"matriarch list --watch",
		"matriarch config set [KEY=VALUE ...]", `(default: "table")`)
	if got.Code != 0 || strings.Contains(got.Out, "manpage") || strings.Contains(got.Out, "--unit") {
		t.Errorf("exit code %d, or the page shows a hidden command:\n%s%s", got.Code, got.Out, got.Err)
	}
}
