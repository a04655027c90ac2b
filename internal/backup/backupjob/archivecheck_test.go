package backupjob

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
)

// damagedTool is a Tool that has the backups "old" and "new", and finds the second one damaged.
type damagedTool struct {
	backup.Tool

	err error
}

func (d damagedTool) Verify(context.Context) ([]string, error) {
	return []string{"backup new is invalid"}, d.err
}

func (damagedTool) List(context.Context) ([]fsm.Backup, error) {
	return []fsm.Backup{{Label: "old"}, {Label: "new"}}, nil
}

func TestIncompleteVerificationAddsToKnownDamage(t *testing.T) {
	known := fsm.GroupBackups{Repositories: []fsm.Repository{{Damaged: []string{"old"}}}}
	tool := damagedTool{err: errors.New("could not read a file")}
	problems, damaged, isChanged := verifyRepository(t.Context(), tool, backup.Repository{}, known)
	require.Equal(t, []string{"backup new is invalid", "could not read a file"}, problems)
	require.Equal(t, []string{"old", "new"}, damaged)
	require.True(t, isChanged)

	_, damaged, _ = verifyRepository(t.Context(), damagedTool{}, backup.Repository{}, known)
	require.Equal(t, []string{"new"}, damaged, "a complete verification replaces the known damage")
}
