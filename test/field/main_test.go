package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReport(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results")
	lines := `{"Action":"pass","Package":"matriarch/a","Test":"TestOne"}` + "\nnot JSON\n" +
		`{"Action":"fail","Package":"matriarch/a","Test":"TestTwo"}` + "\n" +
		`{"Action":"skip","Package":"matriarch/a","Test":"TestSkipped"}` + "\n"
	require.NoError(t, os.WriteFile(file, []byte(lines), 0o600))
	wantPass := map[string]bool{
		"a/TestOne":               true,
		"a/TestOne a/TestTwo":     false,
		"a/TestOne b/TestNever":   false,
		"a/TestOne/never":         false,
		"a/TestOne a/TestSkipped": true,
		"a/TestSkipped/subtest":   true,
		"a/TestTwo a/TestSkipped": false,
	}
	for tests, want := range wantPass {
		cases := []situation{{"X1", "an example", strings.Fields(tests)}}
		if err := report(cases, []string{file}, false); (err == nil) != want {
			t.Errorf("%s: got error %v, want success: %t", tests, err, want)
		}
	}
}
