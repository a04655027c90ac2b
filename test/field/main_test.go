package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestCasesNameExistingTests checks that every test and subtest in cases.tsv exists, so that a rename cannot leave a
// case uncovered.
func TestCasesNameTests(t *testing.T) {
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
			top, chapter, _ := strings.Cut(name, "/")
			if !strings.Contains(sources[pkg], "func "+top+"(") || !strings.Contains(sources[pkg], `"`+strings.ReplaceAll(chapter, "_", " ")+`"`) && chapter != "" {
				t.Errorf("%s: there is no %s", c.id, test)
			}
		}
	}
}

func TestJudge(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results")
	lines := `{"Action":"pass","Package":"matriarch/a","Test":"TestOne"}` + "\nnot JSON\n" + `{"Action":"fail","Package":"matriarch/a","Test":"TestTwo"}` + "\n"
	if err := os.WriteFile(file, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	for tests, good := range map[string]bool{"a/TestOne": true, "a/TestOne a/TestTwo": false, "a/TestOne b/TestNever": false} {
		if err := judge([]situation{{"X1", "it happens", strings.Fields(tests)}}, []string{file}); (err == nil) != good {
			t.Errorf("%s: %v", tests, err)
		}
	}
}
