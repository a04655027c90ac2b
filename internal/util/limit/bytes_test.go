package limit

import (
	"os/exec"
	"strings"
	"testing"
)

func TestCommandOutputKillsProgramAtLimit(t *testing.T) {
	out, err := CommandOutput(exec.CommandContext(t.Context(), "yes"), 1)
	if out != nil || err == nil || !strings.Contains(err.Error(), "more than 1 MB") {
		t.Errorf("%d bytes, %v", len(out), err)
	}
}
