package inspect

import (
	"encoding/json"
	"strings"
	"testing"

	"matriarch/internal/version"
	"matriarch/test/harness/clitest"
)

func TestVersionInEveryForm(t *testing.T) {
	var v map[string]any
	if err := json.Unmarshal([]byte(clitest.Invoke(t, clitest.NewFake(), "", "version", "--output", "json").Out),
		&v); err != nil || v["version"] != version.Number {
		t.Errorf("%v, %v", v, err)
	}
	if got := clitest.Invoke(t, clitest.NewFake(), "", "--output", "yaml", "version"); !strings.HasPrefix(got.Out,
		"version: "+version.Number+"\n") {
		t.Error(got.Out)
	}
	if got := clitest.Invoke(t, clitest.NewFake(), "", "version"); !strings.HasPrefix(got.Out,
		"matriarch "+version.Number) {
		t.Error(got.Out)
	}
}
