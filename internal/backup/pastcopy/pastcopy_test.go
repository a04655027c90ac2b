package pastcopy

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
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

func TestCopyOnUnmountedDiskIsRemovedLater(t *testing.T) {
	state, parent := t.TempDir(), t.TempDir()
	dir := filepath.Join(parent, dirName)
	require.NoError(t, os.WriteFile(filepath.Join(state, recordName), []byte(dir), 0o600))
	var warning error
	RemoveAbandoned(t.Context(), state, currentAccount(t), func(err error) { warning = err })
	require.ErrorContains(t, warning, "mount its disk")
	require.NoError(t, os.MkdirAll(dir+"/0", 0o700))
	_, remove, err := createDirectory(t.Context(), state, parent)
	require.NoError(t, err)
	require.NoDirExists(t, dir+"/0")
	require.NoError(t, remove())
}

func TestDirectoryMustBeWritableForTheAgent(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink("/usr", link))
	require.ErrorContains(t, checkAgentCanDelete("/var", link), "cannot put the copy below /usr")
	require.NoError(t, checkAgentCanDelete("/usr/lib", link))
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
	from.Parts[0] = fsm.SourcePart{Backup: "F"}
	require.ErrorContains(t, checkRoom(t.TempDir(), from), "the size of backup F is unknown")
}

// slowPrimary is a Sender for a primary that archives a segment a minute until stop, and that has finished at end.
type slowPrimary struct{ start, stop, end time.Time }

func (p slowPrimary) Send(ctx context.Context, _ fsm.Node, m *rpc.Method, _, resp any) error {
	if m.Name == admin.Status.Name {
		segments := min(time.Since(p.start), p.stop.Sub(p.start)) / time.Minute
		groups := map[fsm.GroupID]fsm.Group{0: {Archived: fsm.Archived{LSN: fsm.LSN(segments) << 24}}}
		*resp.(*view.Status) = view.Status{State: &fsm.State{Groups: groups}}
		return nil
	}
	poll.Sleep(ctx, time.Until(p.end))
	return ctx.Err()
}

func TestOnlyAStandstillEndsTheWaitForTheArchive(t *testing.T) {
	for advancesFor, isStalled := range map[time.Duration]bool{time.Hour: false, 10 * time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			var shown strings.Builder
			now := time.Now()
			c := Copy{Client: slowPrimary{now, now.Add(advancesFor), now.Add(time.Hour)}, Progress: &shown}
			_, err := c.archiveCurrentWAL(t.Context(), fsm.Node{Name: "db1"}, 0)
			require.Equal(t, isStalled, poll.IsStalled(err), err)
			require.Equal(t, isStalled, err != nil, err)
			require.Contains(t, shown.String(), "archiving WAL")
		})
	}
}

func currentAccount(t *testing.T) osuser.Account {
	t.Helper()
	account, err := osuser.Current()
	require.NoError(t, err)
	return account
}
