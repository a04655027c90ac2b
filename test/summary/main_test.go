package main

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func TestSummary(t *testing.T) {
	s, err := readEvents(strings.NewReader(`
{"Action":"run","Package":"matriarch/a","Test":"TestGood/case"}
{"Action":"output","Package":"matriarch/a","Test":"TestGood/case","Output":"    a_test.go:1: started\n"}
{"Action":"output","Package":"matriarch/a","Test":"TestGood/case","Output":"    a_test.go:2: needs root\n"}
{"Action":"output","Package":"matriarch/a","Test":"TestGood/case","Output":"--- SKIP: TestGood/case (0.00s)\n"}
{"Action":"skip","Package":"matriarch/a","Test":"TestGood/case"}
{"Action":"pass","Package":"matriarch/a","Test":"TestGood","Elapsed":1}
{"Action":"fail","Package":"matriarch/a","Test":"TestBad","Elapsed":2}
{"Action":"run","Package":"matriarch/a","Test":"TestHangs"}
{"Action":"fail","Package":"matriarch/a"}
{"Action":"fail","Package":"matriarch/broken"}
{"Action":"skip","Package":"matriarch/empty"}
`))
	require.NoError(t, err)
	const want = `The slowest tests:
     2 s  a TestBad
     1 s  a TestGood
Skipped 1: needs root
  a TestGood/case
Failed: a TestBad
Failed: broken
Failed: a TestHangs (did not finish)
1 passed, 3 failed, 1 skipped
`
	if diff := cmp.Diff(want, s.format()); diff != "" {
		t.Error(diff)
	}
}
