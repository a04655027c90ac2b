package datadir_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

// TestMakeRoomFollowsDeletePolicy checks that the old data counts as free space only if the policy allows deleting it,
// and that it is deleted only if the policy or the free space requires that.
func TestMakeRoomFollowsDeletePolicy(t *testing.T) {
	const old = 1 << 40
	h := pgtest.NewFakeNode(t)
	h.Must(os.Truncate(h.Path("ts/PG_15_1/rows"), old))
	free, err := datadir.FreeBytes(h.Base)
	h.Must(err)
	for _, tc := range []struct {
		policy  datadir.DeletePolicy
		size    int64
		deletes bool
		want    error
	}{
		{datadir.KeepOld, free + old/2, false, datadir.ErrNoRoom},
		{datadir.DeleteIfNoRoom, 1, false, nil},
		{datadir.DeleteIfNoRoom, free + old/2, true, nil},
		{datadir.DeleteFirst, 1, true, nil},
		{datadir.DeleteFirst, free + 2*old, true, datadir.ErrNoRoom},
	} {
		l, err := h.Data.MakeRoom(t.Context(), datadir.Footprint{Size: tc.size}, tc.policy)
		require.Equal(t, tc.deletes, l.DeletesOld, tc)
		require.ErrorIs(t, err, tc.want, tc)
	}
}

// TestDeleteResumesAfterCrash checks that FinishDelete deletes the old data and nothing else after a crash at any step,
// and that the next clone uses the same locations.
func TestDeleteResumesAfterCrash(t *testing.T) {
	src := datadir.Footprint{Tablespaces: []datadir.Tablespace{{"16384", "/elsewhere", 1}}}
	for done := 0; ; done++ {
		h := pgtest.NewFakeNode(t)
		l, err1 := h.Data.PlanLayout(src)
		old, err2 := h.Data.ListExternalDirs(h.Path("big/data"))
		h.Must(errors.Join(err1, err2, h.State.Update(func(rec *host.LocalState) error {
			rec.Unfinished = &host.Unfinished{Kind: "clone", DeletionStamp: l.Stamp, ExternalLocations: l.OldLocations}
			return nil
		})))
		steps := swapSteps(h, host.Swap{Stamp: l.Stamp}, old)
		if done == len(steps) { // The last step puts a clone in place, which is not part of a deletion.
			return
		}
		for _, step := range steps[:done] {
			h.Must(step())
		}
		h.Must(h.Data.FinishDelete())
		// Another server's files and lost+found remain.
		for dir, want := range map[string]int{"big": 0, "ts": 1, "wal": 1} {
			left, err := os.ReadDir(h.Path(dir))
			require.NoError(t, err, "%d: %s", done, dir)
			require.Len(t, left, want, "%d: %s", done, dir)
		}
		_, err1 = h.Data.BeginClone(host.Upstream{}, "", false, l)
		l, err2 = h.Data.PlanLayout(src)
		h.Must(errors.Join(err1, err2))
		if filepath.Dir(l.Dir) != h.Path("big") || filepath.Dir(l.WAL) != h.Path("wal") ||
			filepath.Dir(l.Tablespaces[0].To) != h.Path("ts") {
			t.Errorf("after %d steps the clone would be built in %v", done, l.Dirs())
		}
	}
}

func TestWatchUnpack(t *testing.T) {
	m, dir, space := pgmanager.Assemble(&host.Host{}), t.TempDir(), t.TempDir()
	for _, in := range []string{dir, space} {
		require.NoError(t, os.WriteFile(filepath.Join(in, "1259"), make([]byte, 8192), 0o600))
	}
	sizes := make(chan int64, 1000)
	defer m.Data.WatchUnpack(t.Context(), dir, map[string]string{"16384": space}, func(size int64) { sizes <- size })()
	if size := <-sizes; size != 2*8192 {
		t.Errorf("%d bytes", size)
	}
}

// TestLayoutInsideDataDirectoryIsRefused covers the locations that the swap would rename together with the old data.
func TestLayoutInsideDataDirectoryIsRefused(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	h.Must(os.Symlink(h.Path("ts"), h.Path("big/data/detour")))
	plan := func(location string) error {
		_, err := h.Data.PlanLayout(datadir.Footprint{Tablespaces: []datadir.Tablespace{{"7", h.Path(location), 1}}})
		return err
	}
	for _, location := range []string{"big/data/ts", "pgdata/a/b", "big/data", "big/data/detour/fast"} {
		require.ErrorContains(t, plan(location), "of tablespace 7 is inside the data directory", location)
	}
	require.NoError(t, plan("big/data2"))
	h.Host.TablespaceMap = map[string]string{h.Path("big/data/ts"): h.Path("elsewhere")}
	require.NoError(t, plan("big/data/ts"))

	require.NoError(t, h.Data.CheckLinksLeadOutside())
	h.Must(os.Symlink(h.Path("big/data/ts"), h.Path("big/data/pg_tblspc/7")))
	require.ErrorContains(t, h.Data.CheckLinksLeadOutside(), "tablespace 7")

	h.Host.WALDir = h.Path("big/data/wal")
	require.ErrorContains(t, plan("elsewhere"), "the WAL directory")
}
