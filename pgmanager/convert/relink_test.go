package convert

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

// tree maps paths to the contents of files.
type tree map[string]string

// pages returns one page for each character. A dot stands for a page of zeros.
func pages(letters string) (content string) {
	for _, letter := range strings.ReplaceAll(letters, ".", "\x00") {
		content += strings.Repeat(string(letter), pageSize)
	}
	return content
}

func writeTree(t *testing.T, dir string, files tree) {
	t.Helper()
	for name, content := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
}

// readTree returns the regular files below dir, without following symbolic links.
func readTree(t *testing.T, dir string) tree {
	t.Helper()
	files := tree{}
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var content []byte
			content, err = os.ReadFile(filepath.Join(dir, name))
			files[name] = string(content)
		}
		return err
	}))
	return files
}

// replicated has the files that a primary and its standby share at the shutdown checkpoint.
var replicated = tree{
	"base/5/100": pages("ab."), "base/5/100.1": pages("c"), // a table with two segments
	"base/5/101":      "",         // an empty table
	"base/5/102":      pages("d"), // a table that the conversion changes
	"base/5/103_init": "",         // an unlogged table
	"base/5/1259":     pages("e"), // a catalog

	"pg_tblspc/16384/PG_15_1/5/104": pages("f"),
}

// newDelta converts a primary's directory from version 15 to 16 as pg_upgrade would, and returns the delta.
func newDelta(t *testing.T) []byte {
	t.Helper()
	base := t.TempDir()
	old, next := filepath.Join(base, "old"), filepath.Join(base, "new")
	require.NoError(t, os.MkdirAll(filepath.Join(next, "base/6"), 0o700))
	require.NoError(t, os.MkdirAll(filepath.Join(base, "space/PG_16_2/6"), 0o700))
	for _, dir := range []string{old, next} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "pg_tblspc"), 0o700))
		require.NoError(t, os.Symlink(filepath.Join(base, "space"), filepath.Join(dir, "pg_tblspc/16384")))
	}
	writeTree(t, old, replicated)
	writeTree(t, old, tree{
		"base/5/100.1": pages("c.."), "base/5/100.2": pages("."), "base/5/100_fsm": pages("PPP"),
		"base/5/100_vm": pages("P"), "base/5/102_vm": pages("P"), "base/5/103": pages("u"),
	})
	before, err := takeInventory(t.Context(), old, 15)
	require.NoError(t, err)

	writeTree(t, old, tree{"base/5/102": pages("D"), "base/5/105": pages("n")})
	for name := range strings.FieldsSeq("100 100.1 100.2 100_fsm 100_vm 101 102 102_vm 103 105") {
		require.NoError(t, os.Link(filepath.Join(old, "base/5", name), filepath.Join(next, "base/6", name)))
	}
	require.NoError(t, os.Link(filepath.Join(base, "space/PG_15_1/5/104"), filepath.Join(base, "space/PG_16_2/6/104")))
	writeTree(t, next, tree{
		"PG_VERSION": "16\n", "global/pg_control": newControl, "base/6/1259": pages("E"), "base/6/103_init": "",
		"pg_wal/000000010000000000000002": "new", "pg_replslot/feed/state": "slot", "postmaster.opts": "",
		"postgresql.conf": "initdb", host.AutoConfName: "", "pg_hba.conf": "", "pg_ident.conf": "",
	})
	var delta bytes.Buffer
	require.NoError(t, writeDelta(t.Context(), &delta, next, 16, before))
	return delta.Bytes()
}

// newControl is the beginning of a control file with the system identifier 7.
var newControl = string(binary.NativeEndian.AppendUint64(nil, 7))

// oldStandby is a standby of version 15 with a WAL disk and a tablespace.
type oldStandby struct {
	*pgtest.FakeNode
	converter *Converter
	next      *host.Host
}

func newOldStandby(t *testing.T) *oldStandby {
	n := pgtest.NewFakeNode(t)
	writeTree(t, n.Host.DataDir, replicated)
	writeTree(t, n.Host.DataDir, tree{
		"base/5/100_fsm": pages("S"), "base/5/102_vm": pages("S"), "postgresql.conf": "# the standby's\n",
		"pg_tblspc/16384/PG_15_1/5/104": pages("f..."), "standby.signal": "",
	})
	next := &host.Host{Config: n.Host.Config, Account: n.Host.Account}
	next.DataDir = n.Path("big/data" + targetSuffix)
	next.SetTools(host.Tools{Version: 160000})
	return &oldStandby{n, &Converter{Host: n.Host, State: n.State, Data: n.Data}, next}
}

func (s *oldStandby) build(delta []byte) error {
	return s.converter.buildRelinked(s.T.Context(), s.next, bytes.NewReader(delta))
}

// requireRemovable checks that no old file has changed, and that nothing remains of the new directory once it is
// discarded. The argument is the node's files from before the attempt.
func (s *oldStandby) requireRemovable(before tree) {
	s.T.Helper()
	s.Must(s.converter.discard(s.T.Context(), s.next.DataDir))
	require.Empty(s.T, cmp.Diff(before, readTree(s.T, s.Base)))
	leftovers, _ := filepath.Glob(s.Path("*/matriarch-wal-*"))
	require.Empty(s.T, leftovers)
	require.NoDirExists(s.T, s.Path("ts/PG_16_2"))
}

// requireRelinked checks the files of a complete directory of the new version.
func (s *oldStandby) requireRelinked(dir string) {
	s.T.Helper()
	want := tree{
		"100": pages("ab."), "100.1": pages("c"), "100_fsm": pages("S"), "101": "", "102": pages("D"),
		"102_vm": pages("P"), "103_init": "", "105": pages("n"), "1259": pages("E"),
	}
	require.Empty(s.T, cmp.Diff(want, readTree(s.T, filepath.Join(dir, "base/6"))))
	require.Equal(s.T, pages("f..."), s.Read(dir, "pg_tblspc/16384/PG_16_2/6/104"))
	require.Equal(s.T, tree{"000000010000000000000002": "new"}, readTree(s.T, filepath.Join(dir, "pg_wal")))
	require.Contains(s.T, s.Read(dir, "postgresql.conf"), "the standby's")
	require.FileExists(s.T, filepath.Join(dir, "standby.signal"))
	require.NoDirExists(s.T, filepath.Join(dir, "pg_replslot/feed"))
	wal, err := os.Readlink(filepath.Join(dir, "pg_wal"))
	s.Must(err)
	require.Equal(s.T, s.Path("wal"), filepath.Dir(wal))
}

func TestStandbyReusesItsFiles(t *testing.T) {
	s := newOldStandby(t)
	before := readTree(t, s.Base)
	s.Must(s.build(newDelta(t)))
	s.requireRelinked(s.next.DataDir)
	for old, next := range map[string]string{
		"base/5/100": "base/6/100", "pg_tblspc/16384/PG_15_1/5/104": "pg_tblspc/16384/PG_16_2/6/104",
	} {
		oldInfo, _ := os.Stat(s.Host.DataPath(old))
		nextInfo, _ := os.Stat(s.next.DataPath(next))
		require.True(t, os.SameFile(oldInfo, nextInfo), "%s is not a link", next)
	}
	s.requireRemovable(before)
}

func TestStandbyWithOtherFilesIsRefused(t *testing.T) {
	delta := newDelta(t)
	const missing = "(missing)"
	for name, tc := range map[string]struct{ file, content, wantError string }{
		"missing first segment":      {"base/5/100", missing, "no such file"},
		"missing last segment":       {"base/5/100.1", missing, "no such file"},
		"missing empty table":        {"base/5/101", missing, "no such file"},
		"missing tablespace":         {"pg_tblspc/16384", missing, "no such file"},
		"shortened inner segment":    {"base/5/100", pages("ab"), "has 16384 bytes of data"},
		"shortened last segment":     {"base/5/100.1", "", "has 0 bytes of data"},
		"torn page":                  {"base/5/100.1", pages("c")[:4096], "has 4096 bytes of data"},
		"zeroed last page":           {"base/5/100.1", pages("."), "has 0 bytes of data"},
		"additional page":            {"base/5/101", pages("x"), "has 8192 bytes of data"},
		"shortened in a tablespace":  {"pg_tblspc/16384/PG_15_1/5/104", "", "has 0 bytes of data"},
		"tablespace of a new server": {"pg_tblspc/16384/PG_16_1/5/1", "another server's", "already has"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newOldStandby(t)
			if tc.content == missing {
				s.Must(os.Remove(s.Host.DataPath(tc.file)))
			} else {
				writeTree(t, s.Host.DataDir, tree{tc.file: tc.content})
			}
			before := readTree(t, s.Base)
			require.ErrorContains(t, s.build(delta), tc.wantError)
			s.requireRemovable(before)
		})
	}
}

func compress(t *testing.T, content []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, err := w.Write(content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return out.Bytes()
}

// TestInterruptedRelinkIsRepeated ends the delta after each of its entries, and within each file.
func TestInterruptedRelinkIsRepeated(t *testing.T) {
	delta, s := newDelta(t), newOldStandby(t)
	before := readTree(t, s.Base)
	decompressed, err := gzip.NewReader(bytes.NewReader(delta))
	s.Must(err)
	archive, err := io.ReadAll(decompressed)
	s.Must(err)
	rest := bytes.NewReader(archive)
	for entries := tar.NewReader(rest); ; {
		entry, err := entries.Next()
		if err != nil {
			break
		}
		prefix := compress(t, archive[:len(archive)-rest.Len()+int(entry.Size/2)])
		const trailerSize = 8
		require.Error(t, s.build(prefix[:len(prefix)-trailerSize]), "the delta ends at %s", entry.Name)
		s.requireRemovable(before)
	}
	damaged := bytes.Clone(delta)
	damaged[len(damaged)-5]++
	require.ErrorIs(t, s.build(damaged), gzip.ErrChecksum)
	s.requireRemovable(before)
	s.Must(s.build(delta))
	s.requireRelinked(s.next.DataDir)
}

func TestInterruptedRelinkLeavesNoLinks(t *testing.T) {
	delta, s := newDelta(t), newOldStandby(t)
	before := readTree(t, s.Base)
	s.Must(s.build(delta))
	s.Must(s.converter.DiscardInterruptedRelink(t.Context()))
	require.Empty(t, cmp.Diff(before, readTree(t, s.Base)))

	s.Must(s.build(delta))
	s.Must(s.converter.recordConversion("7"))
	s.Must(s.converter.DiscardInterruptedRelink(t.Context()))
	s.requireRelinked(s.next.DataDir)
}

func TestRehearsalMeasuresDelta(t *testing.T) {
	dir := t.TempDir()
	writeTree(t, dir, tree{"base/5/1259": pages("abc")})
	var delta bytes.Buffer
	var f Findings
	require.NoError(t, writeDelta(t.Context(), &delta, dir, 16, nil))
	require.NoError(t, f.measureDelta(t.Context(), dir, 16, nil))
	require.EqualValues(t, delta.Len(), f.DeltaSize)
}

// TestInterruptedInstallationIsCompleted repeats the first steps of Install, and then lets a restarted agent call it.
func TestInterruptedInstallationIsCompleted(t *testing.T) {
	delta := newDelta(t)
	for completed := range 4 {
		t.Run(fmt.Sprint(completed, " steps"), func(t *testing.T) {
			s := newOldStandby(t)
			c, old := s.converter, s.Path("big/data")
			s.Host.SetTools(s.next.Tools())
			s.Must(s.build(delta))
			s.Must(c.recordConversion("7"))
			for _, step := range []func() error{
				func() error { return c.disableOldDirectory(old) },
				func() error { return os.RemoveAll(s.Path("ts/PG_15_1/5")) },
				func() error { return c.removeTablespaces(old) },
			}[:completed] {
				s.Must(step())
			}
			local, err := s.State.Read()
			s.Must(err)
			require.True(t, local.IsBroken(), "the old directory could be started")
			s.Must(c.Install(nil))
			s.requireRelinked(s.Host.DataDir)
			disabled, _ := filepath.Glob(old + ".set-aside-*/global/pg_control*")
			require.Len(t, disabled, 1)
			require.Equal(t, "pg_control.old", filepath.Base(disabled[0]))
			require.Equal(t, "another server's", s.Read(s.Path("ts/PG_14_1/rows")))
		})
	}
}

func TestDeltaCannotReachOtherFiles(t *testing.T) {
	file := func(name string) tar.Header { return tar.Header{Typeflag: tar.TypeReg, Name: name} }
	link := func(name, to string) tar.Header { return tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: to} }
	for name, entry := range map[string]tar.Header{
		"parent directory":       file("../data/added"),
		"absolute path":          file("/added"),
		"old tablespace":         file("pg_tblspc/16384/PG_15_1/added"),
		"through a tablespace":   file("pg_tblspc/16384/PG_16_2/../PG_15_1/added"),
		"another version":        file("PG_VERSION"),
		"overwritten link":       file("base/6/100_fsm"),
		"symbolic link":          {Typeflag: tar.TypeSymlink, Name: "base/7", Linkname: "../../data/base/5"},
		"link to another file":   link("base/6/1_vm", "precious"),
		"link to the parent":     link("base/6/1_vm", "../data/base/5/102_vm"),
		"link from another fork": link("base/6/1", "base/5/102_vm"),
		"link without a size":    link("base/6/1", "base/5/102"),
	} {
		t.Run(name, func(t *testing.T) {
			var archive bytes.Buffer
			w := tar.NewWriter(&archive)
			for _, dir := range []string{"base", "base/6", "pg_tblspc", "pg_tblspc/16384", "pg_tblspc/16384/PG_16_2"} {
				require.NoError(t, w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: dir}))
			}
			require.NoError(t, w.WriteHeader(new(link("base/6/100_fsm", "base/5/100_fsm"))))
			require.NoError(t, w.WriteHeader(&entry))
			require.NoError(t, w.Close())
			s := newOldStandby(t)
			before := readTree(t, s.Base)
			s.Must(os.Mkdir(s.next.DataDir, 0o700))
			u := &unpacker{oldDir: s.Host.DataDir, newDir: s.next.DataDir, major: 16}
			require.Error(t, u.unpack(t.Context(), bytes.NewReader(compress(t, archive.Bytes()))))
			s.requireRemovable(before)
		})
	}
}

func TestOnlyStandbyAtShutdownCheckpointIsRelinked(t *testing.T) {
	epoch := pgtest.Epoch(3)
	former := fsm.FormerData{SystemID: "old", Shutdown: &fsm.CleanShutdown{Epoch: epoch, Timeline: 2, LSN: 500}}
	lineage := map[fsm.Timeline]fsm.Epoch{2: epoch}
	stopped := pgformat.ControlData{SystemID: "old", State: "shut down in recovery", Checkpoint: 500, Timeline: 2}
	require.NoError(t, checkReplayed(stopped, lineage, former))
	crashed := stopped
	crashed.State = "in archive recovery"
	require.NoError(t, checkReplayed(crashed, lineage, former))

	require.Error(t, checkReplayed(stopped, map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(2)}, former))
	for name, edit := range map[string]func(*pgformat.ControlData){
		"no restartpoint":  func(c *pgformat.ControlData) { c.Checkpoint, c.MinRecoveryEnd = 400, 600 },
		"ran as a primary": func(c *pgformat.ControlData) { c.State = "in crash recovery" },
		"later timeline":   func(c *pgformat.ControlData) { c.MinRecoveryTimeline = 3 },
		"other system":     func(c *pgformat.ControlData) { c.SystemID = "other" },
	} {
		control := stopped
		edit(&control)
		require.Error(t, checkReplayed(control, lineage, former), name)
	}
}
