package backup

import (
	"context"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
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
	require.Error(t, err)
	require.NotContains(t, err.Error(), "s3cr3t")
	require.ErrorContains(t, err, "bucket denied")
}
