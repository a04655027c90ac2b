package host_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/errlist"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

func TestFindTools(t *testing.T) {
	empty, as := pgtest.OpenDir(t), osuser.Nobody()
	if os.Geteuid() != 0 { // Only root can run a program as another account.
		as = osuser.Account{UID: uint32(os.Geteuid())}
	}
	_, err := host.SearchTools(as, []string{filepath.Join(empty, "*")}, empty, 0)
	require.ErrorIs(t, err, host.ErrNoPostgres)
	pgtest.Contains(t, err, "install", "postgresql-17", "--pg-bin")
	_, err = host.FindTools(empty)
	pgtest.Contains(t, err, "does not contain postgres, initdb", "--pg-bin")

	bins := pgtest.OpenDir(t)
	fake := func(version string) string {
		dir := filepath.Join(bins, version)
		if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // programs
			t.Fatal(err)
		}
		for _, n := range host.RequiredPrograms {
			script := []byte("#!/bin/sh\necho 'postgres (PostgreSQL) " + version + " (Debian)'\n")
			if err := os.WriteFile(filepath.Join(dir, n), script, 0o755); err != nil { //nolint:gosec // programs
				t.Fatal(err)
			}
		}
		return dir
	}
	for _, v := range []string{"13.9", "14.11", "16.2", "17.1", "19beta1"} {
		fake(v)
	}
	for _, tc := range []struct {
		major int
		want  string
	}{{0, "17.1"}, {14, "14.11"}, {16, "16.2"}} {
		got, err := host.SearchTools(as, []string{filepath.Join(bins, "*")}, "", tc.major)
		require.NoError(t, err, "major %d", tc.major)
		require.Equal(t, tc.want, got.Version.String(), "major %d: %+v", tc.major, got)
		require.Equal(t, filepath.Join(bins, tc.want), got.Dir, "major %d", tc.major)
	}
	_, err = host.SearchTools(as, []string{filepath.Join(bins, "*")}, "", 15)
	pgtest.Contains(t, err, "version 15", "postgresql-15", "version 16.2, not 15", "the agent's PATH")
	require.Len(t, errlist.Flatten(err), 1)
	_, err = host.FindTools(filepath.Join(bins, "13.9"))
	pgtest.Contains(t, err, "13.9", "14 to 19")
	if got, err := host.FindTools(filepath.Join(bins, "19beta1")); err != nil || got.Version.Major() != 19 {
		t.Errorf("a named installation of the untested version: %+v %v", got, err)
	}
	_, err = host.SearchTools(as, []string{filepath.Join(bins, "19*")}, "", 0)
	pgtest.Contains(t, err, "untested version 19.0")

	t.Setenv("PATH", filepath.Join(bins, "16.2"))
	data := pgtest.OpenDir(t)
	//nolint:gosec // Another account reads the file.
	require.NoError(t, os.WriteFile(filepath.Join(data, "PG_VERSION"), []byte("16\n"), 0o644))
	_, noPackage := os.Stat("/usr/lib/postgresql/16")
	if got := host.FindUnusualDir(data); noPackage != nil && got != filepath.Join(bins, "16.2") {
		t.Errorf("programs in PATH: got %q", got)
	}
	h := &host.Host{BinDir: filepath.Join(bins, "purged"), Account: as}
	pgtest.Contains(t, h.UseVersion(13), "purged does not contain postgres")
	require.NoError(t, h.UseVersion(16), "the version of the data, after the removal of bin_dir")
}

func TestMissingLibraries(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, "lib", "plugins"), 0o700))
	for _, file := range []string{"plpgsql.so", "a.so", "b.so", "c,d.so", "plugins/local.so"} {
		require.NoError(t, os.WriteFile(filepath.Join(root, "lib", file), nil, 0o600))
	}
	tools := host.Tools{Dir: filepath.Join(root, "bin")}
	if got := tools.MissingLibraries("local_preload_libraries", "local, a"); !slices.Equal(got, []string{"a"}) {
		t.Errorf("local_preload_libraries: got %q, want a", got)
	}
	for value, want := range map[string]string{
		``: "", `""`: "", `a.so`: "", "a ,\tb\t": "", `"a", "b.so"`: "", `"c,d"`: "",
		`local, plugins`:                   "local plugins",
		`$libdir/a, /opt/x.so, "/opt/x,y"`: "",
		`a, x, "y.so"`:                     "x y.so",
		`"a,b"`:                            "a,b", // PostgreSQL takes this for one name.
	} {
		got := tools.MissingLibraries("shared_preload_libraries", value)
		if strings.Join(got, " ") != want {
			t.Errorf("%q: got %q, want %q", value, got, want)
		}
	}
}
