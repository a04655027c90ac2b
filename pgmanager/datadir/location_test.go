package datadir_test

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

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
		if ended, err := h.Data.ResumeSwap(); !ended || err != nil {
			t.Fatalf("after %d steps: %v %v", done, ended, err)
		}
		if again, err := h.Data.ResumeSwap(); again || err != nil {
			t.Errorf("after %d steps: the swap is still pending: %v", done, err)
		}
		rec, err := h.State.Read()
		h.Must(err)
		if rec.Unfinished != nil || rec.SystemID != "42" || rec.Lineage[2] != pgtest.Epoch(1) {
			t.Errorf("after %d steps: %+v", done, rec)
		}
		aside, err := h.Data.ListSetAside()
		h.Must(err)
		if len(aside) != 1 || !aside[0].Note.IsPrefix || filepath.Dir(aside[0].Path) != h.Path("big") {
			t.Fatalf("after %d steps: set aside %+v", done, aside)
		}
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
		if st, err := os.Lstat(h.Host.DataDir); err != nil || st.Mode()&fs.ModeSymlink == 0 {
			t.Errorf("after %d steps: the link is gone: %v", done, err)
		}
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
	if pgtest.Exists(aside[0].Path) || h.Read(h.Host.DataDir, "pg_wal/000000010000000000000009") != "new" ||
		!pgtest.Exists(h.Path("wal/lost+found/x")) {
		t.Error("the wrong directories were deleted")
	}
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
	if !l.IsBroken() || l.SystemID == "42" || h.Read(h.Host.DataDir, "precious") != "old" {
		t.Errorf("%+v", l)
	}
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
	if len(disks) != 2 || disks[0].Need != 3 || disks[1].Need != 10 || disks[0].Free == 0 {
		t.Errorf("%+v", disks)
	}
	needs = []datadir.SpaceNeed{{h.Path("big"), 1}, {"/proc", 1 << 20}}
	_, err = h.Data.CheckFits(datadir.Layout{Location: l.Location, Dir: l.Dir, Needs: needs})
	if !errors.Is(err, datadir.ErrNoRoom) || !strings.Contains(err.Error(), "/proc") {
		t.Errorf("no room on one disk: %v", err)
	}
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
	if err != nil {
		t.Fatal(err)
	}
	missing := filepath.Join(rootDir, "not", "yet")
	for path, want := range map[string]datadir.RealLocation{
		data:     {data, true},
		rootLink: {data, true},
		userLink: {data, false},
		missing:  {missing, true},
	} {
		if got, err := datadir.Locate(as, path); got != want || err != nil {
			t.Errorf("%s: %+v %v", path, got, err)
		}
	}
	m := pgmanager.Assemble(&host.Host{
		Account: as, Log: slog.New(slog.DiscardHandler), Config: host.Config{DataDir: userLink},
	})
	err = m.Data.CheckReplaceable(datadir.RealLocation{data, false})
	if !errors.Is(err, fs.ErrPermission) || !strings.Contains(err.Error(), data) {
		t.Errorf("a path that another account controls: got %v, want a permission error", err)
	}
	if err := m.Data.CheckReplaceable(datadir.RealLocation{data, true}); err != nil {
		t.Error(err)
	}
	if left, _ := os.ReadDir(rootDir); len(left) != 1 {
		t.Errorf("the check left files behind: %v", left)
	}
}
