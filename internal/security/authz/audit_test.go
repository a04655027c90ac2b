package authz

import (
	"encoding/json"
	"testing"
)

func TestReportsFailure(t *testing.T) {
	for answer, want := range map[string]bool{
		`{"ok":false}`: true, `[{"database":"a"},{"error":"x"}]`: true,
		`{"ok":true}`: false, `[{"database":"a"}]`: false, `{}`: false, `null`: false, `"n1"`: false,
	} {
		if got := reportsFailure(json.RawMessage(answer)); got != want {
			t.Errorf("%s: got %t", answer, got)
		}
	}
}
