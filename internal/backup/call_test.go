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

func TestErrorOfProgramHasNoPassword(t *testing.T) {
	run := failingRunner("https://key:s3cr3t@bucket denied, VAULT_TOKEN=s3cr3t")
	_, _, err := runProgram(t.Context(), run, []string{"script"}, nil, nil)
	require.Error(t, err)
	require.NotContains(t, err.Error(), "s3cr3t")
	require.ErrorContains(t, err, "bucket denied")
}

func TestErrorOfPgBackRestHasOnlyTheCause(t *testing.T) {
	tool := pgBackRest{run: failingRunner(`ERROR: [103]: unable to find a valid repository:
       repo1: [FileOpenError] unable to load info file '/r/archive.info' or '/r/archive.info.copy':
       FileOpenError: unable to open file '/r/archive.info' for read: [13] Permission denied
       FileOpenError: unable to open file '/r/archive.info.copy' for read: [13] Permission denied
       WARN: option 'repo1-retention-full' is not set for 'repo1-retention-full-type=count'
       HINT: has a stanza-create been performed?
       HINT: use --no-archive-check to disable archive checks during backup`)}
	_, _, err := tool.call(t.Context(), nil, "archive-push")
	require.Error(t, err)
	_, text, _ := strings.Cut(err.Error(), "[103]: ")
	require.Equal(t, "unable to find a valid repository: repo1: FileOpenError: unable to open file '/r/archive.info' "+
		"for read: [13] Permission denied", text)
}

func TestUnreadableStanzaIsNotCalledMissing(t *testing.T) {
	const info = `[{"name":"s","repo":[{"key":1,"status":{"code":99,"message":"Permission denied\nHINT: create it"}}]}]`
	repos, err := pgBackRest{run: fixedOutputRunner(info)}.Repositories(t.Context())
	require.NoError(t, err)
	require.EqualError(t, repos[0].Err, "stanza s: Permission denied")
}
