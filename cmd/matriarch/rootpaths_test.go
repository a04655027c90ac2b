package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const otherUID = 4711

func skipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root has rights to protect")
	}
}

func TestRootRunsNoReplaceablePsql(t *testing.T) {
	skipUnlessRoot(t)
	safe, owned, writable := t.TempDir(), t.TempDir(), t.TempDir()
	for _, dir := range []string{safe, owned, writable} {
		if err := os.Symlink("program", filepath.Join(dir, "psql")); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "program"), nil, 0o700); err != nil { //nolint:gosec // a program
			t.Fatal(err)
		}
	}
	program := filepath.Join(writable, "program")
	err := errors.Join(os.Chown(owned, otherUID, 0), os.Chown(program, 0, otherUID),
		os.Chmod(program, 0o775)) //nolint:gosec // the mode under test
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ binDir, path, want string }{
		{safe, owned, safe}, {owned, safe, safe}, {owned, owned, "."}, {"", owned, "."}, {writable, writable, "."},
	} {
		t.Setenv("PATH", tc.path)
		if got, err := findPsql(tc.binDir); filepath.Dir(got) != tc.want || (err != nil) != (got == "") {
			t.Errorf("%+v: got %q, %v", tc, got, err)
		}
	}
}

func TestRootUsesNoReplaceableConfiguration(t *testing.T) {
	skipUnlessRoot(t)
	file := host(t)
	if err := errors.Join(os.Chown(file, 0, otherUID), os.Chmod(file, 0o660)); err != nil { //nolint:gosec // under test
		t.Fatal(err)
	}
	run := func(file string, args ...string) (int, string) {
		var out strings.Builder
		p := &program{out: &out, err: &out}
		return p.run(t.Context(), append([]string{"matriarch", "--config", file}, args...)), out.String()
	}
	for _, args := range [][]string{{"config", "validate"}, {"support-bundle"}, {"list"}, {"psql"}, {"run"}} {
		if code, out := run(file, args...); code != 1 || !strings.Contains(out, file+" can be changed by") {
			t.Fatalf("%v: exit %d: %s", args, code, out)
		}
	}
	// Ansible validates a copy in the directory of the user that it logs in as.
	if code, out := run(file, "config", "validate", file); code != 0 {
		t.Errorf("config validate FILE: exit %d: %s", code, out)
	}
	dir := t.TempDir()
	if err := os.Chown(dir, otherUID, 0); err != nil {
		t.Fatal(err)
	}
	file = filepath.Join(dir, "new.yml")
	code, out := run(file, "bootstrap", "--state-dir", t.TempDir())
	if code != 1 || !strings.Contains(out, file+" can be changed by") {
		t.Errorf("bootstrap: exit %d: %s", code, out)
	}
}
