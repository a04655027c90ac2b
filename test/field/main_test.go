package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestCasesNameExistingTests checks that every test and subtest in cases.tsv exists, so that a rename cannot leave a
// case uncovered.
func TestCasesNameExistingTests(t *testing.T) {
	cases, err := parse(table)
	if err != nil {
		t.Fatal(err)
	}
	sources := map[string]string{}
	for _, c := range cases {
		for _, test := range c.tests {
			pkg, name := split(test)
			if sources[pkg] == "" {
				files, _ := filepath.Glob(filepath.Join("../..", pkg, "*.go"))
				for _, f := range files {
					b, err := os.ReadFile(f)
					if err != nil {
						t.Fatal(err)
					}
					sources[pkg] += string(b)
				}
			}
			top, subtest, _ := strings.Cut(name, "/")
			hasTest := strings.Contains(sources[pkg], "func "+top+"(")
			hasSubtest := subtest == "" || strings.Contains(sources[pkg], `"`+strings.ReplaceAll(subtest, "_", " ")+`"`)
			if !hasTest || !hasSubtest {
				t.Errorf("case %s: test %s does not exist", c.id, test)
			}
		}
	}
}

func TestReport(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results")
	lines := `{"Action":"pass","Package":"matriarch/a","Test":"TestOne"}` + "\nnot JSON\n" +
		`{"Action":"fail","Package":"matriarch/a","Test":"TestTwo"}` + "\n"
	if err := os.WriteFile(file, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	wantPass := map[string]bool{"a/TestOne": true, "a/TestOne a/TestTwo": false, "a/TestOne b/TestNever": false}
	for tests, want := range wantPass {
		cases := []situation{{"X1", "an example", strings.Fields(tests)}}
		if err := report(cases, []string{file}); (err == nil) != want {
			t.Errorf("%s: got error %v, want success: %t", tests, err, want)
		}
	}
}
