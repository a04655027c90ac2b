package backupjob

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/ops/admin"
)

func TestCheckOfNamedToolIsAudited(t *testing.T) {
	var got []fsm.Command
	noLeader := errors.New("no leader")
	submit := func(_ context.Context, c fsm.Command) (fsm.Result, error) {
		got = append(got, c)
		return fsm.Result{}, noLeader
	}
	check := admin.RepositoryCheck{By: fsm.UserAuthor("anna")}
	err := auditCheck(t.Context(), submit, check)
	require.NoError(t, err, "the check of the configured tool")
	require.Nil(t, got)
	check.Tool = "/tmp/x"
	want := []fsm.Command{fsm.RecordRequest{What: fsm.AuditRepositoryCheck, By: check.By}}
	if err := auditCheck(t.Context(), submit, check); !errors.Is(err, noLeader) || !slices.Equal(got, want) {
		t.Errorf("got %v and %v, want %v and the error of the history", got, err, want)
	}
}

func TestMissingStanzaNamesTheConfigurationFile(t *testing.T) {
	require.ErrorContains(t, checkReadable([]backup.Repository{{Err: backup.ErrNoStanza}}), "/etc/pgbackrest.conf")
}
