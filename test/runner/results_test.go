package main

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

var examplePlan = []testPackage{
	{Dir: "a", Tests: []string{"TestGood", "TestBad", "TestStarved", "TestHangs", "TestLate"}},
	{Dir: "broken", Tests: []string{"TestNotBuilt"}},
	{Dir: "fine", Tests: []string{"TestParallel"}},
	{Dir: "main", Tests: []string{"TestBeforeCleanup"}},
}

// exampleEvents end in a line that an interruption has cut off.
const exampleEvents = `
{"Action":"run","Package":"matriarch/a","Test":"TestGood/case"}
{"Action":"output","Package":"matriarch/a","Test":"TestGood/case","Output":"    a_test.go:1: started\n"}
{"Action":"output","Package":"matriarch/a","Test":"TestGood/case","Output":"    a_test.go:2: needs root\n"}
{"Action":"output","Package":"matriarch/a","Test":"TestGood/case","Output":"--- SKIP: TestGood/case (0.00s)\n"}
{"Action":"skip","Package":"matriarch/a","Test":"TestGood/case"}
{"Action":"pass","Package":"matriarch/a","Test":"TestGood","Elapsed":1}
{"Action":"fail","Package":"matriarch/a","Test":"TestBad/old_name","Elapsed":2}
{"Action":"fail","Package":"matriarch/a","Test":"TestBad","Elapsed":2}
{"Action":"attr","Package":"matriarch/a","Test":"TestStarved","Key":"starved","Value":"for 3s"}
{"Action":"fail","Package":"matriarch/a","Test":"TestStarved","Elapsed":3}
{"Action":"run","Package":"matriarch/a","Test":"TestHangs"}
{"Action":"pause","Package":"matriarch/a","Test":"TestHangs"}
{"Action":"pause","Package":"matriarch/a","Test":"TestLate"}
{"Action":"cont","Package":"matriarch/a","Test":"TestHangs"}
{"Action":"fail","Package":"matriarch/a","Elapsed":9}
{"Action":"build-fail","ImportPath":"matriarch/broken"}
{"Action":"fail","Package":"matriarch/broken"}
{"Action":"pass","Package":"matriarch/fine","Test":"TestParallel/case","Elapsed":4}
{"Action":"pass","Package":"matriarch/fine","Test":"TestParallel"}
{"Action":"pass","Package":"matriarch/fine"}
{"Action":"pass","Package":"matriarch/main","Test":"TestBeforeCleanup"}
{"Action":"fail","Package":"matriarch/main"}
{"Action":"pass","Packa`

func readExample() results {
	r := results{}
	r.addEvents([]byte(exampleEvents))
	r.addMissing(examplePlan)
	return r
}

func TestSummary(t *testing.T) {
	const want = `The slowest tests:
     4 s  fine TestParallel/case
     3 s  a TestStarved
     2 s  a TestBad
     1 s  a TestGood
     0 s  a TestHangs
     0 s  fine TestParallel
     0 s  main TestBeforeCleanup
Skipped 1: needs root
  a TestGood/case
Failed: a TestBad
Failed: a TestBad/old_name
Failed: a TestHangs (did not finish)
Failed: a TestStarved (the machine was starved: for 3s)
Failed: broken
Failed: main
Not reached: 2 tests
4 passed, 6 failed, 1 skipped
`
	require.Empty(t, cmp.Diff(want, readExample().formatSummary()))
}

func TestTableHasEveryTest(t *testing.T) {
	table := string(readExample().formatTable())
	for _, line := range []string{
		"2.00\tfail\ta\tTestBad", "0.00\tskip\ta\tTestGood/case", "0.00\tnot reached\ta\tTestLate", "9.00\tfail\ta\t",
	} {
		require.Contains(t, table, "\n"+line+"\n")
	}
}

func TestRepetitionRunsOnlyUnfinishedTests(t *testing.T) {
	require.Equal(t, examplePlan, results{}.listUnfinished(examplePlan))
	r := readExample()
	selected := r.listUnfinished(examplePlan)
	require.Empty(t, cmp.Diff([]testPackage{
		{Dir: "a", Tests: []string{"TestBad", "TestStarved", "TestHangs", "TestLate"}, IsPartial: true},
		examplePlan[1], examplePlan[3],
	}, selected))

	r.addEvents([]byte(`
{"Action":"pass","Package":"matriarch/a","Test":"TestBad"}
{"Action":"pass","Package":"matriarch/a","Test":"TestStarved"}
{"Action":"pass","Package":"matriarch/a","Test":"TestHangs"}
{"Action":"fail","Package":"matriarch/a","Test":"TestLate"}
{"Action":"fail","Package":"matriarch/a","Test":"TestNamesake"}
{"Action":"fail","Package":"matriarch/a"}
{"Action":"pass","Package":"matriarch/broken","Test":"TestNotBuilt"}
{"Action":"pass","Package":"matriarch/broken"}
{"Action":"pass","Package":"matriarch/main","Test":"TestBeforeCleanup"}
{"Action":"pass","Package":"matriarch/main"}`))
	require.Empty(t, cmp.Diff([]testPackage{{Dir: "a", Tests: []string{"TestLate", "TestNamesake"}, IsPartial: true}},
		r.listUnfinished(examplePlan)))
	require.NotContains(t, string(r.formatTable()), "old_name")
}
