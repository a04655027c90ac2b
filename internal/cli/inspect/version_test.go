package inspect

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/version"
	"matriarch/test/harness/clitest"
)

func TestVersionInEveryFormat(t *testing.T) {
	var v map[string]any
	asJSON := clitest.Invoke(t, clitest.NewFake(), "", "version", "--output", "json").Out
	err := json.Unmarshal([]byte(asJSON), &v)
	require.NoError(t, err)
	require.True(t, v["version"] == version.Number, v)
	got := clitest.Invoke(t, clitest.NewFake(), "", "--output", "yaml", "version")
	if !strings.HasPrefix(got.Out, "version: "+version.Number+"\n") {
		t.Error(got.Out)
	}
	got = clitest.Invoke(t, clitest.NewFake(), "", "version")
	if !strings.HasPrefix(got.Out, "matriarch "+version.Number) {
		t.Error(got.Out)
	}
}
