// Package soak separates the tests of `make test` from those that only `make soak` runs.
//
// `make test` runs the same tests on every commit. They cover every feature, and must finish within 15 minutes on two
// cores. `make soak` sets MATRIARCH_SOAK, and then every test runs with all its cases.
package soak

import (
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

// Enabled reports whether all tests and cases are to be run.
func Enabled() bool { return os.Getenv("MATRIARCH_SOAK") != "" }

// Only skips the test unless soak testing is enabled.
func Only(t testing.TB) {
	t.Helper()
	if !Enabled() {
		t.Skip("only `make soak` runs this test; set MATRIARCH_SOAK=1 to run it")
	}
}

// Limit returns the first count cases, or all cases if soak testing is enabled.
func Limit[T any](t testing.TB, count int, cases []T) []T {
	t.Helper()
	if Enabled() || count >= len(cases) {
		return cases
	}
	t.Logf("running the first %d of %d cases; set MATRIARCH_SOAK=1 to run all", count, len(cases))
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
