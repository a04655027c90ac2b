package operate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/clitest"
)

func TestReload(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "reload", "coord-1", "work1-1")
	require.Zero(t, got.Code, got)
	require.Contains(t, got.Out, "configuration reloaded on coord-1, work1-1")
	require.Len(t, f.Actions, 2)
	got = clitest.Invoke(t, f, "", "reload", "unknown")
	require.NotZero(t, got.Code, got)
	require.Contains(t, got.Err, "unknown")
	require.Len(t, f.Actions, 2)
}
