package main

import (
	"fmt"
	"os/exec"
	"testing"
)

func TestHardeningScriptFailsAboveThreshold(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("requires bash")
	}
	for _, code := range []int{0, 1} {
		fake := fmt.Sprintf("systemd-analyze() { echo table; echo score; return %d; }; ", code)
		out, err := exec.CommandContext(t.Context(), "bash", "-c", fake+hardeningScript).Output()
		if string(out) != "score\n" || (err != nil) != (code != 0) {
			t.Errorf("systemd-analyze exits with %d: got %q, %v", code, out, err)
		}
	}
}
