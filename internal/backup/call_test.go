package backup

import (
	"context"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// failingRunner prints its lines and fails.
type failingRunner string

func (text failingRunner) RunProgram(_ context.Context, _, _ []string, onLine func(string)) ([]byte, error) {
	for line := range strings.SplitSeq(string(text), "\n") {
		onLine(line)
	}
	return nil, &exec.ExitError{}
}

func TestErrorsOmitOutput(t *testing.T) {
	_, _, failure := runProgram(t.Context(), failingRunner("s3cr3t"), []string{"script"}, nil, nil)
	talkative := checkedTool{Tool: script{run: fixedOutputRunner("s3cr3t")}}
	_, listErr := talkative.List(t.Context())
	_, tablespaceErr := talkative.Tablespaces(t.Context(), "label")
	for _, err := range []error{failure, listErr, tablespaceErr} {
		require.Error(t, err)
		require.NotContains(t, err.Error(), "s3cr3t")
	}
}

func TestUnreadableStanzaIsNotCalledMissing(t *testing.T) {
	const info = `[{"name":"s","repo":[{"key":1,"status":{"code":99,"message":"Permission denied\nHINT: create it"}}]}]`
	repos, err := pgBackRest{run: fixedOutputRunner(info)}.Repositories(t.Context())
	require.NoError(t, err)
	require.EqualError(t, repos[0].Err, "could not read stanza s (see 'pgbackrest --stanza=s info')")
}
