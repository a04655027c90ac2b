// Command field reports test results for the situations that have broken real clusters. `make field` and
// `make test-full` run it on the output of `go test -json`. With -tests or -packages, it prints which tests to run
// instead.
//
// A case whose tests did not run is reported as failed, never omitted. A skipped test is shown, but is no failure.
package main

import (
	"bufio"
	"cmp"
	_ "embed"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"text/tabwriter"
)

// table has one line for each case: its id, a description, and the tests that cover it, as package/Test/subtest. An id
// with a + marks an additional variant in its category.
//
//go:embed cases.tsv
var table string

const module = "matriarch/"

// finalActions are the actions of `go test -json` that report a test's result.
var finalActions = []string{"pass", "fail", "skip"}

type situation struct {
	id, description string
	tests           []string
}

func main() {
	tests := flag.Bool("tests", false, "print a pattern for the tests that cover the cases")
	packages := flag.Bool("packages", false, "print the packages of those tests")
	isBrief := flag.Bool("brief", false, "omit the cases whose tests have all passed")
	flag.Parse()
	cases, err := parse(table)
	switch {
	case err != nil:
	case *tests:
		fmt.Fprintf(os.Stdout, "^(%s)$\n", strings.Join(uniqueNames(cases, topLevelTest), "|"))
		return
	case *packages:
		fmt.Fprintln(os.Stdout, strings.Join(uniqueNames(cases, packagePath), " "))
		return
	default:
		err = report(cases, flag.Args(), *isBrief)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "field:", err)
		os.Exit(1) //nolint:forbidigo // a program's main
	}
}

func parse(table string) (out []situation, err error) {
	for line := range strings.Lines(table) {
		f := strings.Split(strings.TrimSpace(line), "\t")
		if len(f) != 3 {
			return nil, fmt.Errorf("the table has a line without three columns: %q", line)
		}
		out = append(out, situation{f[0], f[1], strings.Fields(f[2])})
	}
	return out, nil
}

// split splits package/Test/subtest into the package and the test name.
func split(test string) (pkg, name string) {
	i := strings.Index(test, "/Test")
	return test[:i], test[i+1:]
}

func topLevelTest(test string) string {
	_, name := split(test)
	top, _, _ := strings.Cut(name, "/")
	return top
}

func packagePath(test string) string {
	pkg, _ := split(test)
	return "./" + pkg
}

func uniqueNames(cases []situation, of func(test string) string) (out []string) {
	for _, c := range cases {
		for _, t := range c.tests {
			out = append(out, of(t))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// report prints the result of each case, from files with the output of `go test -json`. It returns an error if a test
// failed or did not run.
func report(cases []situation, files []string, isBrief bool) error {
	results := map[string]string{}
	for _, file := range files {
		if err := readResults(file, results); err != nil {
			return err
		}
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	bad, skipped := 0, 0
	for _, c := range cases {
		var remarks []string
		isBad := false
		for _, t := range c.tests {
			if r := resultOf(t, results); r != "pass" {
				remarks = append(remarks, path.Base(t)+": "+r)
				isBad = isBad || r != "skip"
			}
		}
		if isBad {
			bad++
		} else if len(remarks) > 0 {
			skipped++
		}
		if !isBrief || len(remarks) > 0 {
			fmt.Fprintf(w, "%s\t%s\t%s\n", c.id, c.description, cmp.Or(strings.Join(remarks, ", "), "pass"))
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if bad > 0 {
		return fmt.Errorf("%d of %d cases have a test that failed or did not run", bad, len(cases))
	}
	fmt.Fprintf(os.Stdout, "Cases: %d passed, %d with a skipped test\n", len(cases)-skipped, skipped)
	return nil
}

// resultOf returns the final action of a test, or "not run". The subtests of a skipped test count as skipped.
func resultOf(test string, results map[string]string) string {
	for parent := path.Dir(test); parent != "."; parent = path.Dir(parent) {
		if results[parent] == "skip" {
			return cmp.Or(results[test], "skip")
		}
	}
	return cmp.Or(results[test], "not run")
}

func readResults(file string, results map[string]string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e struct{ Action, Package, Test string }
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Test == "" || !slices.Contains(finalActions, e.Action) {
			continue
		}
		results[strings.TrimPrefix(e.Package, module)+"/"+e.Test] = e.Action
	}
	return lines.Err()
}
