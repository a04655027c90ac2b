package container

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/diagnose/logs"
)

func TestWarningsOfBootstrapAndJoinAreLogged(t *testing.T) {
	var out strings.Builder
	log, err := logs.NewLogger(&out, "warn", "json")
	require.NoError(t, err)
	host := newEnrollHost(io.Discard, log)

	host.Warn()
	require.Empty(t, out.String())

	host.Warn("first", "second")
	require.Contains(t, out.String(), `"warning":"first"`)
	require.Contains(t, out.String(), `"warning":"second"`)
}
