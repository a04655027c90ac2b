package pastcopy

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
)

func TestDirectoryIsExclusiveAndRemoved(t *testing.T) {
	state, parent := t.TempDir(), t.TempDir()
	dir, remove, err := createDirectory(t.Context(), state, parent)
	require.NoError(t, err)
	_, _, err = createDirectory(t.Context(), state, t.TempDir())
	require.ErrorContains(t, err, "another copy is open")
	RemoveAbandoned(t.Context(), state, currentAccount(t), func(err error) { t.Error(err) })
	require.DirExists(t, dir)
	require.NoError(t, remove())
	require.NoDirExists(t, dir)
}

func TestForeignDirectoryIsNeverDeleted(t *testing.T) {
	parent := t.TempDir()
	foreign := filepath.Join(parent, dirName)
	require.NoError(t, os.Mkdir(foreign, 0o700))
	_, _, err := createDirectory(t.Context(), t.TempDir(), parent)
	require.ErrorIs(t, err, os.ErrExist)
	require.DirExists(t, foreign)
}

func TestAbandonedCopyIsRemoved(t *testing.T) {
	state := t.TempDir()
	dir, record := filepath.Join(t.TempDir(), "a b", dirName), filepath.Join(state, recordName)
	require.NoError(t, os.MkdirAll(dir+"/0", 0o700))
	require.NoError(t, os.WriteFile(record, []byte(dir), 0o600))
	RemoveAbandoned(t.Context(), state, currentAccount(t), func(err error) { t.Error(err) })
	require.Eventually(t, func() bool {
		path, err := os.ReadFile(record)
		return err == nil && len(path) == 0
	}, time.Minute, time.Millisecond)
	require.NoDirExists(t, dir)
}

func TestPlanSource(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2027, 1, 1, hour, 0, 0, 0, time.UTC) }
	backups := func(hour int) fsm.GroupBackups {
		return fsm.GroupBackups{Catalog: []fsm.Backup{{Label: "F", Full: true, Ended: at(hour), Size: 1 << 60}}}
	}
	s := &fsm.State{Groups: map[fsm.GroupID]fsm.Group{
		0: {Backups: backups(2), PastRestores: []fsm.PastRestore{{To: at(7), From: at(9)}}},
		1: {ID: 1, Backups: backups(4)},
	}}
	plan := func(hour int) (fsm.Source, error) {
		return planSource(s, fsm.RestorePoint{From: at(hour), At: at(hour)})
	}
	_, err := plan(1)
	require.ErrorContains(t, err, "no usable backup")
	_, err = plan(8)
	require.ErrorContains(t, err, "discarded")
	from, err := plan(3)
	require.NoError(t, err)
	require.Len(t, from.Parts, 1, "a worker that was added later is left out")
	require.ErrorContains(t, checkRoom(t.TempDir(), from), "--dir")
}

func currentAccount(t *testing.T) osuser.Account {
	t.Helper()
	account, err := osuser.Current()
	require.NoError(t, err)
	return account
}
