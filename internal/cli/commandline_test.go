package cli

import (
	"strings"
	"testing"

	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
)

func TestFlagsAreReordered(t *testing.T) {
	app := newApp(&cmdutil.Factory{})
	for in, want := range map[string]string{
		"m list":                               "m list",
		"m list --config f --group 1":          "m --config f list --group 1",
		"m --config f list":                    "m --config f list",
		"m remove work1 --yes --config=f":      "m --config=f remove --yes work1",
		"m join 1.2.3.4:1 --token t --group 1": "m join --token t --group 1 1.2.3.4:1",
		"m token revoke abc --output json":     "m --output json token revoke abc",
		"m demo kill n1 --only agent --dir d":  "m demo kill --only agent --dir d n1",
		"m demo --keep --dir d":                "m demo --keep --dir d",
		"m demo --dir d up":                    "m demo up --dir d",
		"m config set a=1 -o json b=2":         "m -o json config set a=1 b=2",
		"m remove -- --yes":                    "m remove -- --yes",
		"m remove --help":                      "m remove --help",
		"m status list":                        "m status list", // A node may have the name of a command.
	} {
		line := parseCommandLine(app, strings.Fields(in))
		if got := strings.Join(line.words(), " "); got != want || line.flagWithoutValue != "" {
			t.Errorf("%s became %s, want %s (flag without a value: %q)", in, got, want, line.flagWithoutValue)
		}
	}
}

func TestGlobalFlagBeforeTheCommand(t *testing.T) {
	file := clitest.NodeConfig(t)
	for _, args := range [][]string{
		{"--config", file, "config", "validate"},
		{"config", "validate", "--config", file},
		{"config", "validate", file},
	} {
		if got := clitest.Invoke(t, clitest.NewFake(), "", args...); got.Code != 0 ||
			!strings.Contains(got.Out, file+" is valid") {
			t.Errorf("%v: %+v", args, got)
		}
	}
}
