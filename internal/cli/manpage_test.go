package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/clitest"
)

func TestManPage(t *testing.T) {
	got := clitest.Invoke(t, nil, "", "manpage")
	clitest.WantPhrases(t, got.Out, ".TH matriarch 8", "The exit status is 0", `\fB--watch, -W\fP`,
		"matriarch list --watch",
		"matriarch config set [KEY=VALUE ...]", `(default: "table")`)
	require.Zero(t, got.Code, got.Err)
	require.NotContains(t, got.Out, "manpage", got.Err)
	require.NotContains(t, got.Out, "--unit", got.Err)
}
