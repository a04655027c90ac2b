package inspect

import (
	"encoding/json"
	"strings"
	"testing"

	"matriarch/internal/util/version"
	"matriarch/test/harness/clitest"
)

func TestVersionInEveryFormat(t *testing.T) {
	var v map[string]any
	asJSON := clitest.Invoke(t, clitest.NewFake(), "", "version", "--output", "json").Out
	if err := json.Unmarshal([]byte(asJSON), &v); err != nil || v["version"] != version.Number {
		t.Errorf("%v, %v", v, err)
	}
	got := clitest.Invoke(t, clitest.NewFake(), "", "--output", "yaml", "version")
	if !strings.HasPrefix(got.Out, "version: "+version.Number+"\n") {
		t.Error(got.Out)
	}
	got = clitest.Invoke(t, clitest.NewFake(), "", "version")
	if !strings.HasPrefix(got.Out, "matriarch "+version.Number) {
		t.Error(got.Out)
	}
}
