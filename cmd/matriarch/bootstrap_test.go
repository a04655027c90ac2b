package main

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"
)

// Names of databases that the cluster's settings refuse are refused at its beginning, before anything is written.
func TestBootstrapRefusesDatabases(t *testing.T) {
	for name, want := range map[string]string{"My-App": "must be 1 to 63 of a-z", "postgres": "PostgreSQL's own", "a,a": "is listed twice"} {
		dir := t.TempDir()
		var out, errs bytes.Buffer
		args := []string{"matriarch", "bootstrap", "--config", filepath.Join(dir, "m.yml"), "--name", "n1", "--advertise", "127.0.0.1:7400", "--state-dir", filepath.Join(dir, "state"), "--database", name}
		if code := run(t.Context(), args, nil, &out, &errs); code == 0 || !strings.Contains(errs.String(), want) {
			t.Errorf("%q: exit %d: %s", name, code, errs.String())
		}
		if files, _ := filepath.Glob(filepath.Join(dir, "*")); len(files) > 0 {
			t.Errorf("%q: %v was written", name, files)
		}
	}
}
