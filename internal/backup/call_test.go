package backup

import (
	"context"
	"os/exec"
	"strings"
	"testing"
)

// failingRunner prints one line and fails.
type failingRunner string

func (line failingRunner) RunProgram(_ context.Context, _, _ []string, onLine func(string)) ([]byte, error) {
	onLine(string(line))
	return nil, &exec.ExitError{}
}

func TestErrorOfProgramHasNoPassword(t *testing.T) {
	run := failingRunner("https://key:s3cr3t@bucket denied, VAULT_TOKEN=s3cr3t")
	_, _, err := runProgram(t.Context(), run, []string{"script"}, nil, nil)
	if err == nil || strings.Contains(err.Error(), "s3cr3t") || !strings.Contains(err.Error(), "bucket denied") {
		t.Errorf("got %v", err)
	}
}
