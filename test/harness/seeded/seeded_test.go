package seeded

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnknownRuntimeIsNotPatched(t *testing.T) {
	for name, installed := range map[string]toolchain{
		"newer release":     {GOVERSION: "go1.99.0", GOROOT: t.TempDir(), GOMODCACHE: "/modules"},
		"development build": {GOVERSION: "devel " + runtime.Version(), GOROOT: t.TempDir(), GOMODCACHE: "/modules"},
		"other sources":     {GOVERSION: knownVersion + ".0", GOROOT: t.TempDir(), GOMODCACHE: "/modules"},
		"in module cache":   {GOVERSION: knownVersion + ".0", GOROOT: "/modules/toolchain", GOMODCACHE: "/modules"},
	} {
		_, err := patchSources(installed)
		require.ErrorIs(t, err, errUnknownRuntime, name)
	}
}

func TestReplayCommand(t *testing.T) {
	b := Binary{Package: "matriarch/test/sim"}
	require.Equal(t,
		`MATRIARCH_FULL=1 MATRIARCH_SIM_FROM=7 go test -count=1 -v -run `+
			`'^TestA$/^\[2_1\]$/^it'\''s$' matriarch/test/sim`,
		b.formatReplayCommand("TestA/[2_1]/it's", []string{"HOME=/", "MATRIARCH_FULL=1", "MATRIARCH_SIM_FROM=7"}))
}
