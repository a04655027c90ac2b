package datadir_test

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

// buildFinishedClone creates the directories of a complete clone, and records the pending swap in the local state.
func buildFinishedClone(h *pgtest.FakeNode) (host.Swap, []datadir.ExternalDir) {
	h.T.Helper()
	tablespaces := []datadir.Tablespace{{"16384", "/elsewhere=too", 1 << 20}}
	l, err := h.Data.PlanLayout(datadir.Footprint{Size: 1 << 20, Tablespaces: tablespaces})
	h.Must(err)
	note, err := h.Data.BeginClone(host.Upstream{Host: "h", Port: 1, Epoch: pgtest.Epoch(1)}, "", true, l)
	h.Must(err)
	rec, err := h.State.Read()
	h.Must(err)
	if rec.IsBroken() || rec.Unfinished == nil {
		h.T.Fatalf("a clone that has only begun: %+v", rec.Unfinished)
	}
	for name, text := range map[string]string{
		l.Dir + "/PG_VERSION":                 "15\n",
		l.Dir + "/new":                        "new",
		l.WAL + "/000000010000000000000009":   "new",
		l.Tablespaces[0].To + "/PG_15_1/rows": "new",
	} {
		h.Must(errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)))
	}
	h.Must(errors.Join(os.Mkdir(l.Dir+"/pg_tblspc", 0o700), os.Symlink(l.Tablespaces[0].To, l.Dir+"/pg_tblspc/16384"),
		os.Symlink(l.WAL, l.Dir+"/pg_wal")))
	st, err := os.Stat(l.Dir)
	h.Must(err)
	s := host.Swap{
		From: l.Dir, Inode: host.Inode(st), Stamp: l.Stamp, Note: note, SystemID: "42",
		Lineage: map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1)},
	}
	h.Must(h.State.Update(func(l *host.LocalState) error {
		l.Unfinished, l.IncompleteDirs = &host.Unfinished{Kind: "clone", Swap: &s}, nil
		return nil
	}))
	old, err := h.Data.ListExternalDirs(h.Path("big/data"))
	h.Must(err)
	return s, old
}

// swapSteps returns the steps of a swap. Each step is one change on disk.
func swapSteps(h *pgtest.FakeNode, s host.Swap, old []datadir.ExternalDir) (out []func() error) {
	data := h.Path("big/data")
	out = append(out, func() error { return datadir.WriteNote(h.Data, s.Note) })
	for _, p := range old {
		name, entries := "wal", []string{"000000010000000000000001", "archive_status"}
		if filepath.Base(p.Link) != host.WALDirName {
			name, entries = filepath.Base(p.Link), []string{"PG_15_1"}
		}
		to := datadir.ManagedDirFor(p.Dir, name, s.Stamp+"-old")
		out = append(out, func() error { return os.Mkdir(to, 0o700) },
			func() error { return os.Symlink(to, p.Link+".new") })
		for _, e := range entries {
			out = append(out, func() error { return os.Rename(filepath.Join(p.Dir, e), filepath.Join(to, e)) })
		}
		out = append(out, func() error { return os.Rename(p.Link+".new", p.Link) })
	}
	return append(out,
		func() error { return os.Rename(data, data+datadir.AsideMark+s.Stamp) },
		func() error { return os.Rename(s.From, data) },
	)
}

// TestSwapResumesAfterCrash checks that ResumeSwap completes a swap after a crash at any step. The old directory must
// keep its WAL and tablespaces, the new directory must be in its place, and the two must share no files.
func TestSwapResumesAfterCrash(t *testing.T) {
	for done := 0; ; done++ {
		h := pgtest.NewFakeNode(t)
		s, old := buildFinishedClone(h)
		steps := swapSteps(h, s, old)
		if done > len(steps) {
			break
		}
		for _, step := range steps[:done] {
			h.Must(step())
		}
		ended, err := h.Data.ResumeSwap()
		require.True(t, ended, "after %d steps", done)
		require.NoError(t, err, "after %d steps", done)
		again, err := h.Data.ResumeSwap()
		require.False(t, again, "after %d steps", done)
		require.NoError(t, err, "after %d steps", done)
		rec, err := h.State.Read()
		h.Must(err)
		require.Nil(t, rec.Unfinished, "after %d steps: %+v", done, rec)
		require.Equal(t, "42", rec.SystemID, "after %d steps", done)
		require.Equal(t, pgtest.Epoch(1), rec.Lineage[2], "after %d steps", done)
		aside, err := h.Data.ListSetAside()
		h.Must(err)
		require.Len(t, aside, 1, "after %d steps", done)
		require.True(t, aside[0].Note.IsPrefix, "after %d steps: %+v", done, aside)
		require.Equal(t, h.Path("big"), filepath.Dir(aside[0].Path), "after %d steps", done)
		for _, c := range []struct{ dir, own, log, text string }{
			{h.Host.DataDir, "new", "000000010000000000000009", "new"},
			{aside[0].Path, "precious", "000000010000000000000001", "old"},
		} {
			got := []string{
				h.Read(c.dir, c.own), h.Read(c.dir, "pg_tblspc/16384/PG_15_1/rows"),
				h.Read(c.dir, "pg_wal", c.log),
			}
			if !slices.Equal(got, []string{c.text, c.text, c.text}) {
				t.Errorf("after %d steps, %s: %q", done, c.dir, got)
			}
		}
		if h.Read(h.Path("wal/lost+found/x")) != "the disk's" ||
			h.Read(h.Path("ts/PG_14_1/rows")) != "another server's" {
			t.Errorf("after %d steps: files that do not belong to the server were moved", done)
		}
		st, err := os.Lstat(h.Host.DataDir)
		require.NoError(t, err, "after %d steps", done)
		require.NotZero(t, st.Mode()&fs.ModeSymlink, "after %d steps", done)
	}
}

// TestDiscard checks that Discard deletes an old data directory with its own WAL and tablespace directories, but no
// directory that is in use.
func TestDiscard(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	buildFinishedClone(h)
	_, err := h.Data.ResumeSwap()
	h.Must(err)
	aside, err := h.Data.ListSetAside()
	h.Must(err)
	old, err := h.Data.ListExternalDirs(aside[0].Path)
	h.Must(err)
	h.Must(os.Symlink(h.Path("wal"), filepath.Join(aside[0].Path, "pg_tblspc/5"))) // The link leads to live data.
	live, err := h.Data.ListExternalDirs(h.Host.DataDir)
	h.Must(err)
	h.Must(os.Symlink(live[0].Dir, filepath.Join(aside[0].Path, "pg_tblspc/6")))
	p, err := h.Data.Locate()
	h.Must(errors.Join(err, h.Data.Discard(p, aside[0].Path)))
	for _, o := range old {
		if pgtest.Exists(o.Dir) {
			t.Errorf("%s was not deleted", o.Dir)
		}
	}
	require.False(t, pgtest.Exists(aside[0].Path), "the wrong directories were deleted")
	require.Equal(t, "new", h.Read(h.Host.DataDir, "pg_wal/000000010000000000000009"))
	require.True(t, pgtest.Exists(h.Path("wal/lost+found/x")))
}

// TestSwapIsAbortedIfCloneWasDeleted checks that the old data directory is not taken for the clone after an operator
// has deleted the finished clone.
func TestSwapIsAbortedIfCloneWasDeleted(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	s, _ := buildFinishedClone(h)
	h.Must(os.RemoveAll(s.From))
	if done, err := h.Data.ResumeSwap(); done || err != nil {
		t.Fatalf("ResumeSwap returned %v, %v; want false and no error", done, err)
	}
	l, err := h.State.Read()
	h.Must(err)
	require.True(t, l.IsBroken(), l)
	require.NotEqual(t, "42", l.SystemID)
	require.Equal(t, "old", h.Read(h.Host.DataDir, "precious"))
}

func TestPlanLayout(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	l, err := h.Data.PlanLayout(datadir.Footprint{Size: 3, Tablespaces: []datadir.Tablespace{
		{"16384", "/a=b", 5},
		{"9", "/matriarch-ts/matriarch-9-20261231T235959.999Z", 7},
	}})
	h.Must(err)
	want := []string{
		"--waldir=" + h.Path("wal/matriarch-wal-"+l.Stamp),
		`--tablespace-mapping=/a\=b=` + h.Path("ts/matriarch-16384-"+l.Stamp),
		"--tablespace-mapping=/matriarch-ts/matriarch-9-20261231T235959.999Z=/matriarch-ts/matriarch-9-" + l.Stamp,
	}
	if diff := cmp.Diff(want, l.BaseBackupArgs()); diff != "" {
		t.Error(diff)
	}
	if l.Dir != h.Path("big/data.clone") {
		t.Errorf("the clone would be built in %s", l.Dir)
	}
	needs := []datadir.SpaceNeed{{h.Path("ts"), 1}, {"/proc", 10}, {h.Path("not/there"), 2}}
	disks, err := datadir.SumPerDisk(h.Data, needs)
	h.Must(err)
	require.Len(t, disks, 2)
	require.EqualValues(t, 3, disks[0].Need)
	require.EqualValues(t, 10, disks[1].Need)
	require.NotZero(t, disks[0].Free)
	needs = []datadir.SpaceNeed{{h.Path("big"), 1}, {"/proc", 1 << 20}}
	_, err = h.Data.CheckFits(datadir.Layout{Location: l.Location, Dir: l.Dir, Needs: needs})
	require.ErrorIs(t, err, datadir.ErrNoRoom, "no room on one disk")
	require.ErrorContains(t, err, "/proc", "no room on one disk")
}

// TestLocate checks that root's permissions are used next to the data directory only if no other account could have
// redirected the path.
func TestLocate(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root has more rights than others")
	}
	base := pgtest.OpenDir(t)
	userDir, rootDir := filepath.Join(base, "user"), filepath.Join(base, "roots")
	as := osuser.Account{Name: "them", UID: 4711, GID: 4711}
	data := filepath.Join(rootDir, "data")
	for _, dir := range []string{userDir, rootDir, data} {
		if err := os.Mkdir(dir, 0o755); err != nil { //nolint:gosec // all may enter
			t.Fatal(err)
		}
	}
	rootLink, userLink := filepath.Join(base, "root-link"), filepath.Join(userDir, "user-link")
	err := errors.Join(
		os.Chown(userDir, 4711, 4711), os.Chown(data, 4711, 4711), os.Symlink(data, rootLink),
		os.Symlink(data, userLink),
	)
	require.NoError(t, err)
	missing := filepath.Join(rootDir, "not", "yet")
	for path, want := range map[string]datadir.RealLocation{
		data:     {data, true},
		rootLink: {data, true},
		userLink: {data, false},
		missing:  {missing, true},
	} {
		got, err := datadir.Locate(as, path)
		require.Equal(t, want, got, path)
		require.NoError(t, err, path)
	}
	m := pgmanager.Assemble(&host.Host{
		Account: as, Log: slog.New(slog.DiscardHandler), DataDir: userLink,
	})
	err = m.Data.CheckReplaceable(datadir.RealLocation{data, false})
	require.ErrorIs(t, err, fs.ErrPermission, "a path that another account controls")
	require.ErrorContains(t, err, data)
	require.NoError(t, m.Data.CheckReplaceable(datadir.RealLocation{data, true}))
	if left, _ := os.ReadDir(rootDir); len(left) != 1 {
		t.Errorf("the check left files behind: %v", left)
	}
}
