package wording

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestInconclusiveReason(t *testing.T) {
	why := InconclusiveReason(fsm.HealthCheck{Failed: true, Code: "53300", Text: "sorry"})
	if !strings.Contains(why, "counts as healthy") {
		t.Errorf("too many clients: %q", why)
	}
}
