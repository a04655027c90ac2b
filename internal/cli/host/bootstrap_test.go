package host

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/test/harness/clitest"
)

// TestBootstrapRefusesInvalidDatabaseNames checks that bootstrap refuses such names before it writes anything.
func TestBootstrapRefusesInvalidDatabaseNames(t *testing.T) {
	for name, want := range map[string]string{
		`My"App`: "misplaced double quote", "template1": "reserved by PostgreSQL",
		"a,a": "is listed twice", `"a, b","a, b"`: "database a, b is listed twice",
	} {
		dir := t.TempDir()
		var out, errs bytes.Buffer
		args := []string{
			"matriarch", "bootstrap", "--config", filepath.Join(dir, "m.yml"), "--name", "n1", "--advertise",
			"127.0.0.1:7400", "--state-dir", filepath.Join(dir, "state"), "--database", name,
		}
		if code := clitest.RunReal(t.Context(), args, nil, &out, &errs); code == 0 ||
			!strings.Contains(errs.String(), want) {
			t.Errorf("%q: exit %d: %s", name, code, errs.String())
		}
		if files, _ := filepath.Glob(filepath.Join(dir, "*")); len(files) > 0 {
			t.Errorf("%q: %v was written", name, files)
		}
	}
}
