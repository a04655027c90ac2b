// Package full separates the tests of `make test` from those that only `make test-full` runs.
//
// `make test` runs the same tests on every commit. They cover every feature, and must finish within 15 minutes on two
// cores. `make test-full` sets MATRIARCH_FULL, and then every test runs with all its cases.
package full

import (
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

// Enabled reports whether all tests and cases are to be run.
func Enabled() bool { return os.Getenv("MATRIARCH_FULL") != "" }

// Only skips the test unless all tests are to be run.
func Only(t testing.TB) {
	t.Helper()
	if !Enabled() {
		t.Skip("only `make test-full` runs this test; set MATRIARCH_FULL=1 to run it")
	}
}

// Limit returns the first count cases, or all cases in `make test-full`. It reports the others as one skipped subtest.
func Limit[T any](t *testing.T, count int, cases []T) []T {
	t.Helper()
	if Enabled() || count >= len(cases) {
		return cases
	}
	t.Run(strconv.Itoa(len(cases)-count)+" more cases", func(t *testing.T) { Only(t) })
	return cases[:count]
}

// Seed returns the value of MATRIARCH_SEED, or else a random number that is the same for the whole process. The seed
// never selects tests. A test that uses it must print it, so that a failure can be repeated.
var Seed = sync.OnceValue(func() uint64 {
	if seed, err := strconv.ParseUint(os.Getenv("MATRIARCH_SEED"), 10, 64); err == nil {
		return seed
	}
	return rand.Uint64N(100_000)
})
